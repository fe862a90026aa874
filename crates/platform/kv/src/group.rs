//! The Raft group of one replica. No other module uses the `raft` crate.
//!
//! ```text
//! messages, proposals, ticks --> Group --> Ready: what to write, then to send, then to apply
//!                                  ^                          |
//!                                  '-- persisted, applied ----'
//! ```
//!
//! Bytes from other nodes never reach the crate: messages have a format of our own, and
//! [`Group::step`] refuses those on which the crate would panic. The random part of election
//! timeouts derives from a seed, so that a simulation can be repeated.

use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;
use raft::eraftpb::{HardState, Message as RaftMessage, MessageType};
use raft::{RawNode, StateRole};
use slog::{Discard, Logger, o};

use crate::config::Replication;
use crate::descriptor::Descriptor;
use crate::rows::held::Segment;

mod cut;
mod entry;
#[cfg(feature = "testing")]
mod fuzz;
mod held;
mod lag;
mod log;
mod members;
mod message;
mod parts;
mod range_state;
mod retention;
mod sleep;

pub(crate) use cut::LogLimits;
#[cfg(feature = "testing")]
pub(crate) use fuzz::check_messages;
pub(crate) use lag::Lag;
pub use message::Message;
pub(crate) use message::{
    AppendAccepted, Body, Excluded, Fetch, Heartbeat, Join, NodeHeartbeat, Piece, Position,
    RequestVote,
};
pub(crate) use range_state::{RangeQuestion, RangeState};
pub(crate) use retention::{Copying, Retention};

use log::Log;

pub(crate) struct Group {
    range: u64,
    raw: RawNode<Log>,
    seed: u64,
    /// Term and vote as of the last `Ready`.
    voted: (u64, u64),
    /// Number of the last `Ready` that changed term or vote, until the change is durable.
    voting: Option<u64>,
    /// The commit index that the leader last told all followers.
    commit_told: u64,
    commit_marks: lag::CommitMarks,
}

/// What a replica has on disk.
pub(crate) struct StoredState {
    pub(crate) held: Vec<Segment>,
    /// Position of the entry before `entries`.
    pub(crate) before: Position,
    pub(crate) entries: Vec<Entry>,
    pub(crate) state: State,
    /// Index of the last entry whose changes are in the rows.
    pub(crate) applied: u64,
}

/// Raft's hard state. It must be durable before other replicas rely on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) term: u64,
    /// Id of the replica that this one voted for in the term; 0: none.
    pub(crate) vote: u64,
    pub(crate) commit: u64,
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) is_change: bool,
    pub(crate) body: Bytes,
}

/// What the group wants done, in the order of the fields.
pub(crate) struct Ready {
    pub(crate) number: u64,
    /// To be written if it differs from the state written before.
    pub(crate) state: State,
    /// To be written; they replace all entries from the first one's index on.
    pub(crate) entries: Vec<Entry>,
    /// Index of the last log entry before these were added.
    pub(crate) last_before: u64,
    /// Whether other replicas or clients rely on what is written.
    pub(crate) needs_sync: bool,
    pub(crate) messages: Vec<Message>,
    /// Whether an append was left out, because its entries do not follow its index.
    pub(crate) has_withheld: bool,
    /// When the messages may be sent.
    pub(crate) send_time: SendTime,
    /// To be applied.
    pub(crate) committed: Vec<Entry>,
    /// Confirmed reads: their number, and the index that has to be applied first.
    pub(crate) reads: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendTime {
    /// A leader's entries may travel while its own disk writes them.
    AtOnce,
    /// The messages promise something that has to survive a crash, such as a vote.
    AfterSync,
}

/// Why a message from another replica was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The addressed replica is not on this node.
    #[error("the addressed replica is not on this node")]
    Misdirected,
    /// The sender is not a replica of the range.
    #[error("the sender is not a replica of the range")]
    UnknownSender,
    /// The sender counts on entries that this replica's log lacks. Either this log has lost data,
    /// or the sender has stored entries that its leader never wrote.
    #[error("the message refers to log entries that this replica does not have")]
    Beyond,
}

/// The `raft` crate rejects a set of replicas, or a change of it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct InvalidReplicas(#[from] raft::Error);

impl Group {
    pub(crate) fn open(
        descriptor: &Descriptor,
        replica: u64,
        stored: StoredState,
        config: &Replication,
        seed: u64,
    ) -> Result<Self, InvalidReplicas> {
        let hard_state = HardState {
            term: stored.state.term,
            vote: stored.state.vote,
            commit: stored.state.commit,
            ..HardState::default()
        };
        let mut log = Log::new(stored.before, hard_state, members::members(descriptor));
        let entries = stored.entries.into_iter();
        let entries: Vec<_> = entries
            .map(|one| entry::entry(one.index, one.term, one.is_change, one.body))
            .collect();
        log.held = held::HeldLog::new(stored.held);
        log.append(&entries);
        log.applied = Position {
            index: stored.applied,
            term: log.term_at(stored.applied).unwrap_or_default(),
        };
        let config = raft::Config {
            id: replica,
            applied: stored.applied,
            election_tick: config.election_ticks.get(),
            heartbeat_tick: config.heartbeat_ticks.get(),
            max_size_per_msg: config.message_bytes_max as u64,
            max_inflight_msgs: config.messages_in_flight_max.get(),
            max_committed_size_per_ready: config.apply_bytes_max as u64,
            check_quorum: true,
            pre_vote: true,
            // The crate would add entries that it sends again to a waiting append without entries,
            // and keep the index of that append.
            batch_append: planted(Fault::AppendsMerged),
            // Entries tell the commit index too. `tell_commit` sends it when none follow.
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        let logger = Logger::root(Discard, o!());
        let mut group = Self {
            range: descriptor.id.0,
            raw: RawNode::new(&config, log, &logger)?,
            seed,
            voted: (stored.state.term, stored.state.vote),
            voting: None,
            commit_told: 0,
            commit_marks: lag::CommitMarks::at(stored.state.commit),
        };
        group.draw_timeout();
        Ok(group)
    }

    /// Handles a message from another replica.
    pub(crate) fn step(&mut self, message: Message) -> Result<(), Refusal> {
        self.check(&message)?;
        if matches!(message.body, Some(Body::TimeoutNow(_))) && !self.is_durable(self.last_index())
        {
            return Ok(()); // It is late, because entries have followed it. See `tick` for the reason.
        }
        let Some(message) = message::to_raft(message) else {
            return Ok(());
        };
        let answering =
            (message.msg_type == MessageType::MsgAppendResponse).then_some(message.from);
        let taken = self.raw.step(message);
        if let Some(follower) = answering {
            self.prefer_log(follower);
        }
        if planted(Fault::CommitIgnoresTerms) && self.leads() {
            let raft = &mut self.raw.raft;
            let (held_by_quorum, _) = raft.mut_prs().maximal_committed_index();
            raft.raft_log.commit_to(held_by_quorum);
        }
        self.draw_timeout();
        match taken {
            Err(raft::Error::StepPeerNotFound) => Err(Refusal::UnknownSender),
            _ => Ok(()), // Other errors concern proposals, which replicas do not send each other.
        }
    }

    /// Refuses messages on which the `raft` crate would panic.
    fn check(&self, message: &Message) -> Result<(), Refusal> {
        let raft = &self.raw.raft;
        if message.to != raft.id {
            return Err(Refusal::Misdirected);
        }
        let known_to_sender = match &message.body {
            _ if message.term < raft.term => 0,
            Some(Body::Heartbeat(heartbeat)) => heartbeat.commit,
            // A follower may still have entries that this leader lost in a crash.
            Some(Body::AppendAccepted(appended)) if self.leads() => appended.index,
            _ => 0,
        };
        if known_to_sender > raft.raft_log.last_index() {
            Err(Refusal::Beyond)
        } else {
            Ok(())
        }
    }

    /// Advances the clock by one tick. A replica that does not lead skips the tick while its log
    /// waits for the disk: a sole voter becomes the leader at once, and the crate requires a
    /// durable log then.
    pub(crate) fn tick(&mut self) {
        self.tick_commit_marks();
        if !self.leads() && !self.is_durable(self.last_index()) {
            return;
        }
        self.raw.tick();
        self.draw_timeout();
    }

    /// Starts an election now.
    pub(crate) fn campaign(&mut self) {
        // A candidate already waits for votes.
        if self.raw.raft.state != StateRole::Candidate && self.is_durable(self.last_index()) {
            let _ = self.raw.campaign(); // Fails only on a leader.
            self.draw_timeout();
        }
    }

    /// Adds an entry to the log and returns its position; `None` if this replica does not lead.
    pub(crate) fn propose(&mut self, body: Bytes) -> Option<Position> {
        let mut message = RaftMessage::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.entries = vec![entry::entry(0, 0, false, body)].into();
        if !self.leads() || self.raw.raft.step(message).is_err() {
            return None;
        }
        Some(Position {
            index: self.raw.raft.raft_log.last_index(),
            term: self.raw.raft.term,
        })
    }

    /// Whether this replica leads, and has committed entries since it last told the followers.
    pub(crate) fn has_untold_commit(&self) -> bool {
        self.leads() && self.state().commit > self.commit_told
    }

    /// Tells the followers the commit index if the whole log is committed. To be called when no
    /// entry follows soon, because each entry tells them as well.
    pub(crate) fn tell_commit(&mut self) {
        let commit = self.state().commit;
        if self.has_untold_commit() && commit == self.last_index() {
            self.commit_told = commit;
            self.raw.raft.bcast_append();
        }
    }

    /// Adds a change of replicas to the log; false if another change is under way or this replica
    /// does not lead.
    pub(crate) fn propose_change(
        &mut self,
        before: &Descriptor,
        after: &Descriptor,
        body: Bytes,
    ) -> bool {
        // While a change is pending, the crate would add an empty entry instead.
        let is_free = self.leads() && !self.raw.raft.has_pending_conf();
        let change = members::change(before, after);
        is_free && self.raw.propose_conf_change(body.to_vec(), change).is_ok()
    }

    /// Makes a committed change of replicas effective.
    pub(crate) fn change(
        &mut self,
        before: &Descriptor,
        after: &Descriptor,
    ) -> Result<(), InvalidReplicas> {
        let members = self
            .raw
            .apply_conf_change(&members::change(before, after))?;
        self.raw.mut_store().replicas = members;
        if self.leads() && after.replica(self.raw.raft.id).is_none() {
            // The crate would stay the leader, and panic at the next committed entry.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, 0);
            self.draw_timeout();
        }
        Ok(())
    }

    /// Asks a quorum whether this replica still leads. The answer appears in `Ready::reads` under
    /// the same number.
    pub(crate) fn confirm(&mut self, reads: u64) {
        // A leader that a change has made a learner is about to hand over. If one voter is left,
        // the crate would take this replica for it, and ask no other.
        if self.is_voter() {
            self.raw.read_index(message::context(reads).to_vec());
        }
    }

    /// Makes another replica the leader once its log is complete.
    pub(crate) fn transfer(&mut self, to: u64) {
        if self.leads() {
            self.raw.transfer_leader(to);
        }
    }

    pub(crate) fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// The next work, if there is any. The group regards it as written from now on: the caller must
    /// write it or stop using the group.
    pub(crate) fn ready(&mut self) -> Option<Ready> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut raft = self.raw.ready();
        let state = self.state();
        if self.voted != (state.term, state.vote) {
            self.voted = (state.term, state.vote);
            self.voting = Some(raft.number());
        }
        // A leader that lost its term in a crash could lead the same term again, with other
        // entries.
        let send_time = if self.leads() && self.is_term_durable() {
            SendTime::AtOnce
        } else {
            SendTime::AfterSync
        };
        let mut messages = if self.leads() {
            raft.take_messages()
        } else {
            raft.take_persisted_messages()
        };
        let count = messages.len();
        messages.retain(|one| message::is_consecutive(one) || planted(Fault::AppendsMerged));
        let has_withheld = messages.len() < count;
        let messages = messages.into_iter();
        let reads = raft.take_read_states().into_iter();
        let ready = Ready {
            number: raft.number(),
            state,
            last_before: self.raw.mut_store().append(raft.entries()),
            entries: raft.entries().iter().map(Entry::from).collect(),
            needs_sync: raft.must_sync(),
            messages: messages
                .filter_map(|message| message::from_raft(self.range, message))
                .collect(),
            has_withheld,
            send_time,
            committed: raft.committed_entries().iter().map(Entry::from).collect(),
            reads: reads
                .map(|read| (message::reads(&read.request_ctx), read.index))
                .collect(),
        };
        self.raw.advance_append_async(raft);
        Some(ready)
    }

    /// Everything up to the `Ready` with this number is durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.voting = self.voting.filter(|voting| *voting > number);
        self.raw.on_persist_ready(number);
    }

    /// The changes of all entries up to `index` are in the rows, or will be with the next write.
    pub(crate) fn applied(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
        let log = self.raw.mut_store();
        log.applied = Position {
            index,
            term: log.term_at(index).unwrap_or_default(),
        };
    }

    /// Whether the log has this entry, or had it before it was cut.
    pub(crate) fn has(&self, position: Position) -> bool {
        position.index <= self.state().commit
            || self
                .raw
                .raft
                .raft_log
                .match_term(position.index, position.term)
    }

    /// Whether the log up to `index` survives a crash.
    pub(crate) fn is_durable(&self, index: u64) -> bool {
        index <= self.raw.raft.raft_log.persisted
    }

    /// Whether the term and the vote of the last `Ready` survive a crash.
    pub(crate) fn is_term_durable(&self) -> bool {
        self.voting.is_none()
    }

    /// Whether a follower receives entries as they are proposed, or has all of them.
    pub(crate) fn keeps_up(&self, replica: u64) -> bool {
        let progress = self.raw.raft.prs().get(replica);
        progress.is_some_and(|one| {
            let needs_held_log = one.matched < self.before().index && self.is_behind(replica);
            one.state == raft::ProgressState::Replicate && !needs_held_log
                || one.matched == self.last_index()
        })
    }

    /// Whether this replica leads and has never heard from the other one.
    pub(crate) fn has_never_answered(&self, replica: u64) -> bool {
        let progress = self.raw.raft.prs().get(replica);
        self.leads() && progress.is_some_and(|one| one.matched == 0 && !one.recent_active)
    }

    /// The one of `replicas` that has most of the log.
    pub(crate) fn most_advanced(&self, replicas: impl Iterator<Item = u64>) -> Option<u64> {
        let progress = self.raw.raft.prs();
        replicas.max_by_key(|id| progress.get(*id).map_or(0, |one| one.matched))
    }

    /// Whether this replica votes, as far as it knows.
    pub(crate) fn is_voter(&self) -> bool {
        self.raw.raft.promotable()
    }

    /// Position of the last log entry.
    pub(crate) fn last(&self) -> Position {
        let log = &self.raw.raft.raft_log;
        Position {
            index: log.last_index(),
            term: log.last_term(),
        }
    }

    /// Ticks since this replica last heard from a leader.
    pub(crate) fn silent_ticks(&self) -> u64 {
        if self.leads() {
            0
        } else {
            self.raw.raft.election_elapsed as u64
        }
    }

    /// A request for a pre-vote. It asks whether the receiver would vote for this replica, without
    /// starting an election.
    pub(crate) fn pre_vote_request(&self) -> Body {
        Body::RequestVote(RequestVote {
            is_pre_vote: true,
            is_transfer: false,
            last: self.last(),
            commit: Position::default(),
        })
    }

    /// Replicas that were told to fetch a snapshot.
    pub(crate) fn fetching(&self) -> Vec<u64> {
        let progress = self.raw.raft.prs().iter();
        let fetching = progress.filter(|(_, one)| one.state == raft::ProgressState::Snapshot);
        if self.leads() {
            fetching.map(|(id, _)| *id).collect()
        } else {
            Vec::new()
        }
    }

    /// A replica did not fetch its snapshot: finds out again what it lacks.
    pub(crate) fn fetch_failed(&mut self, replica: u64) {
        self.raw
            .report_snapshot(replica, raft::SnapshotStatus::Failure);
    }

    /// Position of the last entry whose changes are in the rows.
    pub(crate) fn applied_position(&self) -> Position {
        self.raw.store().applied
    }

    /// Position of the entry before the first one in memory.
    pub(crate) fn before(&self) -> Position {
        self.raw.store().before()
    }

    pub(crate) fn state(&self) -> State {
        let raft = &self.raw.raft;
        State {
            term: raft.term,
            vote: raft.vote,
            commit: raft.raft_log.committed,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether leadership is being transferred to another replica.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// The leader, as far as this replica knows.
    pub(crate) fn leader(&self) -> Option<u64> {
        Some(self.raw.raft.leader_id).filter(|id| *id != 0)
    }

    /// Ticks since the leader was last heard, if every voter would have started an election by now. Learners and
    /// replicas without rows start none, so [`Self::leader`] names a lost leader for ever.
    pub(crate) fn leader_silent_for(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        let is_silent = !self.leads() && raft.election_elapsed >= 2 * raft.election_timeout();
        is_silent.then_some(raft.election_elapsed as u64)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// The crate draws a random election timeout from the system whenever the term or the role
    /// changes. This replaces it by one that follows from seed and term, and is called after
    /// everything that may have drawn a new one.
    fn draw_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let least = raft.election_timeout();
        let drawn = mix(self.seed ^ mix(raft.term)) % least as u64;
        let timeout = least + usize::try_from(drawn).unwrap_or_default();
        if raft.randomized_election_timeout() != timeout {
            raft.set_randomized_election_timeout(timeout);
        }
    }
}

impl From<&raft::eraftpb::Entry> for Entry {
    fn from(entry: &raft::eraftpb::Entry) -> Self {
        Self {
            index: entry.index,
            term: entry.term,
            is_change: entry::is_change(entry),
            body: entry::body(entry),
        }
    }
}

/// Hashes a number so that a difference in one bit changes all of them (the finaliser of
/// SplitMix64).
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests;
