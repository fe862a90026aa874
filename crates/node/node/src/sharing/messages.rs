//! Control messages between nodes, and what arrives from other nodes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bifrust_channel::{Arrivals, Lane, Outcome, Parcel, Waiter};
use bifrust_inbox::SessionRanges;
use bifrust_model::{Hlc, NodeRef, TenantNumber};
use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Sharing, Then};

/// First byte of a control message.
pub(super) const ROUTES: u8 = 1;
pub(super) const KICK: u8 = 2;
pub(super) const MEMBERS: u8 = 3;
/// A node that has started asks for the others' members of groups.
pub(super) const MEMBERS_WANTED: u8 = 4;
/// A node leads these ranges of sessions from now on.
pub(super) const LEADS: u8 = 5;
/// The answer: sessions that connections of a node own.
const OWNED: u8 = 6;
/// A stamp: the stamps of all nodes must be later from now on.
pub(super) const STAMP: u8 = 7;
/// The other node may have missed messages for its persistent sessions.
pub(super) const MISSED: u8 = 8;
/// Another user was refused because of a connection. If that has ended, its node releases the session again.
pub(super) const CHECK: u8 = 9;
/// Live messages that a node may have missed.
pub(super) const DEBTS: u8 = 10;
/// Makes an idle channel fetch a token.
pub(super) const WAKE: u8 = 11;

/// First byte of a parcel with messages for persistent sessions. Live publishes never begin with it.
pub(super) const PUSHES: u8 = 0x80;

/// How long SUBACK waits for nodes that do not handle a message although the cluster can reach them.
const ASK_FOR: Duration = Duration::from_secs(5);

/// Pause before a message is sent again.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

impl Sharing {
    /// Tells a node all members of groups that this node serves.
    pub(super) fn tell_members(&self, to: (NodeRef, SocketAddr)) {
        if let Some(services) = self.services.get() {
            (services.dist).tell_online_members(|members| {
                self.control(to, MEMBERS, &members, Box::new(|_| ()))
            });
        }
    }

    pub(super) fn control(
        &self,
        to: (NodeRef, SocketAddr),
        kind: u8,
        message: &[u8],
        done: Waiter,
    ) {
        let parcel = Parcel {
            tenant: 0,
            messages: 1,
            body: [&[kind], message].concat().into(),
            waits: false,
        };
        self.send(Lane::Control, to, [(parcel, done)]);
    }

    /// Sends a message to all other nodes. `done` runs when each has handled it, has left, or cannot be reached.
    pub(super) fn ask_all(&self, kind: u8, message: &[u8], done: Then<()>) {
        let Some(runtime) = self.runtime.get() else {
            return done(());
        };
        let until = Some(Instant::now() + ASK_FOR);
        let message = Bytes::copy_from_slice(message);
        let ask = |other: (NodeRef, SocketAddr)| {
            let (tell, told) = oneshot::channel();
            let tell = Box::new(move |()| tell.send(()).unwrap_or_default());
            self.ask(other, kind, message.clone(), until, tell);
            (other.0, told)
        };
        let mut answers: Vec<_> = self.others().into_iter().map(ask).collect();
        answers.retain(|(node, _)| !self.is_excluded(*node));
        let mut left = self.left.subscribe();
        runtime.spawn(async move {
            for (node, answer) in answers {
                tokio::select! {
                    _ = answer => {}
                    _ = left.wait_for(|left| left.contains(&node)) => {}
                }
            }
            done(());
        });
    }

    /// Sends a message until the other node has handled it, the cluster cannot reach that node, or `until` has passed.
    /// The first attempts may be dropped: after this node has stood still, its channels are down for a moment.
    pub(super) fn ask(
        &self,
        other: (NodeRef, SocketAddr),
        kind: u8,
        message: Bytes,
        until: Option<Instant>,
        done: Then<()>,
    ) {
        let (own, again) = (self.own.clone(), message.clone());
        let answered = move |outcome| {
            let sharing = own.upgrade().filter(|sharing| {
                outcome != Outcome::Handled
                    && until.is_none_or(|until| Instant::now() < until)
                    && sharing.live_address(other.0).is_some()
            });
            let Some(runtime) = sharing.and_then(|sharing| sharing.runtime.get().cloned()) else {
                return done(());
            };
            runtime.spawn(async move {
                tokio::time::sleep(AGAIN_AFTER).await;
                match own.upgrade() {
                    Some(sharing) => sharing.ask(other, kind, again, until, done),
                    None => done(()),
                }
            });
        };
        self.control(other, kind, &message, Box::new(answered));
    }

    pub(super) fn tell_all(&self, kind: u8, message: &[u8]) {
        for other in self.others() {
            self.control(other, kind, message, Box::new(|_| ()));
        }
    }
}

impl Arrivals for Sharing {
    fn publishes(&self, _: NodeRef, parcels: Vec<(TenantNumber, Bytes)>) {
        let Some(services) = self.services.get() else {
            return;
        };
        for (tenant, body) in parcels {
            if body.first() == Some(&PUSHES) {
                services.inbox.handle_pushes(body.slice(1..));
                continue;
            }
            let Some(tenant) = services.registry.by_number(tenant) else {
                continue; // No client of this tenant is connected here.
            };
            bifrust_mqtt::take_parcel(&services.mailboxes, self.node, &tenant, body);
        }
    }

    fn control(&self, from: NodeRef, message: Bytes) {
        if let Some(channels) = self.channels.get() {
            channels.heard(from);
        }
        let (Some(services), Some(kind)) = (self.services.get(), message.first()) else {
            return;
        };
        // A copy: what is kept of it would keep the whole batch in memory.
        let body = Bytes::copy_from_slice(&message[1..]);
        match *kind {
            ROUTES => services.dist.handle_message(from, body),
            MEMBERS => services.dist.handle_online_members(from, body),
            MEMBERS_WANTED => {
                if let Some(address) = self.address(from) {
                    self.tell_members((from, address));
                }
            }
            KICK => {
                if let Err(error) = self.claims.handle_kick(body) {
                    tracing::error!(node = %from.id, %error, "could not decode another node's request to close the older connection of a session");
                }
            }
            CHECK => {
                if let Err(error) = self.claims.handle_check(body) {
                    tracing::error!(node = %from.id, %error, "could not decode another node's question whether a connection still exists");
                }
            }
            LEADS => {
                let address = self.address(from);
                let send = |owned: Bytes| {
                    if let Some(address) = address {
                        self.control((from, address), OWNED, &owned, Box::new(|_| ()));
                    }
                };
                if let Some(change) = self.leader_change() {
                    change.handle_leader(body, send);
                }
            }
            STAMP => {
                let stamp = <[u8; 8]>::try_from(&body[..]).map(u64::from_le_bytes);
                if let Ok(Err(error)) = stamp.map(|stamp| services.clock.observe(Hlc(stamp))) {
                    tracing::warn!(node = %from.id, %error, "the clocks of two nodes differ; new subscribers may get retained messages twice");
                }
            }
            WAKE => self.handle_wake(&body),
            DEBTS => self.handle_debts(from, &body),
            OWNED => {
                if let Some(change) = self.leader_change() {
                    change.handle_owned(body);
                }
            }
            MISSED => services.inbox.read_queues_again(&SessionRanges::all()),
            kind => {
                tracing::warn!(node = %from.id, kind, "ignored a message from another node: this version does not know its kind")
            }
        }
    }

    fn is_crowded(&self, tenant: TenantNumber) -> bool {
        let services = self.services.get();
        services.is_some_and(|services| services.mailboxes.is_crowded_for(tenant))
    }

    fn has_room(&self) {
        if let Some(services) = self.services.get() {
            services.mailboxes.wake_all();
        }
    }
}
