//! Commands for keys whose range the sender does not know yet. It asks one node at a time.

use std::collections::VecDeque;
use std::time::Instant;

use bifrust_model::NodeId;
use bytes::Bytes;

use super::{Command, Expiry};
use crate::ExecuteError;
use crate::search::{Next, Refused, Search};

pub(super) struct Finder {
    /// In the order in which they were submitted.
    commands: VecDeque<Command>,
    search: Search,
    /// Whether a node is being asked.
    is_asking: bool,
    paused_until: Option<Instant>,
    /// Counts the pauses. Each time it asks for another command, so that one range without a node
    /// does not hold up the others.
    pauses: usize,
}

impl Default for Finder {
    fn default() -> Self {
        Self {
            commands: VecDeque::new(),
            search: Search::new(None),
            is_asking: false,
            paused_until: None,
            pauses: 0,
        }
    }
}

impl Finder {
    pub(super) fn push(&mut self, command: Command) {
        self.commands.push_back(command);
    }

    /// The node to ask, and the key whose range it should name.
    pub(super) fn ask(&mut self, now: Instant, nodes: &[NodeId]) -> Option<(NodeId, Bytes)> {
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        if self.commands.is_empty() || self.is_asking || is_paused {
            return None;
        }
        match self.search.next(now, nodes) {
            Next::Ask(node) => {
                let command = &self.commands[self.pauses % self.commands.len()];
                self.is_asking = true;
                self.paused_until = None;
                Some((node, command.keys.first.clone()))
            }
            Next::Pause(until) => {
                self.paused_until = Some(until);
                self.pauses += 1;
                None
            }
        }
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.paused_until.filter(|_| !self.commands.is_empty())
    }

    /// The node does not know the range.
    pub(super) fn handle_failure(&mut self, node: NodeId) {
        self.is_asking = false;
        self.search.handle_refusal(node, Refused::Unavailable);
    }

    /// A range was found: returns all commands, in order.
    pub(super) fn handle_success(&mut self) -> VecDeque<Command> {
        self.is_asking = false;
        self.search = Search::new(None);
        std::mem::take(&mut self.commands)
    }

    /// Removes the commands that are given up; no node has received them.
    pub(super) fn expire(&mut self, mut expiry: Expiry<'_>) -> Vec<(Command, ExecuteError)> {
        let all = std::mem::take(&mut self.commands).into_iter();
        let (expired, rest): (VecDeque<_>, _) = all.partition(|one| expiry.is_over(one, false));
        self.commands = rest;
        let expired = expired.into_iter();
        expired
            .map(|command| (command, ExecuteError::NotLeader))
            .collect()
    }
}
