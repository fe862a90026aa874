//! Sends live publishes to other nodes, and connects the [rules for their acknowledgement](bifrust_channel::debts) with
//! the channels and the state of the cluster.

use std::sync::Weak;
use std::time::Instant;

use bifrust_channel::debts::{Debts, Effect, NodeStatus, Telling, View};
use bifrust_channel::publishes::Packed;
use bifrust_channel::{Lane, Outcome, Parcel, Waiter};
use bifrust_model::{Hlc, NodeRef, TenantNumber};
use bifrust_mqtt::Handed;
use bifrust_registry::NodeLease as _;
use bytes::Bytes;
use tokio::time::MissedTickBehavior;

use super::messages::DEBTS;
use super::{Sharing, TICK, Then};

pub(super) async fn follow(sharing: Weak<Sharing>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match sharing.upgrade() {
            Some(sharing) => sharing.look_at_debts(),
            None => return,
        }
    }
}

impl Sharing {
    /// Sends parcels of publishes. Each callback gets whether its publishers may be acknowledged.
    pub(super) fn send_publishes(
        &self,
        to: NodeRef,
        parcels: impl Iterator<Item = (Packed, Then<bool>)>,
    ) {
        let parcels: Vec<_> = self.change_debts(|debts| {
            let record = |(packed, done): (Packed, _)| {
                let ticket = debts.send(to, &packed, done);
                let parcel = packed.parcel;
                let (tenant, messages) = (TenantNumber(parcel.tenant), parcel.messages);
                let ended = self.waiter(move |sharing, debts, outcome| {
                    if outcome == Outcome::Handled {
                        return debts.handle_arrived(&ticket);
                    }
                    sharing.record_dropped(to, tenant, outcome, messages);
                    debts.handle_dropped(&ticket, sharing.stamp());
                });
                (parcel, ended)
            };
            parcels.map(record).collect()
        });
        match self.address(to) {
            Some(address) => self.send(Lane::Publishes, (to, address), parcels),
            None => parcels
                .into_iter()
                .for_each(|(_, ended)| ended(Outcome::Down)),
        }
    }

    /// Sends a message for a member of a group.
    pub(super) fn send_to_member(&self, to: NodeRef, parcel: Parcel, done: Then<Handed>) {
        let Some(address) = self.address(to) else {
            return done(Handed::Returned);
        };
        let own = self.own.clone();
        let ended: Waiter = Box::new(move |outcome| match (outcome, own.upgrade()) {
            (Outcome::Handled, _) => done(Handed::Arrived),
            (Outcome::Full | Outcome::TooLarge, _) | (_, None) => done(Handed::Unsent),
            (_, Some(sharing)) => {
                let judged = move |is_safe| done(Handed::unconfirmed(is_safe));
                sharing.change_debts(|debts| {
                    debts.handle_returned(to, Box::new(judged), sharing.stamp())
                });
            }
        });
        self.send(Lane::Publishes, (to, address), [(parcel, ended)]);
    }

    pub(super) fn handle_debts(&self, from: NodeRef, message: &[u8]) {
        if let Err(error) = self.change_debts(|debts| debts.handle_message(from, message)) {
            tracing::error!(node = %from.id, %error, "could not decode what another node says about missed messages");
        }
    }

    fn look_at_debts(&self) {
        if !(self.services.get()).is_some_and(|services| services.clock.is_settled()) {
            return;
        }
        let live = self.live_others();
        let outsiders = self.observed.borrow().outsiders.clone();
        let present = live.iter().map(|(node, _)| *node);
        let witnesses: Vec<_> = present
            .filter(|node| !outsiders.contains(&node.id))
            .collect();
        let (topology, now) = (self.cluster.landscape().topology(), Instant::now());
        let status = |node: NodeRef| {
            if witnesses.contains(&node) {
                NodeStatus::Present
            } else if (topology.host(node.id))
                .is_some_and(|it| it.host.node.incarnation > node.incarnation)
                || self.left.borrow().contains(&node)
            {
                NodeStatus::Ended
            } else if self.absent.is_gone(now, &node) {
                NodeStatus::Gone
            } else {
                NodeStatus::Away
            }
        };
        let view = View {
            now: self.stamp(),
            status: &status,
            witnesses: &witnesses,
            needs_witness: self.reach.known() > 2,
            serves_clients: self.reach.is_held(),
        };
        self.change_debts(|debts| debts.look(&view));
    }

    fn stamp(&self) -> Hlc {
        (self.services.get()).map_or_else(Hlc::default, |services| services.clock.stamp())
    }

    /// A waiter of the channel that changes the debts.
    fn waiter(
        &self,
        act: impl FnOnce(&Self, &mut Debts<Then<bool>>, Outcome) + Send + 'static,
    ) -> Waiter {
        let own = self.own.clone();
        Box::new(move |outcome| {
            if let Some(sharing) = own.upgrade() {
                sharing.change_debts(|debts| act(&sharing, debts, outcome));
            }
        })
    }

    /// Changes the debts, and performs the effects after their lock is released.
    fn change_debts<T>(&self, change: impl FnOnce(&mut Debts<Then<bool>>) -> T) -> T {
        let mut debts = self.debts.lock();
        let result = change(&mut debts);
        let effects = debts.take_effects();
        drop(debts);
        for effect in effects {
            match (effect, self.services.get()) {
                (Effect::Answer(done, is_safe), _) => done(is_safe),
                (Effect::Tell(telling, message), _) => self.tell_debts(telling, &message),
                (Effect::EndSessions(missed), Some(services)) => {
                    bifrust_mqtt::Admin::of(&services.mailboxes).end_sessions(missed)
                }
                (Effect::EndSessions(_), None) => {}
            }
        }
        result
    }

    fn tell_debts(&self, telling: Telling, message: &Bytes) {
        let told = self.waiter(move |_, debts, outcome| {
            debts.handle_told(telling, outcome == Outcome::Handled)
        });
        match self.address(telling.to) {
            Some(address) => self.control((telling.to, address), DEBTS, message, told),
            None => told(Outcome::Down),
        }
    }
}
