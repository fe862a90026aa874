//! Failure detection with foca's SWIM protocol, and the parts that foca leaves to its user.
//!
//! This module adds:
//! - A probe that UDP may have lost is repeated over the TCP link between the hosts, as are a suspicion
//!   (to the suspected host) and its refutation.
//! - A broken link raises suspicion.
//! - A host that hears no other host suspects its own network before it declares a member down, and
//!   spreads no membership changes meanwhile.
//! - A report about a host is checked against size limits, departures, and the latest messages of that
//!   host itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

use bifrust_model::{NodeId, NodeRef};
use bytes::Bytes;
use foca::{
    AccumulatingRuntime, Foca, Header, Message, NoCustomBroadcast, OwnedNotification,
    PeriodicParams, ProbeNumber, Timer,
};
use rand::{SeedableRng, rngs::SmallRng, seq::IteratorRandom};

use crate::{
    CoreConfig, Host,
    message::{Liveness, MEMBERS_MAX, MemberState},
    packet::PAYLOAD_BYTES_MAX,
};

pub(crate) mod codec;
mod suspicion;

use codec::{Peer, SwimCodec, SwimPacket, from_foca, into_foca};
use suspicion::Suspicion;

/// Number of hosts that are asked for an indirect probe, and that a round of gossip is sent to.
const FAN_OUT: usize = 3;

/// Maximum age, in probes, of an answer that still proves that other hosts hear this one.
const PROBES_LATE: ProbeNumber = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    Udp,
    Link,
}

#[derive(Clone, Debug)]
pub(crate) struct Send {
    pub(crate) to: Host,
    pub(crate) packet: Bytes,
    pub(crate) via: Via,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Up(Host),
    Down(Host),
    /// The same node with a new revision or incarnation.
    Renewed {
        from: Host,
        to: Host,
    },
    /// This host rejoined with its next revision.
    Rejoined,
}

/// Packets to send and membership changes that result from an input.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) sends: Vec<Send>,
    pub(crate) changes: Vec<Change>,
}

struct Probing {
    target: Host,
    number: ProbeNumber,
    ping: Bytes,
    is_answered: bool,
}

pub(crate) struct Swim {
    foca: Foca<Peer, SwimCodec, SmallRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<Peer>,
    timers: BTreeMap<(Duration, u64), Timer<Peer>>,
    timers_made: u64,
    /// Suspected members that have time to refute that.
    suspicions: BTreeMap<NodeId, Suspicion>,
    /// Token of foca's current probes; foca ignores timers with an earlier token.
    token: u8,
    suspicion: Duration,
    rng: SmallRng,
    /// Number of this host's refutations, as sent in its packets.
    refutations: u16,
    probing: Option<Probing>,
    /// Members that failed to answer since the last answer to any probe.
    failing: BTreeSet<NodeId>,
    /// Number of failed probes since the last answer to any probe.
    failures: usize,
    /// Sender of the link packet that is being handled; replies to it use the link.
    answering: Option<NodeRef>,
    pub(crate) outcome: Outcome,
}

impl Swim {
    pub(crate) fn new(own: Host, config: &CoreConfig, seed: u64) -> Self {
        let foca = foca::Config {
            probe_period: config.probe_period,
            probe_rtt: config.probe_period * 2 / 5,
            num_indirect_probes: count(FAN_OUT),
            max_transmissions: const { NonZeroU8::new(10).expect("not zero") },
            suspect_to_down_after: config.suspicion,
            remove_down_after: Some(config.forget_down),
            max_packet_size: count(PAYLOAD_BYTES_MAX - 1),
            notify_down_members: true,
            periodic_announce: Some(PeriodicParams {
                frequency: config.announce_period * 3,
                num_members: count(1),
            }),
            // Done by the core, because foca does it only while it knows a live member.
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams {
                frequency: config.gossip_period,
                num_members: count(FAN_OUT),
            }),
        };
        Self {
            foca: Foca::new(Peer(own), foca, SmallRng::seed_from_u64(seed), SwimCodec),
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            timers_made: 0,
            suspicions: BTreeMap::new(),
            token: 0,
            suspicion: config.suspicion,
            rng: SmallRng::seed_from_u64(seed ^ 1),
            refutations: 0,
            probing: None,
            failing: BTreeSet::new(),
            failures: 0,
            answering: None,
            outcome: Outcome::default(),
        }
    }

    /// This host's current identity and addresses.
    pub(crate) fn own(&self) -> Host {
        self.foca.identity().0
    }

    pub(crate) fn next_timer(&self) -> Option<Duration> {
        let timer = self.timers.keys().next().map(|(at, _)| *at);
        timer.into_iter().chain(self.next_suspicion()).min()
    }

    /// Visible members, without this host.
    pub(crate) fn active(&self) -> impl Iterator<Item = MemberState> {
        self.foca.iter_members().map(from_foca)
    }

    pub(crate) fn active_count(&self) -> usize {
        self.foca.num_members()
    }

    pub(crate) fn active_host(&self, node: NodeId) -> Option<Host> {
        let mut hosts = self.active().map(|member| member.host);
        hosts.find(|host| host.node.id == node)
    }

    /// All known members, including those that are down, without this host.
    pub(crate) fn known(&self) -> impl Iterator<Item = MemberState> {
        let own = self.own().node.id;
        let known = self.foca.iter_membership_state().map(from_foca);
        known.filter(move |member| member.host.node.id != own)
    }

    /// This host's own entry in the list of all members.
    pub(crate) fn own_state(&self) -> MemberState {
        MemberState {
            host: self.own(),
            refutations: self.refutations,
            liveness: Liveness::Alive,
        }
    }

    /// Up to `count` random visible members.
    pub(crate) fn some_active(&mut self, count: usize) -> Vec<Host> {
        let active = self.foca.iter_members().map(|member| member.id().0);
        active.sample(&mut self.rng, count)
    }

    /// Asks a host to accept this one as a member.
    pub(crate) fn announce(&mut self, now: Duration, host: Host) {
        let result = self.foca.announce(Peer(host), &mut self.runtime);
        self.settle(now, result);
    }

    /// Contacts some members that are down but did not depart, so that the cluster reunites after a
    /// partition.
    pub(crate) fn announce_to_down(&mut self, now: Duration, ended: impl Fn(NodeRef) -> bool) {
        let down = self.known();
        let down = down
            .filter(|member| member.liveness == Liveness::Down && !ended(member.host.node))
            .map(|member| member.host);
        let down: Vec<Host> = down.collect();
        for host in down.into_iter().sample(&mut self.rng, FAN_OUT) {
            self.announce(now, host);
        }
    }

    /// Handles a packet from an authenticated host; returns `false` if the packet is refused.
    pub(crate) fn handle_packet(
        &mut self,
        now: Duration,
        from: NodeRef,
        via: Via,
        bytes: &[u8],
        ended: impl Fn(NodeRef) -> bool,
    ) -> bool {
        // Links carry larger packets, which foca does not accept.
        let packet = (bytes.len() < PAYLOAD_BYTES_MAX).then(|| SwimPacket::decode(bytes));
        let Some(mut packet) = packet.flatten() else {
            return false;
        };
        let src = packet.header.src.0;
        if src.node != from || ended(from) || !self.has_room_for(src.node.id) {
            return false;
        }
        self.hear(now, &packet.header);
        let refuted = self.take_over(now, &mut packet.updates, &ended);
        if packet.header.dst.0 != self.own() && packet.header.message != Message::Announce {
            // The sender knows an earlier revision of this host.
            self.announce(now, src);
        }
        let refutations = self.refutations;
        let own = self.own().node;
        let mut updates = packet.updates.iter();
        let is_suspected =
            updates.any(|update| update.host.node == own && update.liveness == Liveness::Suspect);
        self.answering = (via == Via::Link).then_some(from);
        let encoded = packet.encode();
        let result = self.foca.handle_data(&encoded, &mut self.runtime);
        self.settle(now, result);
        self.answering = None;
        if !refuted.is_empty() {
            let packet = self.gossip_to(src, refuted);
            self.outcome.sends.push(Send {
                to: src,
                packet,
                via,
            });
        }
        // Also repeats an earlier refutation that has not reached the sender.
        if self.refutations > refutations || is_suspected {
            self.refute(Some(src));
        }
        true
    }

    /// Merges another host's list of all members, received over a link.
    pub(crate) fn merge(
        &mut self,
        now: Duration,
        members: Vec<MemberState>,
        ended: impl Fn(NodeRef) -> bool,
    ) {
        let mut members = members;
        let _ = self.take_over(now, &mut members, ended); // the sender also gets this host's full list
        let refutations = self.refutations;
        let updates = members.into_iter().map(into_foca);
        let result = self.foca.apply_many(updates, true, &mut self.runtime);
        self.settle(now, result);
        if self.refutations > refutations {
            self.refute(None);
        }
    }

    /// Marks a departed member as down for good.
    pub(crate) fn depart(&mut self, now: Duration, node: NodeRef) {
        let members: Vec<MemberState> = self
            .active()
            .filter(|member| {
                member.host.node.id == node.id && member.host.node.incarnation <= node.incarnation
            })
            .map(|member| MemberState {
                liveness: Liveness::Down,
                ..member
            })
            .collect();
        let updates = members.into_iter().map(into_foca);
        let result = self.foca.apply_many(updates, true, &mut self.runtime);
        self.settle(now, result);
    }

    /// Changes this host's addresses.
    pub(crate) fn rebind(&mut self, now: Duration, host: Host) {
        let result = self.foca.change_identity(Peer(host), &mut self.runtime);
        self.settle(now, result);
        self.resume(now);
    }

    /// After a change of identity, foca waits until another host contacts it, but no host may know
    /// the new address.
    fn resume(&mut self, now: Duration) {
        let nothing = std::iter::empty();
        let result = self.foca.apply_many(nothing, true, &mut self.runtime);
        self.settle(now, result);
        for host in self.some_active(FAN_OUT) {
            self.announce(now, host);
        }
    }

    pub(crate) fn handle_timers(&mut self, now: Duration) {
        while let Some(entry) = self.timers.first_entry()
            && entry.key().0 <= now
        {
            let timer = entry.remove();
            if let Timer::SendIndirectProbe { probed_id, .. } = &timer {
                self.probe_over_link(probed_id.0);
            }
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            self.settle(now, result);
        }
        // Runs after the probes, which show whether this host hears others.
        self.handle_suspicions(now);
    }

    /// Forgets the members that have been down longest if too many are known.
    pub(crate) fn prune(&mut self, now: Duration) {
        let excess = self.known().count().saturating_sub(MEMBERS_MAX / 2);
        let down = self
            .known()
            .filter(|member| member.liveness == Liveness::Down);
        let excess: Vec<Host> = down.take(excess).map(|member| member.host).collect();
        for host in excess {
            let timer = Timer::RemoveDown(Peer(host));
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            self.settle(now, result);
        }
    }

    fn has_room_for(&self, node: NodeId) -> bool {
        self.known().count() < MEMBERS_MAX || self.known().any(|known| known.host.node.id == node)
    }

    /// Removes the reports that must not be applied from `updates`. Returns the members that have
    /// already refuted a report, so that its sender can be told.
    fn take_over(
        &mut self,
        now: Duration,
        updates: &mut Vec<MemberState>,
        ended: impl Fn(NodeRef) -> bool,
    ) -> Vec<MemberState> {
        let mut room = MEMBERS_MAX.saturating_sub(self.foca.iter_membership_state().len());
        updates.retain(|update| {
            let node = update.host.node;
            if update.liveness != Liveness::Down && ended(node) {
                return false;
            }
            let is_known = self.known().any(|known| known.host.node.id == node.id);
            let is_taken = is_known || room > 0;
            room -= usize::from(is_taken && !is_known);
            is_taken
        });
        let mut refuted = Vec::new();
        updates.retain_mut(|update| {
            if update.liveness == Liveness::Alive || ended(update.host.node) {
                return true;
            }
            let known = self.active().find(|known| known.host == update.host);
            let Some(known) = known else { return true };
            let is_refuted = known.refutations > update.refutations;
            if is_refuted {
                refuted.push(known)
            } else {
                self.weigh(now, &known, update)
            }
            !is_refuted
        });
        refuted
    }

    fn hear(&mut self, now: Duration, header: &Header<Peer>) {
        let answered = match header.message {
            Message::Ack(number) => Some(number),
            Message::ForwardedAck { probe_number, .. } => Some(probe_number),
            _ => None,
        };
        let probing = self.probing.as_ref().map(|probing| probing.number);
        let age = probing
            .zip(answered)
            .map(|(now, then)| now.wrapping_sub(then));
        // An answer that the network delayed for long does not prove that this host is heard now.
        if age.is_some_and(|age| age <= PROBES_LATE) {
            let was_deaf = self.is_deaf();
            self.failing.clear();
            self.failures = 0;
            if was_deaf {
                self.suspect_anew(now);
            }
        }
        if let (Some(answered), Some(probing)) = (answered, &mut self.probing) {
            probing.is_answered |= probing.number == answered;
        }
    }

    /// Ends the last probe and counts it as failed if it was not answered. This includes a target
    /// that others have declared down meanwhile, which foca does not report.
    fn end_probe(&mut self) {
        let probing = self.probing.take();
        if let Some(probing) = probing.filter(|probing| !probing.is_answered) {
            self.failing.insert(probing.target.node.id);
            self.failures += 1;
        }
    }

    /// Repeats an unanswered probe over the link, before other members are asked to probe.
    fn probe_over_link(&mut self, probed: Host) {
        let probing = self.probing.as_ref();
        let unanswered = probing.filter(|probing| !probing.is_answered && probing.target == probed);
        if let Some(probing) = unanswered {
            self.outcome.sends.push(Send {
                to: probing.target,
                packet: probing.ping.clone(),
                via: Via::Link,
            });
        }
    }

    /// Collects the actions that foca requests. An error concerns a single packet or timer and
    /// changes no state.
    fn settle(&mut self, now: Duration, result: Result<(), foca::Error>) {
        let _ = result; // packets were checked before, and foca recovers from other errors
        while let Some((to, packet)) = self.runtime.to_send() {
            self.send(to.0, packet);
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            match timer {
                // The rules in `suspicion` decide when a member is declared down.
                Timer::ChangeSuspectToDown {
                    member_id,
                    incarnation,
                    ..
                } => {
                    self.probe_failed(now, member_id.0, incarnation);
                    continue;
                }
                Timer::ProbeRandomMember(token) => self.token = token,
                _ => {}
            }
            self.arm(now + after, timer);
        }
        let mut has_rejoined = false;
        while let Some(notification) = self.runtime.to_notify() {
            let change = match notification {
                OwnedNotification::MemberUp(peer) => Change::Up(peer.0),
                OwnedNotification::MemberDown(peer) => Change::Down(peer.0),
                OwnedNotification::Rename(from, to) => Change::Renewed {
                    from: from.0,
                    to: to.0,
                },
                OwnedNotification::Rejoin(_) => {
                    self.refutations = 0;
                    has_rejoined = true;
                    Change::Rejoined
                }
                OwnedNotification::Active
                | OwnedNotification::Idle
                | OwnedNotification::Defunct => {
                    continue;
                }
            };
            self.outcome.changes.push(change);
        }
        if has_rejoined {
            self.resume(now);
            self.suspect_anew(now);
        }
    }

    fn send(&mut self, to: Host, packet: Bytes) {
        let Some(mut parsed) = SwimPacket::decode(&packet) else {
            return;
        };
        self.refutations = parsed.header.src_incarnation;
        if let Message::Ping(_) = parsed.header.message {
            self.end_probe();
        }
        let mut packet = packet;
        if self.is_deaf() && !parsed.updates.is_empty() {
            // A host that hears no other host must not spread its view of the members.
            parsed.updates.clear();
            packet = parsed.encode().into();
        }
        if let Message::Ping(number) = parsed.header.message {
            self.probing = Some(Probing {
                target: to,
                number,
                ping: packet.clone(),
                is_answered: false,
            });
        }
        let via = if self.answering == Some(to.node) {
            Via::Link
        } else {
            Via::Udp
        };
        self.outcome.sends.push(Send { to, packet, via });
    }

    fn arm(&mut self, at: Duration, timer: Timer<Peer>) {
        self.timers_made += 1;
        self.timers.insert((at, self.timers_made), timer);
    }

    fn gossip_to(&self, to: Host, updates: Vec<MemberState>) -> Bytes {
        let header = Header {
            src: *self.foca.identity(),
            src_incarnation: self.refutations,
            dst: Peer(to),
            message: Message::Gossip,
        };
        SwimPacket { header, updates }.encode().into()
    }
}

fn count(number: usize) -> NonZeroUsize {
    NonZeroUsize::new(number).unwrap_or(NonZeroUsize::MIN)
}

#[cfg(test)]
mod tests;
