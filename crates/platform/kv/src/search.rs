//! The search for the leader of a range: which node to ask next, and when to pause.

use std::time::{Duration, Instant};

use bifrust_model::NodeId;

/// The first pause, and the longest one. Each pause is twice as long as the one before.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(10);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(160);

/// Nodes that are asked without a pause because another node named them as the leader.
const HINTS_MAX: u32 = 3;

/// A node that did not answer is left out for as long as its answer was awaited, up to this: the longest election
/// time-out. Others may still name it as the leader, and another request to it would wait as long again.
const AVOIDED_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Search {
    /// Index of the node to ask next while no leader is known.
    tries: usize,
    /// The node that is said to lead.
    leader: Option<NodeId>,
    hints: u32,
    /// Whether the node that is being asked was said to lead.
    is_hint: bool,
    pause: Duration,
    wants_pause: bool,
    /// Number of nodes in a row that were unreachable or did not have the range.
    unavailable: usize,
    /// Since when an answer is awaited.
    asked: Option<Instant>,
    /// The last node that did not answer, and from the next step on, until when it is avoided.
    silent: Option<(NodeId, Option<Instant>)>,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Ask this node.
    Ask(NodeId),
    /// Pause until then.
    Pause(Instant),
}

/// Why a node that was asked did not do what it was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// It does not lead the range. It names the leader if it knows one.
    NotLeader(Option<NodeId>),
    /// It leads the range, and may accept the request later.
    Later,
    /// It is unreachable, or does not have the range.
    Unavailable,
    /// It did not answer in time.
    Silent,
}

impl Search {
    /// Starts with the last known leader.
    pub(crate) fn new(leader: Option<NodeId>) -> Self {
        Self {
            tries: 0,
            leader,
            hints: 0,
            is_hint: false,
            pause: PAUSE_MIN,
            wants_pause: false,
            unavailable: 0,
            asked: None,
            silent: None,
        }
    }

    /// The next step. `nodes` are those that may have a replica; the first one is asked first.
    pub(crate) fn next(&mut self, now: Instant, nodes: &[NodeId]) -> Next {
        let avoided = self.avoided(now).filter(|_| nodes.len() > 1);
        self.wants_pause |= self.leader.take_if(|one| Some(*one) == avoided).is_some();
        // Most nodes have no replica of the range, so it pauses only after all of them were asked.
        if std::mem::take(&mut self.wants_pause) || self.unavailable >= nodes.len() {
            self.unavailable = 0;
            let until = now + self.pause;
            self.pause = (2 * self.pause).min(PAUSE_MAX);
            self.hints = 0;
            return Next::Pause(until);
        }
        self.asked = Some(now);
        let leader = self.leader.take();
        self.is_hint = leader.is_some();
        Next::Ask(leader.unwrap_or_else(|| {
            self.tries += 1 + usize::from(Some(nodes[self.tries % nodes.len()]) == avoided);
            nodes[(self.tries - 1) % nodes.len()]
        }))
    }

    /// An answer of the known leader is awaited, without a step of the search.
    pub(crate) fn handle_waiting(&mut self, now: Instant) {
        self.asked.get_or_insert(now);
    }

    fn avoided(&mut self, now: Instant) -> Option<NodeId> {
        let waited = self
            .asked
            .take()
            .map_or(Duration::ZERO, |asked| now - asked);
        let (node, until) = self.silent.as_mut()?;
        (now < *until.get_or_insert_with(|| now + waited.min(AVOIDED_MAX))).then_some(*node)
    }

    /// The node refused the request or did not answer.
    pub(crate) fn handle_refusal(&mut self, node: NodeId, why: Refused) {
        self.unavailable = if why == Refused::Unavailable {
            self.unavailable + 1
        } else {
            0
        };
        match why {
            Refused::NotLeader(leader) => {
                self.leader = leader.filter(|leader| *leader != node);
                self.hints += 1;
                self.wants_pause = self.leader.is_none() || self.hints > HINTS_MAX;
            }
            Refused::Later => {
                self.leader = Some(node);
                self.wants_pause = true;
            }
            // Another replica will soon be the leader.
            Refused::Unavailable => self.wants_pause = self.is_hint,
            Refused::Silent => {
                self.silent = Some((node, None));
                self.wants_pause = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Time until the leader is asked again, whose answer was missing after `waited`, while all others name it.
    fn left_out_for(waited: Duration) -> Duration {
        let (leader, begun) = (NODES[0], Instant::now());
        let mut search = Search::new(Some(leader));
        assert_eq!(search.next(begun, &NODES), Next::Ask(leader));
        search.handle_refusal(leader, Refused::Silent);
        let mut now = begun + waited;
        loop {
            match search.next(now, &NODES) {
                Next::Ask(node) if node == leader => return now - begun - waited,
                Next::Ask(node) => search.handle_refusal(node, Refused::NotLeader(Some(leader))),
                Next::Pause(until) => now = until,
            }
        }
    }

    #[test]
    fn a_silent_leader_is_left_out_for_an_election_but_not_after_a_broken_link() {
        let silent = left_out_for(Duration::from_secs(4));
        assert!((AVOIDED_MAX..=AVOIDED_MAX + PAUSE_MAX).contains(&silent));
        assert_eq!(left_out_for(Duration::from_millis(1)), PAUSE_MIN);
    }
}
