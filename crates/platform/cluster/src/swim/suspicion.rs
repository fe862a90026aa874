//! Rules for suspecting members and declaring them down.
//!
//! foca suspects members that its probes do not reach, and declares down the members that it is
//! told to. This module decides in between: a suspect is told of the suspicion repeatedly until its
//! time is over; a host that hears no other host suspects its own network first; and a report from
//! another host counts only if the member had time to refute it.

use std::time::Duration;

use bifrust_model::NodeRef;
use bifrust_planted::{membership::Fault, planted};
use foca::Timer;

use super::{
    FAN_OUT, Send, Swim, Via,
    codec::{Peer, into_foca},
};
use crate::{
    Host,
    message::{Liveness, MemberState},
};

/// Failed probes in a row, of at least two members, after which this host suspects its own network;
/// fewer if the cluster has fewer members.
const DEAF_AFTER: usize = 3;

/// A host that suspects its own network waits this many suspicion times before it declares a member
/// down.
const PATIENCE: u32 = 4;

/// Time between two checks of a postponed declaration.
const DOUBT: Duration = Duration::from_millis(250);

/// Maximum number of suspects named in one packet.
const SUSPECTS_PER_PACKET: usize = 8;

/// A suspected member that has time to refute the suspicion.
#[derive(Debug)]
pub(super) struct Suspicion {
    /// The member's state when it was suspected; a new revision or refutation ends the suspicion.
    member: MemberState,
    /// Since when the member could have refuted the suspicion.
    since: Duration,
    /// Deadlines of this host's own suspicion; `None` if only other hosts suspect the member.
    own: Option<Own>,
}

#[derive(Clone, Copy, Debug)]
struct Own {
    /// When the member is next told of the suspicion.
    tell_at: Duration,
    /// When the member is declared down.
    over_at: Duration,
}

impl Swim {
    /// Suspects a member because the link to it broke.
    pub(crate) fn suspect(&mut self, now: Duration, node: NodeRef) {
        let member = self.active().find(|member| member.host.node == node);
        let Some(member) = member.filter(|member| member.liveness == Liveness::Alive) else {
            return;
        };
        let suspect = MemberState {
            liveness: Liveness::Suspect,
            ..member
        };
        let update = std::iter::once(into_foca(suspect));
        let result = self.foca.apply_many(update, true, &mut self.runtime);
        self.settle(now, result);
        self.give_time(now, suspect, now + self.suspicion);
    }

    /// Whether this host seems to hear no other host, so that the fault is probably its own.
    pub(crate) fn is_deaf(&self) -> bool {
        let others = self.active_count();
        let is_deaf = self.failing.len() >= 2 && self.failures >= others.min(DEAF_AFTER);
        is_deaf && others >= 2 && !planted(Fault::DeafAndSure)
    }

    /// When [`Swim::handle_suspicions`] is due.
    pub(super) fn next_suspicion(&self) -> Option<Duration> {
        let own = self.suspicions.values().filter_map(|each| each.own);
        own.map(|own| own.tell_at.min(own.over_at)).min()
    }

    /// Suspects a member because a probe of it failed.
    pub(super) fn probe_failed(&mut self, now: Duration, host: Host, refutations: u16) {
        let suspect = MemberState {
            host,
            refutations,
            liveness: Liveness::Suspect,
        };
        if self.active().any(|member| member == suspect) {
            self.give_time(now, suspect, now + self.suspicion);
        }
    }

    /// Tells a member that it is suspected; it is declared down at `over_at` unless it refutes
    /// that.
    fn give_time(&mut self, now: Duration, suspect: MemberState, over_at: Duration) {
        let tell_at = now + self.suspicion / 4;
        let suspicion = self.note_suspect(now, suspect);
        match &mut suspicion.own {
            Some(own) => own.over_at = own.over_at.min(over_at),
            None => {
                suspicion.own = Some(Own { tell_at, over_at });
                self.tell_suspect(&suspect);
            }
        }
    }

    fn note_suspect(&mut self, now: Duration, suspect: MemberState) -> &mut Suspicion {
        let new = || Suspicion {
            member: suspect,
            since: now,
            own: None,
        };
        let suspicion = self
            .suspicions
            .entry(suspect.host.node.id)
            .or_insert_with(new);
        if suspicion.member != suspect {
            *suspicion = new();
        }
        suspicion
    }

    /// Judges another host's report that a member is suspected or down. `known` is the member's
    /// state on this host, which does not refute the report. The member counts as down only after
    /// it had time to refute that: more likely, the reporting host was cut off.
    pub(super) fn weigh(&mut self, now: Duration, known: &MemberState, update: &mut MemberState) {
        let suspect = MemberState {
            liveness: Liveness::Suspect,
            ..*update
        };
        let half = self.suspicion / 2;
        let since = self.note_suspect(now, suspect).since;
        if update.liveness == Liveness::Suspect || planted(Fault::HearsayBelieved) {
            return;
        }
        if known.liveness == Liveness::Suspect && now >= since + half {
            return;
        }
        *update = suspect;
        self.give_time(now, suspect, since + half);
    }

    /// Repeats suspicions to the suspects, and declares those down whose time is over.
    pub(super) fn handle_suspicions(&mut self, now: Duration) {
        let mut over = Vec::new();
        let mut told = Vec::new();
        let is_deaf = self.is_deaf();
        let (suspicion, patience) = (self.suspicion, self.suspicion * PATIENCE);
        let mut suspicions = std::mem::take(&mut self.suspicions);
        suspicions.retain(|_, each| {
            let Some(refutations) = self.is_open(&each.member) else {
                return false;
            };
            let Some(own) = &mut each.own else {
                return true;
            };
            if now >= own.over_at {
                if !is_deaf || now >= each.since + patience {
                    over.push((each.member.host, refutations));
                    return false;
                }
                own.over_at = now + DOUBT;
            }
            if now >= own.tell_at {
                own.tell_at = now + suspicion / 4;
                told.push(each.member);
            }
            true
        });
        self.suspicions = suspicions;
        // A host that hears no other host would not receive a refutation either.
        if !is_deaf {
            self.tell_of(&told);
        }
        for (host, refutations) in over {
            let timer = Timer::ChangeSuspectToDown {
                member_id: Peer(host),
                incarnation: refutations,
                token: self.token,
            };
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            self.settle(now, result);
        }
    }

    /// The refutation count of a member that is still suspected unchanged, else `None`.
    fn is_open(&self, suspect: &MemberState) -> Option<u16> {
        let mut active = self.active();
        let known = active.find(|known| known.host == suspect.host)?;
        let is_open = known == *suspect || planted(Fault::RefutationIgnored);
        is_open.then_some(known.refutations)
    }

    /// Restarts all suspicions when this host hears others again, because its suspicions or their
    /// refutations may not have arrived meanwhile. All suspects get their full time again, and
    /// other hosts are told too: they may know better or reach a suspect that this host does not.
    pub(super) fn suspect_anew(&mut self, now: Duration) {
        let (tell_at, over_at) = (now + self.suspicion / 4, now + self.suspicion);
        let mut suspects = Vec::new();
        for suspicion in self.suspicions.values_mut() {
            suspicion.since = now;
            if let Some(own) = &mut suspicion.own {
                *own = Own { tell_at, over_at };
                suspects.push(suspicion.member);
            }
        }
        self.tell_of(&suspects);
    }

    /// Tells the suspects, and some other hosts that may reach them where this host does not. foca
    /// does so only a few times, and all of these packets may be lost.
    fn tell_of(&mut self, suspects: &[MemberState]) {
        for suspect in suspects {
            self.tell_suspect(suspect);
        }
        for suspects in suspects.chunks(SUSPECTS_PER_PACKET) {
            for to in self.some_active(FAN_OUT) {
                let packet = self.gossip_to(to, suspects.to_vec());
                self.outcome.sends.push(Send {
                    to,
                    packet,
                    via: Via::Udp,
                });
            }
        }
    }

    /// Tells a member over UDP and its link that it is suspected, so that it can refute that.
    fn tell_suspect(&mut self, suspect: &MemberState) {
        let packet = self.gossip_to(suspect.host, vec![*suspect]);
        for via in [Via::Udp, Via::Link] {
            self.outcome.sends.push(Send {
                to: suspect.host,
                packet: packet.clone(),
                via,
            });
        }
    }

    /// Sends this host's refutation over links too; foca spreads it only over UDP.
    pub(super) fn refute(&mut self, suspecting: Option<Host>) {
        let mut to = self.some_active(FAN_OUT);
        to.extend(suspecting.filter(|host| !to.contains(host)));
        for host in to {
            let packet = self.gossip_to(host, Vec::new());
            self.outcome.sends.push(Send {
                to: host,
                packet,
                via: Via::Link,
            });
        }
    }
}
