//! The commands of a sender to one range: those under way, with their places in the
//! [stream](crate::stream), and those that wait.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bifrust_fair_queue::{Admission, Admitted, FairQueue, Weights};
use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use super::{Command, Expiry, Found, Frame, PATIENCE};
use crate::queue::{QUANTUM_BYTES, admission};
use crate::search::{Next, Refused, Search};
use crate::stream::{Mark, StreamId};
use crate::{Bounds, ExecuteError, RangeId};

/// Bytes of the commands under way; a longer command travels alone.
const WINDOW_BYTES: usize = 1 << 20;

/// While this number of frames is under way, the next one waits for an answer, or until it fills this
/// part of the window: a frame costs as much CPU time as many commands.
const FRAMES: usize = 4;

/// How long the first frame waits for its answer. Each one without an answer doubles it.
const PATIENCE_MIN: Duration = Duration::from_secs(2);
pub(crate) const PATIENCE_MAX: Duration = Duration::from_secs(8);

/// A frame with at most this many rows and bytes that travels alone measures the time of a commit round.
const PROBE_ROWS_MAX: usize = 8;
const PROBE_BYTES_MAX: usize = 8 << 10;

pub(super) struct Window {
    range: RangeId,
    pub(super) bounds: Bounds,
    stream: StreamId,
    /// Number of the last command that was given a place.
    last: u64,
    /// Number of the last command of the latest frame.
    sent: u64,
    /// Number of the last command that is known to be applied. All before it were applied or given
    /// up.
    applied: u64,
    /// Commands with a place, in order.
    slots: VecDeque<Slot>,
    slots_max: usize,
    bytes: usize,
    waiting: FairQueue<Command>,
    admission: Admission,
    /// Rises when commands have to be sent again.
    round: u64,
    /// Frames of this round that are not answered.
    frames: usize,
    leader: Option<NodeId>,
    search: Search,
    pub(super) paused_until: Option<Instant>,
    pub(super) patience: Duration,
    /// The first refusal in the answer that is being handled.
    refusal: Option<(Mark, ExecuteError)>,
    /// When the latest frame was sent of which the range has applied a command. The time of the answer would revive old
    /// commands after this node has stood still.
    answered_frame_at: Option<Instant>,
    /// When the probe was sent that has just been answered.
    probe_at: Option<Instant>,
    /// The time of the shortest recent commit rounds.
    commit_round: Option<Duration>,
}

struct Slot {
    number: u64,
    command: Command,
    /// The round in which it was last sent; `None`: it has to be sent.
    round: Option<u64>,
    /// Copies that a node may still apply.
    copies: u32,
    _admitted: Admitted,
}

impl Window {
    pub(super) fn new(stream: StreamId, found: &Found, slots_max: usize, weights: Weights) -> Self {
        Self {
            range: found.range,
            bounds: found.bounds.clone(),
            stream,
            last: 0,
            sent: 0,
            applied: 0,
            slots: VecDeque::new(),
            slots_max,
            bytes: 0,
            waiting: FairQueue::new(QUANTUM_BYTES, weights.clone()),
            admission: Admission::new(weights),
            round: 0,
            frames: 0,
            leader: found.leader,
            search: Search::new(None),
            paused_until: None,
            patience: PATIENCE_MIN,
            refusal: None,
            answered_frame_at: None,
            probe_at: None,
            commit_round: None,
        }
    }

    pub(super) fn push(&mut self, command: Command) {
        self.waiting.push(command.tenant, command.size(), command);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.waiting.is_empty()
    }

    /// The next frame and the node that gets it, if there is something to send and no pause.
    pub(super) fn send(&mut self, now: Instant, nodes: &[NodeId]) -> Option<(NodeId, Frame)> {
        if let Some(sent_at) = self.probe_at.take() {
            self.note_round(now.saturating_duration_since(sent_at));
        }
        self.fill();
        if !self.slots.is_empty() {
            self.search.handle_waiting(now);
        }
        if self.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        self.paused_until = None;
        // Commands are sent in order, so the last one tells whether all are under way.
        if self.slots.back()?.round == Some(self.round) {
            return None;
        }
        let unsent = self.last.saturating_sub(self.sent);
        let awaits_answer = self.frames >= FRAMES && unsent < (self.slots_max / FRAMES) as u64;
        if awaits_answer || self.beat(now).is_some() {
            return None; // The next answer or the beat leads to another turn.
        }
        // A command that was sent in an earlier round is answered soon. If it is refused too, it
        // has to be sent before those behind it.
        let is_in_order = |slot: &&mut Slot| match slot.round {
            Some(round) => round == self.round,
            None => slot.command.deadline > now,
        };
        let mut slots = self.slots.iter_mut().take_while(is_in_order).peekable();
        let mut after = self.applied;
        while let Some(slot) = slots.next_if(|slot| slot.round.is_some()) {
            after = after.max(slot.number);
        }
        slots.peek()?;
        let node = match self.leader {
            Some(node) => node,
            None => match self.search.next(now, nodes) {
                Next::Ask(node) => *self.leader.insert(node),
                Next::Pause(until) => {
                    self.paused_until = Some(until);
                    return None;
                }
            },
        };
        let mut commands = Vec::new();
        for slot in slots {
            let mark = Mark {
                stream: self.stream,
                number: slot.number,
                after,
            };
            after = after.max(slot.number);
            self.sent = slot.number;
            slot.round = Some(self.round);
            slot.copies += 1;
            let Command { keys, bytes, .. } = &slot.command;
            commands.push((mark, keys.clone(), bytes.clone()));
        }
        self.frames += 1;
        Some((
            node,
            Frame {
                range: self.range,
                commands,
                round: self.round,
                applied: self.applied,
                sent_at: now,
                is_probe: self.is_probe(),
            },
        ))
    }

    /// Whether so little is under way that the next answer shows the time of a commit round.
    fn is_probe(&self) -> bool {
        let rows = self.slots.iter().map(|slot| slot.command.rows);
        self.slots.len() <= PROBE_ROWS_MAX
            && self.bytes <= PROBE_BYTES_MAX
            && rows.sum::<usize>() <= PROBE_ROWS_MAX
    }

    /// The beat for which the unsent commands wait. They are all sent now if one of them has no beat, or if they fill a
    /// part of the window: they keep their order, and a beat must not limit the throughput.
    pub(super) fn beat(&self, now: Instant) -> Option<Instant> {
        let mut beat = self.slots.back()?.command.beat?;
        let is_unsent = |slot: &&Slot| slot.round != Some(self.round);
        let mut unsent = 0;
        for slot in self.slots.iter().rev().take_while(is_unsent) {
            beat = beat.min(slot.command.beat?);
            unsent += 1;
        }
        let has_room = unsent < self.slots_max / FRAMES && self.waiting.is_empty();
        (unsent > 0 && has_room && now < beat).then_some(beat)
    }

    /// Follows a shorter commit round at once, and longer ones slowly: most of those have waited for the work of other
    /// nodes, which a larger window would only add to.
    fn note_round(&mut self, round: Duration) {
        let known = self.commit_round.unwrap_or(round);
        self.commit_round = Some(round.min(known + known / 64));
    }

    /// Gives places to waiting commands.
    fn fill(&mut self) {
        let round = self.commit_round.unwrap_or_default();
        let window = admission::WindowSize::new(self.admission.weights(), round);
        while self.slots.len() < self.slots_max
            && let Some(next) = (self.waiting).peek_if(|it| self.admission.admits(*it, window.rows))
        {
            let size = next.size();
            if self.bytes + size > WINDOW_BYTES && !self.slots.is_empty() {
                break;
            }
            let Some(command) = self.waiting.pop() else {
                break;
            };
            let cost = window.cost(command.rows, command.bytes.len());
            self.bytes += size;
            self.last += 1;
            self.slots.push_back(Slot {
                number: self.last,
                _admitted: self.admission.begin(command.tenant, cost),
                command,
                round: None,
                copies: 0,
            });
        }
    }

    /// Handles the outcome of one command of a frame. Returns the command if that is final.
    pub(super) fn settle<R>(
        &mut self,
        mark: Mark,
        frame: &Frame,
        outcome: Result<R, ExecuteError>,
    ) -> Option<(Command, Result<R, ExecuteError>)> {
        if mark.stream != self.stream {
            return None;
        }
        let place = self
            .slots
            .binary_search_by_key(&mark.number, |slot| slot.number);
        let why = match outcome {
            Ok(_) | Err(ExecuteError::AppliedBefore) => {
                self.applied = self.applied.max(mark.number);
                self.answered_frame_at = self.answered_frame_at.max(Some(frame.sent_at));
                return Some((self.remove(place.ok()?)?, outcome));
            }
            Err(why) => why,
        };
        let place = place.ok()?;
        let slot = self.slots.get_mut(place)?;
        slot.copies = slot
            .copies
            .saturating_sub(u32::from(why.is_known_not_applied()));
        if slot.round != Some(frame.round) {
            return None; // It was sent again since.
        }
        slot.round = None;
        if matches!(why, ExecuteError::Full | ExecuteError::TooLarge) && slot.copies == 0 {
            return Some((self.remove(place)?, outcome));
        }
        self.refusal.get_or_insert((mark, why));
        None
    }

    fn remove(&mut self, place: usize) -> Option<Command> {
        let slot = self.slots.remove(place)?;
        self.bytes -= slot.command.size();
        Some(slot.command)
    }

    /// All outcomes of a frame are handled. Returns the first refusal if it says that the range has
    /// lost keys (`Elsewhere`) or has forgotten the stream (`OutOfOrder`).
    pub(super) fn end_frame(
        &mut self,
        node: NodeId,
        frame: &Frame,
        leader: Option<NodeId>,
    ) -> Option<ExecuteError> {
        let refusal = self.refusal.take();
        if frame.round != self.round {
            return None;
        }
        self.frames = self.frames.saturating_sub(1);
        let Some((mark, why)) = refusal else {
            self.search = Search::new(None);
            self.patience = PATIENCE_MIN;
            self.probe_at = frame.is_probe.then_some(frame.sent_at);
            return None;
        };
        self.round += 1;
        self.frames = 0;
        let refused = match why {
            ExecuteError::OutOfOrder => {
                // What was applied before the frame left cannot be missing.
                return (mark.after <= frame.applied).then_some(why);
            }
            ExecuteError::Unknown if leader.is_none() => {
                // A node that does not answer one frame will not answer the others either.
                self.slots.iter_mut().for_each(|slot| slot.round = None);
                self.patience = (2 * self.patience).min(PATIENCE_MAX);
                Refused::Silent
            }
            ExecuteError::NotLeader | ExecuteError::Unknown => Refused::NotLeader(leader),
            ExecuteError::Stopping => Refused::Unavailable,
            _ => Refused::Later,
        };
        self.leader = None;
        self.search.handle_refusal(node, refused);
        // The range decided when it had applied everything before this command, and nothing behind
        // it, only if no earlier command is in doubt.
        let is_next = self.slots.iter().find(|slot| slot.number > self.applied);
        let is_next = is_next.is_some_and(|slot| slot.number == mark.number);
        (why == ExecuteError::Elsewhere && is_next).then_some(why)
    }

    /// Takes the commands that are not within `bounds`, the new ones of the range. They were not
    /// applied: the range refused the first of them, and those behind it need that one.
    ///
    /// Commands with keys on both sides are divided by `divide`; their first parts keep their places.
    pub(super) fn cut(
        &mut self,
        bounds: Bounds,
        mut divide: impl FnMut(Command, &Bytes) -> (Option<Command>, Command),
    ) -> Vec<Command> {
        let mut taken = Vec::new();
        let mut take = |command: Command| {
            let is_divided = bounds.contains(&command.keys.first);
            let (kept, outside) = match bounds.end.as_ref().filter(|_| is_divided) {
                Some(end) => divide(command, end),
                None => (None, command),
            };
            taken.push(outside);
            kept
        };
        for mut slot in std::mem::take(&mut self.slots) {
            if slot.number > self.applied && !slot.command.keys.is_within(&bounds) {
                self.bytes -= slot.command.size();
                let Some(kept) = take(slot.command) else {
                    continue;
                };
                self.bytes += kept.size();
                slot.command = kept;
                slot.round = None;
            }
            self.slots.push_back(slot);
        }
        for command in self.waiting.extract(|_| true) {
            let kept = if command.keys.is_within(&bounds) {
                Some(command)
            } else {
                take(command)
            };
            if let Some(kept) = kept {
                self.push(kept);
            }
        }
        self.bounds = bounds;
        taken
    }

    /// Continues with another stream. Returns the commands that are given up: those that may have been applied in the
    /// old stream, and the rest of their chains.
    pub(super) fn begin_again(&mut self, stream: StreamId) -> Vec<(Command, ExecuteError)> {
        let mut lost = Vec::new();
        (self.stream, self.last, self.applied) = (stream, 0, 0);
        for slot in std::mem::take(&mut self.slots) {
            if slot.copies > 0 || slot.command.is_chain_broken() {
                self.bytes -= slot.command.size();
                slot.command.break_chain();
                lost.push((slot.command, ExecuteError::Unknown));
                continue;
            }
            self.last += 1;
            self.slots.push_back(Slot {
                number: self.last,
                round: None,
                ..slot
            });
        }
        let behind = self.waiting.extract(Command::is_chain_broken).into_iter();
        lost.extend(behind.map(|command| (command, ExecuteError::NotLeader)));
        lost
    }

    /// Removes the commands that are given up.
    pub(super) fn expire(&mut self, mut expiry: Expiry<'_>) -> Vec<(Command, ExecuteError)> {
        if let Some(sent_at) = self.answered_frame_at {
            let placed = self.slots.iter_mut().map(|slot| &mut slot.command);
            for command in placed.chain(self.waiting.iter_mut()) {
                let extended = command.last_deadline.min(sent_at + PATIENCE);
                command.deadline = command.deadline.max(extended);
            }
        }
        let (mut expired, now) = (Vec::new(), expiry.now);
        for slot in std::mem::take(&mut self.slots) {
            if !expiry.is_over(&slot.command, slot.number <= self.applied) {
                self.slots.push_back(slot);
                continue;
            }
            self.bytes -= slot.command.size();
            let why = if slot.number <= self.applied {
                ExecuteError::AppliedBefore
            } else if slot.copies > 0 && !planted(Fault::DoubtForgotten) {
                ExecuteError::Unknown
            } else {
                ExecuteError::NotLeader
            };
            expired.push((slot.command, why));
        }
        let waited = self
            .waiting
            .extract(|one| expiry.is_over(one, false))
            .into_iter();
        // A command that has waited behind its tenant's others must not make the range look as if it had no leader. The
        // caller of a chain has to start a new one, which a refusal would not tell it.
        let is_answering = self
            .answered_frame_at
            .is_some_and(|at| now < at + PATIENCE_MIN);
        expired.extend(waited.map(|command| match command.chain {
            None if is_answering => (command, ExecuteError::Busy),
            _ => (command, ExecuteError::NotLeader),
        }));
        expired
    }
}
