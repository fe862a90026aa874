//! The leader's side: grants leases, sends notices, and decides when a change may be answered.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_model::NodeRef;
use bifrust_planted::{lease::Fault, planted};
use bytes::Bytes;

use crate::{BootTime, Grant, Notice, Pace, Recent, Renewal, Roster, RosterCommand, Span, Terms};

mod peer;
#[cfg(test)]
mod tests;

use peer::Peer;

/// Number of a question to the quorum whether this node still leads the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Question(pub u64);

/// What the caller does next, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderEffect<S> {
    /// Ask a quorum whether this node still leads, as for a read, and pass the answer to
    /// [`Leader::handle_confirmed`].
    Ask(Question),
    /// Send a lease.
    Grant(NodeRef, Grant<S>),
    /// Send changes.
    Notify(NodeRef, Notice<S>),
    /// Notices wait for their round: call [`Leader::handle_wake`] after this time. A later tick sends them too.
    WakeAfter(Duration),
    /// Answer all commands up to this log position.
    Answer(u64),
    /// Write this command to the log of the range.
    Propose(RosterCommand),
    /// Tell the node that it was removed: it has to start a new incarnation.
    Refuse(NodeRef),
}

/// The leases that a leader of a range has granted, and the commands that wait for them. Drop it
/// when the node no longer leads the range, with all unanswered commands.
///
/// A command is answered when every node on the roster has acknowledged the changes up to it or no
/// longer has a lease. That includes commands that change nothing: they may repeat a command whose
/// change an earlier leader committed and never answered.
#[derive(Debug)]
pub struct Leader<S> {
    terms: Terms,
    span: S,
    roster: Roster,
    peers: BTreeMap<NodeRef, Peer>,
    recent: Recent,
    /// Position of the last command.
    applied: u64,
    /// Position of the last answered command.
    answered: u64,
    /// The last change that may have been answered, by this leader or an earlier one. A lease is
    /// valid only for nodes that have it.
    needed: u64,
    /// Since when commands wait and none was answered.
    waiting_since: Option<BootTime>,
    /// Renewals for the next question, with the time of their arrival.
    renewals: BTreeMap<NodeRef, (Renewal, BootTime)>,
    asked: Option<Asked>,
    questions: u64,
    pace: Pace,
    /// Until when notices wait, if the caller has been asked to wake this leader.
    wake_at: BootTime,
}

/// A question that the quorum has not answered.
#[derive(Debug)]
struct Asked {
    question: Question,
    at: BootTime,
    renewals: BTreeMap<NodeRef, (Renewal, BootTime)>,
}

impl<S: Span> Leader<S> {
    /// Starts a leadership. The replica has applied everything that earlier leaders committed:
    /// `span`, `roster` and `recent` include it.
    pub fn new(now: BootTime, terms: Terms, span: S, roster: Roster, recent: Recent) -> Self {
        let roster = if planted(Fault::RosterUnknown) {
            Roster::default()
        } else {
            roster
        };
        // Earlier leaders may have granted a lease to any node on the roster, just before this
        // leadership began.
        let until = if planted(Fault::EarlierLeasesIgnored) {
            now
        } else {
            now + terms.length
        };
        let last = recent.last();
        Self {
            terms,
            span,
            peers: roster
                .nodes()
                .map(|node| (node, Peer::new(until)))
                .collect(),
            roster,
            recent,
            applied: last,
            // Commands of earlier leaders may wait for their answer.
            answered: 0,
            needed: last,
            waiting_since: None,
            renewals: BTreeMap::new(),
            asked: None,
            questions: 0,
            pace: Pace::default(),
            wake_at: BootTime::ZERO,
        }
    }

    /// The log entry at `position` was applied: it has commands of the service, and changed this.
    pub fn handle_applied(
        &mut self,
        now: BootTime,
        position: u64,
        changed: Vec<Bytes>,
        effects: &mut Vec<LeaderEffect<S>>,
    ) {
        if changed.is_empty() && planted(Fault::RepeatedCommandAnsweredAtOnce) {
            effects.push(LeaderEffect::Answer(position));
        }
        self.applied = self.applied.max(position);
        self.recent.add(position, changed);
        self.advance(now, effects);
    }

    /// A change of the roster was applied.
    pub fn handle_roster(
        &mut self,
        now: BootTime,
        command: RosterCommand,
        effects: &mut Vec<LeaderEffect<S>>,
    ) {
        self.roster.apply(command);
        self.peers.retain(|node, _| self.roster.has(node));
        if let RosterCommand::Enter(node) = command
            && self.roster.has(&node)
        {
            // No leader grants a lease to a node that is not on the roster, so this node has none yet.
            self.peers.entry(node).or_insert_with(|| Peer::new(now));
        }
        self.advance(now, effects);
    }

    /// The nodes that may use the range.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// A split was applied: the range has these keys now.
    pub fn handle_split(&mut self, span: S) {
        self.span = span;
    }

    /// A node asks for a lease. `now` is read after the renewal arrived.
    pub fn handle_renewal(
        &mut self,
        now: BootTime,
        from: NodeRef,
        renewal: Renewal,
        effects: &mut Vec<LeaderEffect<S>>,
    ) {
        if self.roster.was_removed(&from) {
            effects.push(LeaderEffect::Refuse(from));
        } else if self.roster.has(&from) {
            self.renewals.insert(from, (renewal, now));
            self.ask(now, effects);
        } else if !self.roster.is_full() {
            // The node repeats its renewal soon.
            effects.push(LeaderEffect::Propose(RosterCommand::Enter(from)));
        }
    }

    /// A quorum has confirmed, since the question was asked, that this node leads. Everything that
    /// was committed at the time of the question has been applied and passed to this leader.
    pub fn handle_confirmed(
        &mut self,
        now: BootTime,
        question: Question,
        effects: &mut Vec<LeaderEffect<S>>,
    ) {
        let Some(asked) = self.asked.take_if(|asked| asked.question == question) else {
            return;
        };
        self.answer(now, effects);
        let acknowledged = self.acknowledged_by_all(now);
        let is_stuck = self
            .waiting_since
            .is_some_and(|since| now >= since + self.terms.length);
        for (node, (renewal, at)) in asked.renewals {
            let Some(peer) = self.peers.get_mut(&node) else {
                continue;
            };
            // A node that renews its lease but acknowledges nothing would delay answers forever.
            let delays_answers = is_stuck && peer.acknowledged <= acknowledged;
            if delays_answers || peer.is_leaving() {
                continue;
            }
            peer.until = peer.until.max(at + self.terms.length);
            let position = if planted(Fault::GrantedBehind) {
                0
            } else {
                self.needed
            };
            let grant = Grant {
                renewal,
                span: self.span.clone(),
                position,
            };
            effects.push(LeaderEffect::Grant(node, grant));
        }
        self.ask(now, effects);
        self.advance(now, effects);
    }

    /// A node has acknowledged a notice: all that it uses of the range from now on includes the
    /// changes up to `position`.
    pub fn handle_acknowledged(
        &mut self,
        now: BootTime,
        from: NodeRef,
        position: u64,
        effects: &mut Vec<LeaderEffect<S>>,
    ) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.handle_acknowledged(position);
            self.advance(now, effects);
        }
    }

    /// Time has passed. `is_up` says whether the cluster's members can reach a node. Call this
    /// every 50 to 100 ms.
    pub fn handle_tick(
        &mut self,
        now: BootTime,
        is_up: impl Fn(&NodeRef) -> bool,
        effects: &mut Vec<LeaderEffect<S>>,
    ) {
        let patience = self.terms.renew_every;
        // The holders repeat renewals whose question was lost.
        self.asked.take_if(|asked| now >= asked.at + patience);
        self.ask(now, effects);
        self.advance(now, effects);
        for (node, peer) in &mut self.peers {
            if peer.check_removal(now, is_up(node), &self.terms) {
                effects.push(LeaderEffect::Propose(RosterCommand::Remove(*node)));
            }
        }
    }

    /// The time of a [`LeaderEffect::WakeAfter`] has passed.
    pub fn handle_wake(&mut self, now: BootTime, effects: &mut Vec<LeaderEffect<S>>) {
        self.wake_at = BootTime::ZERO;
        self.advance(now, effects);
    }

    /// Asks for all renewals that wait, unless a question is unanswered.
    fn ask(&mut self, now: BootTime, effects: &mut Vec<LeaderEffect<S>>) {
        if self.asked.is_some() || self.renewals.is_empty() {
            return;
        }
        self.questions += 1;
        let question = Question(self.questions);
        self.asked = Some(Asked {
            question,
            at: now,
            renewals: std::mem::take(&mut self.renewals),
        });
        if planted(Fault::LeadershipUnconfirmed) {
            return self.handle_confirmed(now, question, effects);
        }
        effects.push(LeaderEffect::Ask(question));
    }

    fn advance(&mut self, now: BootTime, effects: &mut Vec<LeaderEffect<S>>) {
        self.answer(now, effects);
        let is_due = |peer: &Peer| peer.needs_notice(now, &self.recent, &self.terms);
        if now < self.wake_at || !self.peers.values().any(is_due) {
            return;
        }
        if let Err(wait) = self.pace.start_round(now, self.peers.len()) {
            self.wake_at = now + wait;
            return effects.push(LeaderEffect::WakeAfter(wait));
        }
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| is_due(peer)) {
            let notice = peer.notice(now, &self.span, &self.recent);
            effects.push(LeaderEffect::Notify(*node, notice));
        }
    }

    /// Answers the commands for which no node has to be waited for any longer.
    fn answer(&mut self, now: BootTime, effects: &mut Vec<LeaderEffect<S>>) {
        if let Some(position) = self.acknowledged_by_all(now)
            && position > self.answered
        {
            self.answered = position;
            self.needed = self.needed.max(position.min(self.recent.last()));
            self.waiting_since = None;
            effects.push(LeaderEffect::Answer(position));
        }
        if self.answered < self.applied && self.waiting_since.is_none() {
            self.waiting_since = Some(now);
        }
    }

    /// The position up to which every node with a lease has all changes. `None` if it is not known
    /// of each.
    fn acknowledged_by_all(&self, now: BootTime) -> Option<u64> {
        let last = Some(self.recent.last());
        let holders = self.peers.values().filter(|peer| peer.until > now);
        let behind = holders.filter(|peer| peer.acknowledged < last);
        let slowest = behind.map(|peer| peer.acknowledged).min();
        match slowest {
            Some(acknowledged) if !planted(Fault::AnsweredBeforeBarrier) => acknowledged,
            _ => Some(self.applied),
        }
    }
}
