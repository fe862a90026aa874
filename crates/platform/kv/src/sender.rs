//! Sends the commands of a node to the ranges of a service, wherever their leaders are.
//!
//! ```text
//! submit --> tenants take turns --> window of one range --> Effect::Send --> leader
//!   ^              |                      ^                                    |
//!   |              '- Effect::Find <------+--- handle_answer <-----------------'
//!   '------------------------------------ Effect::Answer
//! ```
//!
//! The commands of a tenant to one range are applied in the order in which they were submitted, each
//! at most once, also while leaders change, answers are lost and ranges are split. Up to
//! [`WINDOW_COMMANDS`] are under way to a range at the same time. [`stream`](crate::stream) says how.
//! A command with keys in several ranges is divided. Each tenant has a limited number of rows under way in
//! that window (`queue/admission.rs`).
//!
//! This is a deterministic core. Its driver sends frames over links that keep their order, and calls
//! [`Sender::handle_answer`] exactly once for each frame, with an empty [`Answer`] if none arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_fair_queue::{Room, Usage, Weights};
use bifrust_model::{NodeId, TenantNumber};
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use crate::stream::{Mark, Span, StreamId};
use crate::{Bounds, CommandSet, ExecuteError, RangeId};

mod chain;
mod division;
mod expiry;
mod finder;
mod window;

pub use chain::CommandChain;
pub use division::Divide;
use division::Division;
pub(crate) use division::divide_commands_of;
use expiry::Expiry;
use finder::Finder;
pub(crate) use window::PATIENCE_MAX;
use window::Window;

/// Commands of one sender that may be under way to a range.
pub const WINDOW_COMMANDS: usize = 1_024;

/// How long a command or a question may take. A leader that died is replaced within a few seconds.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// How much longer a [patient](Command::patient) command may take while its range answers.
const EXTENSION_MAX: Duration = Duration::from_secs(50);

/// Minimum time between two searches for commands whose deadline has passed.
const EXPIRY_PAUSE: Duration = Duration::from_millis(100);

/// Ranges whose streams are kept. If there are more, those without commands are forgotten.
const WINDOWS_MAX: usize = 65_536;

/// What a command costs besides its bytes.
const OVERHEAD_BYTES: usize = 128;

/// A command on its way to its range.
#[derive(Clone, Debug)]
pub struct Command {
    /// Names the command in [`Effect::Answer`].
    pub token: u64,
    /// Whose turn it takes.
    pub tenant: TenantNumber,
    /// The keys that it touches.
    pub keys: Span,
    /// The encoded command.
    pub bytes: Bytes,
    /// The rows that the command writes. They count in the window of its tenant.
    pub rows: usize,
    /// When its caller gives up. It is never sent afterwards.
    pub deadline: Instant,
    /// While the range answers other commands, the deadline moves on, at most to this time.
    pub last_deadline: Instant,
    /// Set if later commands must fail when this one is given up.
    pub chain: Option<CommandChain>,
    /// Set if the command is accepted or refused together with others.
    pub set: Option<CommandSet>,
    /// Set if the command may wait for others until this time, so that they share a commit round.
    pub beat: Option<Instant>,
}

impl Command {
    /// A command of one row without a chain. Its driver sets the token.
    pub fn new(tenant: TenantNumber, keys: Span, bytes: Bytes, deadline: Instant) -> Self {
        Self {
            token: 0,
            tenant,
            keys,
            bytes,
            rows: 1,
            deadline,
            last_deadline: deadline,
            chain: None,
            set: None,
            beat: None,
        }
    }

    /// Lets the command wait beyond its deadline while its range answers other commands.
    pub(crate) fn patient(mut self) -> Self {
        self.last_deadline = self.deadline + EXTENSION_MAX;
        self
    }

    fn is_chain_broken(&self) -> bool {
        self.chain.as_ref().is_some_and(CommandChain::is_broken)
    }

    fn break_chain(&self) {
        if let Some(chain) = &self.chain
            && !planted(Fault::ChainsUnbroken)
        {
            chain.break_off();
        }
    }

    fn size(&self) -> usize {
        self.bytes.len() + self.keys.first.len() + self.keys.last.len() + OVERHEAD_BYTES
    }
}

/// Commands that travel together, in order.
#[derive(Clone, Debug)]
pub struct Frame {
    /// Their range.
    pub range: RangeId,
    /// The commands, with their marks and keys.
    pub commands: Vec<(Mark, Span, Bytes)>,
    /// The round of the window in which it was sent.
    round: u64,
    /// Number of the last command that was known to be applied by then.
    applied: u64,
    sent_at: Instant,
    /// Whether the range had little else to do for this sender, so that the answer shows the time of a commit round.
    is_probe: bool,
}

/// A node's answer to a frame.
#[derive(Debug)]
pub struct Answer<R> {
    /// The outcome of each command. Missing ones are unknown.
    pub outcomes: Vec<Result<R, ExecuteError>>,
    /// The bounds of the range, as they were when a command was refused as `Elsewhere`.
    pub bounds: Option<Bounds>,
    /// The node that leads the range, if the asked one does not but knows.
    pub leader: Option<NodeId>,
}

impl<R> Answer<R> {
    /// Stands for an answer that did not arrive.
    pub fn lost() -> Self {
        Self {
            outcomes: Vec::new(),
            bounds: None,
            leader: None,
        }
    }
}

/// The range of a key, as a node knows it.
#[derive(Clone, Debug)]
pub struct Found {
    /// The range.
    pub range: RangeId,
    /// Its bounds.
    pub bounds: Bounds,
    /// The node that leads it, if known.
    pub leader: Option<NodeId>,
}

/// What the driver of a sender has to do.
#[derive(Debug)]
pub enum Effect<R> {
    /// Ask the node for the range of this key, and call [`Sender::handle_found`].
    Find(NodeId, Bytes),
    /// Send the frame to the node, wait this long for the answer, and call
    /// [`Sender::handle_answer`].
    Send(NodeId, Frame, Duration),
    /// Tell the caller of the command with this token its reply or the reason why there is none.
    ///
    /// [`ExecuteError::Elsewhere`] means that the keys of the command are in several ranges, and it is indivisible.
    Answer(u64, Result<R, ExecuteError>),
}

/// The commands of a node to the ranges of one service; `R` is the type of replies.
pub struct Sender<R> {
    seed: u64,
    /// Number of streams that were begun.
    begun: u64,
    windows: BTreeMap<RangeId, Window>,
    window_commands: usize,
    /// Ranges by first key. Their bounds do not overlap.
    starts: BTreeMap<Bytes, RangeId>,
    /// Commands for keys whose range is not known.
    finder: Finder,
    /// Ranges that may have something to send.
    due: BTreeSet<RangeId>,
    /// Ranges that pause or wait for a beat, and until when.
    pauses: BTreeSet<(Instant, RangeId)>,
    room: Room,
    weights: Weights,
    division: Division<R>,
    /// No deadline passes before.
    next_expiry: Option<Instant>,
    effects: Vec<Effect<R>>,
}

impl<R> Sender<R> {
    /// A sender without commands. The seed has to be random. All commands that wait or are under
    /// way have at most this number and size; a single tenant may fill half of that.
    pub fn new(seed: u64, commands_max: usize, bytes_max: usize) -> Self {
        let limit = Usage {
            items: commands_max,
            bytes: bytes_max,
        };
        Self {
            seed,
            begun: 0,
            windows: BTreeMap::new(),
            window_commands: WINDOW_COMMANDS,
            starts: BTreeMap::new(),
            finder: Finder::default(),
            due: BTreeSet::new(),
            pauses: BTreeSet::new(),
            room: Room::new(limit),
            weights: Weights::default(),
            division: Division::new(Arc::new(|_, _| None)),
            next_expiry: None,
            effects: Vec::new(),
        }
    }

    /// Divides commands with keys in several ranges like this. Otherwise they are refused.
    #[must_use]
    pub fn dividing(self, divide: Divide) -> Self {
        Self {
            division: Division::new(divide),
            ..self
        }
    }

    /// Combines the replies to the parts of a divided command like this. Otherwise the caller gets the last one. Call it
    /// after [`Self::dividing`].
    #[must_use]
    pub fn merging(mut self, merge: fn(R, R) -> R) -> Self {
        self.division.merge = merge;
        self
    }

    /// Lets tenants take turns by these weights. Otherwise all have the same.
    #[must_use]
    pub fn weighted(self, weights: Weights) -> Self {
        Self { weights, ..self }
    }

    /// Has at most this many commands under way to a range, instead of [`WINDOW_COMMANDS`]. Simulations
    /// fill a small window with few commands.
    #[must_use]
    #[cfg(feature = "testing")]
    pub fn with_window(self, window_commands: usize) -> Self {
        Self {
            window_commands,
            ..self
        }
    }

    /// Takes a command. Its answer is `Busy` if there is no room for it, and `NotLeader` if its chain is broken.
    pub fn submit(&mut self, command: Command) {
        if command.is_chain_broken() {
            let failed = Effect::Answer(command.token, Err(ExecuteError::NotLeader));
            return self.effects.push(failed);
        }
        let set = command.set.as_ref();
        if !CommandSet::take_room(set, &mut self.room, command.tenant, command.size()) {
            let refused = Effect::Answer(command.token, Err(ExecuteError::Busy));
            return self.effects.push(refused);
        }
        let deadline = command.deadline;
        self.next_expiry = Some(self.next_expiry.map_or(deadline, |next| next.min(deadline)));
        self.place(command);
    }

    /// Puts a command into the queue of its range, behind all earlier ones, or its parts into those of
    /// several ranges.
    ///
    /// Only the parts for unknown ranges wait for these. If the others waited too, a later command without keys in
    /// the unknown ranges would overtake them.
    fn place(&mut self, mut command: Command) {
        loop {
            let range = self.range_of(&command.keys.first);
            let end = match range.and_then(|range| self.windows.get(&range)) {
                Some(window) => window.bounds.end.clone(),
                None if planted(Fault::PartsTogether) => None,
                None => self.next_start(&command.keys.first),
            };
            let Some(end) = end.filter(|end| command.keys.last >= *end) else {
                return self.push(range, command);
            };
            let (before, behind) = self.division.divide(command, &end, &mut self.room);
            let Some(before) = before else {
                return match range {
                    Some(_) => self.refuse(&behind, ExecuteError::Elsewhere),
                    None => self.finder.push(behind),
                };
            };
            self.push(range, before);
            command = behind;
        }
    }

    /// Puts a command into the queue of this range, or into that for unknown ranges.
    fn push(&mut self, range: Option<RangeId>, command: Command) {
        let window = range.and_then(|range| Some((range, self.windows.get_mut(&range)?)));
        if let Some((range, window)) = window {
            window.push(command);
            self.due.insert(range);
        } else {
            self.finder.push(command);
        }
    }

    /// The first key of the next known range behind a key.
    fn next_start(&self, key: &[u8]) -> Option<Bytes> {
        let behind = (Bound::Excluded(key), Bound::Unbounded);
        let (start, _) = self.starts.range::<[u8], _>(behind).next()?;
        Some(start.clone())
    }

    /// A command has no place any more: tells its caller why.
    fn refuse(&mut self, command: &Command, why: ExecuteError) {
        self.room.give(command.tenant, one(command));
        self.answer(command.token, Err(why));
    }

    fn answer(&mut self, token: u64, outcome: Result<R, ExecuteError>) {
        if let Some(outcome) = self.division.end(token, outcome) {
            self.effects.push(Effect::Answer(token, outcome));
        }
    }

    fn range_of(&self, key: &[u8]) -> Option<RangeId> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (_, range) = self.starts.range::<[u8], _>(up_to).next_back()?;
        let window = self.windows.get(range)?;
        window.bounds.contains(key).then_some(*range)
    }

    /// Does what is due. `nodes` are those that may have replicas.
    pub fn turn(&mut self, now: Instant, nodes: &[NodeId]) -> Vec<Effect<R>> {
        self.expire(now);
        while let Some(&(until, range)) = self.pauses.first()
            && until <= now
        {
            self.pauses.pop_first();
            self.due.insert(range);
        }
        for range in std::mem::take(&mut self.due) {
            let Some(window) = self.windows.get_mut(&range) else {
                continue;
            };
            if let Some((node, frame)) = window.send(now, nodes) {
                let patience = window.patience;
                self.effects.push(Effect::Send(node, frame, patience));
            } else if let Some(until) = window.paused_until.or_else(|| window.beat(now)) {
                self.pauses.insert((until, range));
            }
        }
        if let Some((node, key)) = self.finder.ask(now, nodes) {
            self.effects.push(Effect::Find(node, key));
        }
        std::mem::take(&mut self.effects)
    }

    /// When the next turn is due, if nothing happens before.
    pub fn wakes_at(&self) -> Option<Instant> {
        let pause = self.pauses.first().map(|one| one.0);
        let wakes = [pause, self.finder.paused_until(), self.next_expiry];
        wakes.into_iter().flatten().min()
    }

    /// Handles a node's answer to a frame.
    pub fn handle_answer(&mut self, node: NodeId, frame: &Frame, answer: Answer<R>) {
        let Some(window) = self.windows.get_mut(&frame.range) else {
            return;
        };
        let mut outcomes = answer.outcomes.into_iter();
        for (mark, ..) in &frame.commands {
            let outcome = outcomes.next().unwrap_or(Err(ExecuteError::Unknown));
            if let Some((command, outcome)) = window.settle(*mark, frame, outcome) {
                self.room.give(command.tenant, one(&command));
                if let Some(outcome) = self.division.end(command.token, outcome) {
                    self.effects.push(Effect::Answer(command.token, outcome));
                }
            }
        }
        let refused = window.end_frame(node, frame, answer.leader);
        self.due.insert(frame.range);
        match (refused, answer.bounds) {
            (Some(ExecuteError::Elsewhere), Some(bounds)) => self.cut(frame.range, bounds),
            // The range has forgotten the stream, which was silent for long.
            (Some(ExecuteError::OutOfOrder), _) => self.begin_again(frame.range),
            _ => {}
        }
    }

    /// A range has lost keys by a split. The commands for these keys move on to the new range.
    fn cut(&mut self, range: RangeId, bounds: Bounds) {
        let Some(window) = self.windows.get_mut(&range) else {
            return;
        };
        if bounds.start != window.bounds.start || !window.bounds.covers(&bounds) {
            return; // Bounds only shrink, and ranges keep their first key.
        }
        let (division, room) = (&mut self.division, &mut self.room);
        let moved = window.cut(bounds, |command, end| division.divide(command, end, room));
        for command in moved {
            if self.windows[&range].bounds.contains(&command.keys.first) {
                self.refuse(&command, ExecuteError::Elsewhere); // It is indivisible.
            } else {
                self.place(command);
            }
        }
    }

    fn begin_again(&mut self, range: RangeId) {
        let stream = self.draw_stream();
        let Some(window) = self.windows.get_mut(&range) else {
            return;
        };
        for (command, why) in window.begin_again(stream) {
            self.refuse(&command, why);
        }
    }

    /// Handles a node's answer to [`Effect::Find`]; `None`: the node does not know the range, or did
    /// not answer.
    pub fn handle_found(&mut self, node: NodeId, key: &[u8], found: Option<Found>) {
        // A node that lags may name a range as it was before a split.
        let is_new = |found: &Found| found.bounds.contains(key) && !self.overlaps(found);
        let Some(found) = found.filter(is_new) else {
            return self.finder.handle_failure(node);
        };
        if self.windows.len() >= WINDOWS_MAX {
            self.windows.retain(|_, window| !window.is_empty());
            self.starts
                .retain(|_, range| self.windows.contains_key(range));
        }
        let stream = self.draw_stream();
        let commands = self.finder.handle_success();
        self.starts.insert(found.bounds.start.clone(), found.range);
        let window = Window::new(stream, &found, self.window_commands, self.weights.clone());
        self.windows.insert(found.range, window);
        self.due.insert(found.range);
        // All of them, because the others have to stay behind the parts that wait for other ranges.
        for command in commands {
            if command.keys.overlaps(&found.bounds) {
                self.place(command);
            } else {
                self.finder.push(command);
            }
        }
    }

    /// Whether a known range has some of the same keys.
    fn overlaps(&self, found: &Found) -> bool {
        let end = found
            .bounds
            .end
            .as_ref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let before = self
            .starts
            .range::<Bytes, _>((Bound::Unbounded, end))
            .next_back();
        let before = before.and_then(|(_, range)| self.windows.get(range));
        let overlaps = before.is_some_and(|one| one.bounds.overlaps(&found.bounds));
        overlaps || self.windows.contains_key(&found.range)
    }

    /// Gives up commands whose deadline has passed.
    fn expire(&mut self, now: Instant) {
        if self.next_expiry.is_none_or(|next| now < next) {
            return;
        }
        let mut next = None;
        let mut expired = self.finder.expire(Expiry::new(now, &mut next));
        for (range, window) in self.windows.iter_mut().filter(|(_, one)| !one.is_empty()) {
            // The window may have stopped at a command whose deadline had passed.
            self.due.insert(*range);
            expired.extend(window.expire(Expiry::new(now, &mut next)));
        }
        self.next_expiry = next.map(|next| next.max(now + EXPIRY_PAUSE));
        for (command, why) in expired {
            self.refuse(&command, why);
        }
    }

    fn draw_stream(&mut self) -> StreamId {
        self.begun += 1;
        // 0 stands for no stream.
        StreamId(crate::group::mix(self.seed ^ self.begun).max(1))
    }
}

fn one(command: &Command) -> Usage {
    Usage {
        items: 1,
        bytes: command.size(),
    }
}

#[cfg(test)]
mod tests;
