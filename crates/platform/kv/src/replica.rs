//! One replica of a range: turns what its Raft group agrees on into rows, replies and effects.
//!
//! A turn takes what has arrived, asks the group what to do, and puts all of it into one batch: log
//! entries, term and vote, the rows that committed entries change, and the applied index. Messages
//! that promise something, such as a vote, leave the node only after the sync that covers the batch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bifrust_model::NodeId;
use bifrust_storage::{Keyspace, Read};

use self::traffic::Traffic;
use crate::check::Check;
use crate::descriptor::{ChangeError, Descriptor, RangeId, Role, SplitError};
use crate::group::{Body, Group, Lag, Message, Position, Refusal, State};
use crate::queue::Queue;
use crate::queue::outbox::Outbox;
use crate::rows::meta::Progress;
use crate::rows::streams::Streams;
use crate::{Config, Coprocessor};

mod apply;
mod check;
mod deferred;
mod frame;
mod handle;
mod holding;
mod incoming;
mod install;
mod leadership;
mod members;
mod open;
mod outgoing;
mod output;
mod perform;
mod proposals;
mod reads;
mod sleep;
mod split;
mod status;
pub(crate) mod traffic;

pub use handle::Handle;
pub(crate) use install::is_under_way as is_installing;
pub(crate) use outgoing::RowRecord;
pub(crate) use output::{Output, SplitOff, Stopped};
pub use status::{CopyProgress, Status};

use deferred::Deferred;
use holding::Holding;
use incoming::Incoming;
use install::Resume;
use leadership::Leadership;
use members::Exclusion;
use outgoing::Outgoing;
use perform::Unsynced;
use proposals::Proposed;
use reads::Reads;
use sleep::Sleep;

/// Access to the rows of a node.
pub trait Disk {
    /// Reads rows as they are at the time of each read.
    fn read(&self) -> &dyn Read;

    /// The rows as they are now.
    fn snapshot(&self) -> Box<dyn Read>;
}

/// A replica as the core drives it, whatever the type of its coprocessor.
pub(crate) trait Driven: Send {
    /// Handles a message from another replica of the range.
    fn receive(&mut self, from: NodeId, message: Message) -> Result<(), Refusal>;

    /// Advances the clock by one tick. Returns whether there is work for a turn.
    fn tick(&mut self) -> AfterTurn;

    /// Does all pending work. The batches of earlier turns can be read by now.
    fn turn(
        &mut self,
        number: u64,
        disk: &dyn Disk,
        out: &mut Output,
    ) -> Result<AfterTurn, Stopped>;

    /// All batches up to this one are durable.
    fn synced(&mut self, batch_number: u64);

    /// The nodes whose heartbeats this replica relies on while it sleeps.
    fn relies_on(&self) -> Vec<NodeId>;

    /// Ends the replica's sleep.
    fn wake(&mut self, why: Wake);

    /// Has deferred rows stored in the next turn. Returns the index of the last entry whose rows are stored already.
    fn store_rows(&mut self) -> u64;

    /// Makes another replica the leader.
    fn transfer(&mut self, to: u64);

    /// Starts a change to the voters and learners of `target`.
    fn begin(&mut self, configuration: u64, target: &[(NodeId, Role)]) -> Result<(), ChangeError>;

    /// Proposes to split the range, if this replica leads it.
    fn split(&mut self, boundary: u64, key: &[u8], child: RangeId) -> Result<(), SplitError>;

    /// Proposes a check; false if this replica does not lead.
    fn check(&mut self, check: Check) -> bool;

    /// Starts an election now if the range has no leader.
    fn campaign(&mut self);

    /// The range's descriptor, as this replica knows it.
    fn descriptor(&self) -> &Descriptor;

    /// Ids of the replicas that do not keep up, if this one leads.
    fn behind(&self) -> Vec<u64>;

    /// The replicas that lack committed entries: the followers of a leader, or this one while it installs a snapshot.
    fn lagging(&self) -> Vec<Lag>;

    /// Size of the log entries that are only on disk.
    fn held_bytes(&self) -> u64;

    /// The rows of the range have about this many bytes now.
    fn handle_measured(&mut self, bytes: u64);

    /// Whether another replica is copying the range.
    fn is_copied(&self) -> bool;

    /// The copy that this replica fetches or installs.
    fn copy_progress(&self) -> Option<CopyProgress>;

    /// The keyspaces of the service.
    fn keyspaces(&self) -> &'static [Keyspace];

    /// The last key up to `key` at which the range may be split.
    fn align_split(&self, key: &[u8]) -> Vec<u8>;

    /// Counts and samples what arrives at this replica.
    fn traffic(&self) -> &Traffic;

    /// [`Coprocessor::BUSY_RANGES_PER_NODE`] of the service.
    fn busy_ranges_per_node(&self) -> u32;

    /// Refuses all waiting and future requests.
    fn close(&mut self);

    fn status(&self) -> Status;
}

/// What the core does after a replica's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterTurn {
    /// Nothing until an event or a tick arrives.
    Idle,
    /// Nothing until an event arrives; the replica gets no ticks.
    Asleep,
    /// Give the replica another turn.
    More,
    /// Drop the replica: its rows are deleted.
    Deleted,
}

/// Why a replica has to wake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    /// A client sent a request.
    Request,
    /// A node that the replica relies on is silent, or does not list the range as sleeping.
    Silence,
}

pub(crate) struct Replica<C: Coprocessor> {
    descriptor: Descriptor,
    id: u64,
    config: Arc<Config>,
    seed: u64,
    group: Group,
    /// Creates a coprocessor that has seen no row.
    make: Arc<dyn Fn() -> C + Send + Sync>,
    coprocessor: C,
    handle: Handle<C>,
    queue: Queue<C>,
    outbox: Arc<Outbox<C::Effect>>,
    /// Log entries that this replica proposed as the leader and has not applied yet.
    proposed: VecDeque<Proposed<C>>,
    reads: Reads,
    sleep: Sleep,
    /// Position of the last entry whose changes are in the rows or deferred, or will be after this turn.
    applied: Position,
    deferred: Deferred,
    holding: Holding,
    /// Whether followers have to learn the commit index without waiting for the next entry. They need not hurry
    /// to apply commands, so after those this is set only by a tick.
    is_commit_urgent: bool,
    /// Index and content of the check entry that the last turn has applied.
    applied_check: Option<(u64, Check)>,
    /// The commands that were applied of each stream, as of that entry.
    streams: Streams,
    /// The term for which the coprocessor was told to lead.
    led_term: u64,
    leadership: Leadership,
    /// The progress row as it was last written.
    progress: Progress,
    /// Promises that wait for a sync, oldest first.
    unsynced: VecDeque<Unsynced>,
    /// Messages that may be sent with the next turn.
    messages: Vec<Message>,
    /// Messages for nodes that may hold no replica of this range, such as invitations.
    node_messages: Vec<(NodeId, Message)>,
    /// Nodes of senders that are not in the descriptor yet, by the sender's replica id.
    unknown_senders: BTreeMap<u64, NodeId>,
    ticks: u64,
    /// The last tick at which it knew of a leader.
    leader_known: Option<u64>,
    /// Whether it starts elections without waiting for the timeout. Its node led the range before a
    /// split, or it became the only voter in a recovery.
    campaigns_at_once: bool,
    /// The latest version of the replicas that survives a crash.
    durable_configuration: u64,
    /// Set when the range no longer includes this replica.
    exclusion: Option<Exclusion>,
    /// Whether the range no longer needs this replica's vote, so that its rows can be deleted.
    is_obsolete: bool,
    /// Snapshots for replicas that lag, by their id.
    outgoing: BTreeMap<u64, Outgoing>,
    /// The snapshot that this replica is receiving.
    incoming: Option<Incoming>,
    /// The progress of that snapshot, until it is installed.
    copy: CopyProgress,
    /// The answer to the last heartbeat during a copy.
    copy_notice: Option<(NodeId, Message)>,
    /// Whether staged rows may exist.
    has_staged_rows: bool,
    /// Snapshots that it has requested since it was opened.
    snapshots_requested: u64,
    /// Whether a snapshot is replacing the rows.
    is_installing: bool,
    /// Where the next step of removing rows continues.
    resume: Resume,
    installed: u64,
    /// See [`Status::written`].
    written: u64,
}

impl<C: Coprocessor> Replica<C> {
    /// Where commands and reads arrive.
    pub(crate) fn handle(&self) -> Handle<C> {
        self.handle.clone()
    }

    /// Whether it may propose commands: it leads, and its rows include all entries of earlier
    /// terms.
    fn is_leading(&self) -> bool {
        self.group.leads() && self.led_term == self.group.state().term
    }

    /// Whether it is likely to become the leader within moments, so that arriving requests wait.
    fn is_about_to_lead(&self) -> bool {
        self.campaigns_at_once && self.group.leader().is_none()
    }

    /// Whether there is work for another turn without any new event.
    fn next_turn(&self) -> AfterTurn {
        let leads_next = self.group.leads()
            && !self.is_leading()
            && self.applied.term == self.group.state().term;
        let has_more = self.group.has_ready()
            || leads_next
            || self.has_news_of_leadership()
            || self.is_obsolete
            || self.applied_check.is_some()
            || self.has_gathered()
            || self.has_unasked_reads()
            || self.is_piece_wanted()
            || self.group.wanted_page(&self.config.replication).is_some()
            || self.must_catch_up()
            || !self.messages.is_empty()
            || !self.node_messages.is_empty();
        if has_more {
            AfterTurn::More
        } else {
            AfterTurn::Idle
        }
    }

    /// Tells the followers an urgent commit index, unless the next entry will.
    fn tell_commit(&mut self) {
        if self.is_commit_urgent && !self.has_gathered() {
            self.group.tell_commit();
            self.is_commit_urgent = self.group.has_untold_commit();
        }
    }

    fn send(&self, messages: Vec<Message>, out: &mut Output) {
        for mut message in messages {
            if let Some(Body::Heartbeat(heartbeat)) = &mut message.body {
                heartbeat.retention = Some(self.retention());
            }
            let known = self.descriptor.replica(message.to).map(|one| one.node);
            let node = known.or_else(|| self.unknown_senders.get(&message.to).copied());
            if let Some(node) = node {
                out.messages.push((node, message));
            }
        }
    }

    /// A message of this replica that does not come from the Raft group.
    fn message_to(&self, to: u64, body: Body) -> Message {
        Message {
            range: self.descriptor.id.0,
            to,
            from: self.id,
            term: self.group.state().term,
            body: Some(body),
        }
    }
}

impl<C: Coprocessor> Driven for Replica<C> {
    fn receive(&mut self, from: NodeId, message: Message) -> Result<(), Refusal> {
        if let Some(Body::Heartbeat(heartbeat)) = message.body
            && message.to == self.id
            && message.term >= self.group.state().term
        {
            self.holding
                .handle_retention(heartbeat.retention.unwrap_or_default());
            self.announce_copy(from, &message);
        }
        match message.body {
            // An invitation for a successor of this replica on the same node. It is repeated until
            // this one is deleted.
            Some(Body::Join(join)) => {
                self.learn_range(join.descriptor);
                return Ok(());
            }
            _ if message.to != self.id => return Err(Refusal::Misdirected),
            _ if self.is_installing || self.is_obsolete => return Ok(()), // Treated like a lost message.
            _ => {}
        }
        if let Some(Body::Excluded(excluded)) = message.body {
            self.handle_excluded(message.from, excluded);
            return Ok(());
        }
        if !self.knows(from, &message) {
            return Ok(());
        }
        if !matches!(message.body, Some(Body::Sleep(_) | Body::Asleep(_))) {
            self.sleep.end();
        }
        match message.body {
            Some(Body::Sleep(last)) => self.handle_sleep_request(&message, last),
            Some(Body::Asleep(last)) => self.handle_asleep(&message, last),
            Some(Body::SnapshotNeeded(position)) => self.handle_snapshot_notice(&message, position),
            Some(Body::Fetch(fetch)) => self.handle_fetch(message.from, fetch),
            Some(Body::Piece(piece)) => self.handle_piece(message.from, piece),
            Some(Body::Copying(_)) => self.holding.handle_copying(),
            _ => return self.group.step(message),
        }
        Ok(())
    }

    fn tick(&mut self) -> AfterTurn {
        self.copy.ticks += 1;
        self.holding.tick();
        if self.is_installing || self.is_obsolete {
            return AfterTurn::More;
        }
        let mut gives_up = false; // Set when waiting requests have to be refused.
        if !self.tick_sleep() {
            self.group.tick();
            if self.campaigns_at_once {
                self.campaign();
                gives_up = !self.campaigns_at_once;
            }
        }
        self.deferred.tick();
        self.is_commit_urgent = self.group.has_untold_commit();
        self.tell_commit();
        self.tick_unsynced();
        self.tick_members();
        self.tick_outgoing();
        self.tick_incoming();
        let has_steps_left = self.waits_for_tick() || self.group.held_bytes() > 0;
        if self.descriptor.is_joint || self.sleep.is_asleep() || gives_up || has_steps_left {
            AfterTurn::More
        } else {
            self.next_turn()
        }
    }

    fn turn(
        &mut self,
        number: u64,
        disk: &dyn Disk,
        out: &mut Output,
    ) -> Result<AfterTurn, Stopped> {
        let read = disk.read();
        self.snapshot_for_check(disk, out);
        if !self.is_leading() || self.is_obsolete {
            self.resign();
        }
        if self.is_obsolete {
            return self.delete(read, out);
        }
        out.messages.extend(self.copy_notice.take());
        if self.is_installing {
            return self.install(number, read, out);
        }
        self.send_pieces(disk, out)?;
        if self.stage(read, out)? {
            return Ok(AfterTurn::More);
        }
        self.lead(disk, out)?;
        self.serve_held_log(read, out).map_err(Stopped::HeldLog)?;
        self.propose();
        self.end_change();
        self.confirm_reads();
        let messages = std::mem::take(&mut self.messages);
        self.send(messages, out);
        out.messages.append(&mut self.node_messages);
        if let Some(ready) = self.group.ready() {
            self.perform(number, ready, read, out)?;
        }
        self.tell_commit();
        if self.must_catch_up() {
            self.catch_up(out);
        }
        self.permit_reads(out);
        Ok(self.sleep_or(self.next_turn(), out))
    }

    fn synced(&mut self, batch_number: u64) {
        while let Some(synced) = self
            .unsynced
            .pop_front_if(|one| one.batch_number <= batch_number)
        {
            self.group.persisted(synced.ready);
            self.durable_configuration = self.durable_configuration.max(synced.configuration);
            self.messages.extend(synced.messages);
        }
    }

    fn relies_on(&self) -> Vec<NodeId> {
        self.sleep_relies_on()
    }

    fn wake(&mut self, why: Wake) {
        self.wake_up(why);
    }

    fn store_rows(&mut self) -> u64 {
        self.deferred.await_rows();
        self.progress.applied
    }

    fn transfer(&mut self, to: u64) {
        self.group.transfer(to);
    }

    fn begin(&mut self, configuration: u64, target: &[(NodeId, Role)]) -> Result<(), ChangeError> {
        if self.is_installing || self.is_obsolete {
            Err(ChangeError::NotLeader)
        } else {
            self.begin_change(configuration, target)
        }
    }

    fn split(&mut self, boundary: u64, key: &[u8], child: RangeId) -> Result<(), SplitError> {
        if self.is_installing || self.is_obsolete {
            Err(SplitError::NotLeader)
        } else {
            self.propose_split(boundary, key, child)
        }
    }

    fn check(&mut self, check: Check) -> bool {
        self.propose_check(check)
    }

    fn campaign(&mut self) {
        // Other nodes may apply the split later. After one election timeout the usual rules for
        // elections hold.
        let patience = self.config.replication.election_ticks.get() as u64;
        self.campaigns_at_once =
            self.group.leader().is_none() && self.ticks < patience && !self.is_obsolete;
        if self.campaigns_at_once {
            self.group.campaign();
        }
    }

    fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    fn behind(&self) -> Vec<u64> {
        let ids = self.descriptor.replicas.iter().map(|one| one.id);
        ids.filter(|id| self.group.is_behind(*id)).collect()
    }

    fn lagging(&self) -> Vec<Lag> {
        // During an installation the replica answers no leader, so only its own node can tell why it lags.
        if self.is_installing && !self.is_obsolete {
            return vec![Lag {
                replica: self.id,
                index: self.applied.index,
                is_copying: true,
            }];
        }
        self.group.lagging()
    }

    fn held_bytes(&self) -> u64 {
        self.group.held_bytes()
    }

    fn handle_measured(&mut self, bytes: u64) {
        self.holding.range_bytes = Some(bytes);
    }

    fn is_copied(&self) -> bool {
        self.holding.is_copied()
    }

    fn copy_progress(&self) -> Option<CopyProgress> {
        self.is_copying().then_some(self.copy)
    }

    fn keyspaces(&self) -> &'static [Keyspace] {
        C::KEYSPACES
    }

    fn align_split(&self, key: &[u8]) -> Vec<u8> {
        C::align_split(key)
    }

    fn traffic(&self) -> &Traffic {
        &self.handle.traffic
    }

    fn busy_ranges_per_node(&self) -> u32 {
        C::BUSY_RANGES_PER_NODE
    }

    fn close(&mut self) {
        self.handle.close();
        self.proposed.clear();
        self.refuse_arrivals(crate::ExecuteError::Stopping);
        self.resign();
    }

    fn status(&self) -> Status {
        let State { term, commit, .. } = self.group.state();
        let silent_for = self.group.leader_silent_for();
        Status {
            replica: self.id,
            term,
            is_leading: self.is_leading() && !self.is_installing,
            leader: self.group.leader().filter(|_| silent_for.is_none()),
            commit,
            applied: self.applied.index,
            has_deferred_rows: self.deferred.has_rows(),
            last: self.group.last_index(),
            last_term: self.group.last().term,
            ticks_without_leader: match self.group.leader() {
                Some(_) => Some(silent_for.unwrap_or(0)),
                None => self.leader_known.map(|tick| self.ticks - tick),
            },
            boundary: self.descriptor.boundary,
            configuration: self.descriptor.configuration,
            is_joint: self.descriptor.is_joint,
            is_installing: self.is_installing || self.is_obsolete,
            is_asleep: self.sleep.is_asleep(),
            installed: self.installed,
            written: self.written,
        }
    }
}
