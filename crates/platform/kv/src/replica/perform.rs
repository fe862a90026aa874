//! Carries out what the Raft group wants: entries and state into the batch, messages to other
//! nodes.

use std::ops::Range;

use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::Read;

use super::{Output, Replica, Stopped};
use crate::core::Event;
use crate::group::{Body, Message, Ready, SendTime, State};
use crate::rows::log;
use crate::rows::meta::{self, Progress};
use crate::{Coprocessor, KV_META};

/// Messages that may wait for one sync. While a disk hangs, further ones are dropped, as in a bad network.
const HELD_MAX: usize = 1_024;

/// Ticks after which replies to heartbeats no longer wait for a sync.
const SLOW_SYNC_TICKS: u8 = 3;

/// Promises that wait for the sync of a turn.
pub(super) struct Unsynced {
    pub(super) batch_number: u64,
    /// Ticks until the sync counts as slow. `None` for that of a snapshot, before which nothing may be sent.
    pub(super) ticks_left: Option<u8>,
    /// Number of the last `Ready` that the sync covers.
    pub(super) ready: u64,
    /// Version of the replicas that the sync covers.
    pub(super) configuration: u64,
    pub(super) messages: Vec<Message>,
}

impl<C: Coprocessor> Replica<C> {
    /// Writes, sends and applies what the group wants.
    pub(super) fn perform(
        &mut self,
        batch_number: u64,
        mut ready: Ready,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<(), Stopped> {
        for entry in &ready.entries {
            log::put(&mut out.batch, self.descriptor.id, entry);
        }
        if let Some(last) = ready.entries.last()
            && !planted(Fault::ReplacedEntriesStay)
        {
            let replaced = last.index + 1..ready.last_before + 1;
            log::delete(&mut out.batch, self.descriptor.id, replaced);
        }
        // The remaining replicas must not forget the change in a crash: the removed ones may be
        // deleted by then.
        ready.needs_sync |= ready.committed.iter().any(|entry| entry.is_change);
        if ready.has_withheld {
            out.events.push(Event::Withheld(self.descriptor.id));
        }
        let messages = std::mem::take(&mut ready.messages);
        self.promise(batch_number, &ready, messages, out);
        for (number, index) in ready.reads {
            self.reads.confirm(number, index);
        }
        self.apply(ready.committed, read, out)?;
        if let Some(last) = self
            .unsynced
            .back_mut()
            .filter(|last| last.batch_number == batch_number)
        {
            last.configuration = self.descriptor.configuration;
        }
        // While rows are deferred, the stored commit index stands still. A replica that has a change of the replicas
        // must not forget that the one before it is committed, or it could be elected by voters that were replaced.
        if ready.entries.iter().any(|entry| entry.is_change) {
            self.catch_up(out);
        }
        self.note_progress(ready.state, out);
        Ok(())
    }

    /// Sends messages once a crash can no longer make them untrue.
    fn promise(
        &mut self,
        batch_number: u64,
        ready: &Ready,
        messages: Vec<Message>,
        out: &mut Output,
    ) {
        let held = match ready.send_time {
            SendTime::AtOnce => {
                self.send(messages, out);
                Vec::new()
            }
            SendTime::AfterSync => messages,
        };
        out.needs_sync |= ready.needs_sync;
        let is_early = if self.group.leads() {
            planted(Fault::CountedBeforeSync)
        } else {
            planted(Fault::AnswersBeforeSync)
        };
        if ready.needs_sync && !is_early {
            self.unsynced.push_back(Unsynced {
                batch_number,
                ticks_left: Some(SLOW_SYNC_TICKS),
                ready: ready.number,
                configuration: 0,
                messages: held,
            });
            return;
        }
        // This `Ready` needs no sync, but its messages may refer to earlier entries whose sync is
        // still running.
        match self.unsynced.back_mut() {
            Some(before) if !is_early => {
                before.ready = ready.number;
                if planted(Fault::AnswersOvertakeSync) {
                    self.send(held, out)
                } else {
                    let room = HELD_MAX.saturating_sub(before.messages.len());
                    before.messages.extend(held.into_iter().take(room));
                }
            }
            _ => {
                self.group.persisted(ready.number);
                self.send(held, out);
            }
        }
    }

    /// Lets replies to heartbeats overtake a slow sync, because they promise nothing but the term. Otherwise a leader
    /// whose followers have slow disks would step down, and the election would wait for the same disks.
    pub(super) fn tick_unsynced(&mut self) {
        let Some(left) = self
            .unsynced
            .front_mut()
            .and_then(|one| one.ticks_left.as_mut())
        else {
            return;
        };
        *left = left.saturating_sub(1);
        if *left == 0 && self.group.is_term_durable() {
            let is_reply = |one: &mut Message| matches!(one.body, Some(Body::HeartbeatReply(_)));
            let replies =
                (self.unsynced.iter_mut()).flat_map(|held| held.messages.extract_if(.., is_reply));
            // The last one also confirms earlier reads, and each would make the leader send entries again.
            self.messages.extend(replies.last());
        }
    }

    /// Cuts the log, and writes the progress row if it has changed.
    pub(super) fn note_progress(&mut self, state: State, out: &mut Output) {
        if self.deferred.has_rows() {
            return self.note_cut(0..0, state, out);
        }
        let cut = self.group.cut(self.log_limits(out));
        for segment in cut.held {
            segment.put(&mut out.batch, self.descriptor.id);
        }
        self.note_cut(cut.dropped, state, out);
    }

    /// Deletes the entries that were cut off the log, and writes the progress row if it has
    /// changed.
    pub(super) fn note_cut(&mut self, cut: Range<u64>, state: State, out: &mut Output) {
        log::delete(&mut out.batch, self.descriptor.id, cut);
        let before = self.group.before();
        let mut progress = Progress {
            applied: self.applied.index,
            term: state.term,
            log_first: before.index + 1,
            before_term: before.term,
            vote: state.vote,
            commit: state.commit,
            is_blank: self.progress.is_blank,
        };
        if self.deferred.has_rows() && !planted(Fault::DeferredRowsCounted) {
            (progress.applied, progress.commit) = (self.progress.applied, self.progress.commit);
        }
        if planted(Fault::VoteNotWritten) {
            progress.vote = 0;
        }
        if planted(Fault::TermNotWritten) {
            (progress.term, progress.vote) = (self.progress.term, self.progress.vote);
        }
        if planted(Fault::AppliedNotWritten) {
            progress.applied = self.progress.applied.max(before.index);
        }
        if progress != self.progress {
            self.progress = progress;
            let key = meta::progress_key(self.descriptor.id);
            out.batch.put(KV_META, key, progress.encode());
        }
    }
}
