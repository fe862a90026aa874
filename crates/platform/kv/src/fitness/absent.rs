//! Nodes that cannot be reached. Their connections count as lost after a time of grace: a node that only stood still, or
//! whose network failed, comes back with its clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bifrust_model::NodeRef;
use parking_lot::{Mutex, MutexGuard};

/// How long a node does not answer at least before the others call it down, in milliseconds.
const SUSPECTED_MS: u64 = 2_000;

/// How long a node with broken links may keep its clients after the others have excluded it, in milliseconds.
const STILL_SERVES_MS: u64 = 5_000;

/// This much time between two calls of [`Absent::has_ended`] shows that this node has stood still.
const STOOD_STILL: Duration = Duration::from_secs(2);

/// How long this node then gives up no other one, so that its probes can find those that have returned meanwhile.
const CATCHES_UP: Duration = Duration::from_secs(3);

/// Maximum number of nodes in [`State::unseen`]. Further ones count as lost.
const UNSEEN_MAX: usize = 1_024;

/// The deterministic core that decides when a node is given up. `A` is the address of a node.
pub struct Absent<A> {
    started: Instant,
    /// How long a node must be out of reach before its connections count as lost.
    grace: Duration,
    state: Mutex<State<A>>,
}

struct State<A> {
    present: BTreeMap<NodeRef, A>,
    /// Nodes that were present, their addresses, and since when they are away.
    away: BTreeMap<NodeRef, (A, Instant)>,
    /// Nodes that have sessions but were never seen, and since when this is known. They ended before this one started,
    /// or have just started themselves and cannot reach it yet.
    unseen: BTreeMap<NodeRef, Instant>,
    /// Time of the last call of [`Absent::has_ended`].
    checked: Option<Instant>,
    /// No time of grace for wills begins earlier, because this node was cut off or stood still itself.
    earliest: Option<Instant>,
}

impl<A> State<A> {
    /// Includes a standstill since the last call of [`Absent::has_ended`].
    fn earliest(&self, now: Instant, grace: Duration) -> Option<Instant> {
        let has_woken = (self.checked).is_some_and(|checked| now >= checked + STOOD_STILL);
        let after_standstill = (now + CATCHES_UP).checked_sub(grace).filter(|_| has_woken);
        self.earliest.max(after_standstill)
    }
}

impl<A: Copy> Absent<A> {
    /// For a node that starts at `now`.
    pub fn new(now: Instant, grace: Duration) -> Self {
        Self {
            started: now,
            grace,
            state: Mutex::new(State {
                present: BTreeMap::new(),
                away: BTreeMap::new(),
                unseen: BTreeMap::new(),
                checked: None,
                earliest: None,
            }),
        }
    }

    /// These other nodes can be reached now. Returns those that were away.
    pub fn handle_present(&self, now: Instant, nodes: &[(NodeRef, A)]) -> Vec<NodeRef> {
        let mut state = self.lock();
        let State {
            present,
            away,
            unseen,
            ..
        } = &mut *state;
        let before = std::mem::replace(present, nodes.iter().copied().collect());
        for (node, address) in before {
            if !present.contains_key(&node) {
                away.insert(node, (address, now));
            }
        }
        let back = away.extract_if(.., |node, _| present.contains_key(node));
        let back = back.map(|(node, _)| node).collect();
        // An earlier start of a node never comes back.
        let is_absent = |one: &NodeRef| present.keys().all(|node| node.id != one.id);
        away.retain(|one, _| is_absent(one));
        unseen.retain(|one, _| is_absent(one));
        back
    }

    /// The nodes that were reached, unless they are away for longer than the time of grace.
    pub fn known(&self, now: Instant) -> Vec<(NodeRef, A)> {
        let state = self.lock();
        let present = state
            .present
            .iter()
            .map(|(node, address)| (*node, *address));
        let is_over = |since: Instant| now.saturating_duration_since(since) >= self.grace;
        let away = state.away.iter().filter(|(_, (_, since))| !is_over(*since));
        let away = away.map(|(node, (address, _))| (*node, *address));
        present.chain(away).collect()
    }

    /// The nodes that do not answer, for how many milliseconds at least, unless their time of grace is over.
    fn away(&self, now: Instant) -> Vec<(NodeRef, u64)> {
        let state = self.lock();
        let away = state.away.iter().filter_map(|(node, (_, since))| {
            let passed = now.saturating_duration_since(*since);
            let passed_ms = u64::try_from(passed.as_millis()).ok()?;
            (passed < self.grace).then_some((*node, passed_ms + SUSPECTED_MS))
        });
        away.collect()
    }

    /// The nodes within their time of grace, and for how many milliseconds they have served no client. `down` has the
    /// nodes that are not merely excluded. `connected_ms` is from [`super::ServingJudge::connected_ms`].
    pub fn without_clients(
        &self,
        down: &Self,
        now: Instant,
        connected_ms: u64,
    ) -> Vec<(NodeRef, u64)> {
        // The others may have served clients while this node was cut off. At least 1 ms, so that wills without a delay are due.
        let longest_ms = connected_ms.max(1);
        let down: BTreeMap<_, _> = down.away(now).into_iter().collect();
        let mut away = self.away(now);
        for (node, ms) in &mut away {
            let closed_ms = ms.saturating_sub(SUSPECTED_MS + STILL_SERVES_MS);
            let down_ms = down.get(node).copied().unwrap_or_default();
            *ms = closed_ms.max(down_ms).min(longest_ms);
        }
        away
    }

    /// This node is cut off itself, so the silence of others says nothing about their clients.
    pub fn handle_cut_off(&self, now: Instant) {
        self.lock().earliest = Some(now);
    }

    /// Whether a node has ended, or has been out of reach for the time of grace.
    pub fn is_gone(&self, now: Instant, node: &NodeRef) -> bool {
        self.is_gone_since(now, node, None)
    }

    /// Whether the wills of a node's connections are due. Unlike in [`Self::is_gone`], the time of grace begins again
    /// when this node is no longer cut off: it may lead sessions whose clients the other nodes have served meanwhile.
    /// For the same reason, no time of grace is over just after a standstill.
    pub fn is_given_up(&self, now: Instant, node: &NodeRef) -> bool {
        let earliest = self.lock().earliest(now, self.grace);
        self.is_gone_since(now, node, earliest)
    }

    /// The time of grace begins no earlier than `earliest`.
    fn is_gone_since(&self, now: Instant, node: &NodeRef, earliest: Option<Instant>) -> bool {
        let mut state = self.lock();
        if state.present.contains_key(node) {
            return false;
        }
        if let Some(other) = state.present.keys().find(|other| other.id == node.id) {
            // The node has been started again, or this one has not heard of its latest start yet.
            return node.incarnation < other.incarnation;
        }
        let is_later =
            |other: &NodeRef| other.id == node.id && other.incarnation > node.incarnation;
        if state.away.keys().any(is_later) {
            return true;
        }
        let since = match state.away.get(node) {
            Some((_, since)) => *since,
            None => match state.unseen.get(node) {
                Some(since) => *since,
                None if state.unseen.len() < UNSEEN_MAX => {
                    state.unseen.insert(*node, now);
                    now
                }
                None => return true,
            },
        };
        let since = earliest.map_or(since, |earliest| since.max(earliest));
        now.saturating_duration_since(since) >= self.grace
    }

    /// Whether the time of grace of some node has ended since the last call. Call this at least once a second.
    pub fn has_ended(&self, now: Instant) -> bool {
        let mut state = self.lock();
        state.earliest = state.earliest(now, self.grace);
        let checked = state.checked.replace(now).unwrap_or(self.started);
        let away = state.away.values().map(|(_, since)| since);
        // From the start on, sessions may belong to nodes that are never seen.
        let begun = away.chain(state.unseen.values()).chain([&self.started]);
        let mut begun = begun.chain(&state.earliest);
        begun.any(|since| checked < *since + self.grace && *since + self.grace <= now)
    }

    fn lock(&self) -> MutexGuard<'_, State<A>> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId};

    use super::*;

    const GRACE: Duration = Duration::from_secs(15);

    fn node(id: u128, incarnation: u64) -> NodeRef {
        NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(incarnation),
        }
    }

    #[test]
    fn the_delay_of_a_will_on_an_excluded_node_counts_from_when_it_closes_its_clients() {
        let node = node(1, 1);
        let start = Instant::now();
        let [absent, down] = [(); 2].map(|()| Absent::new(start, GRACE));
        for one in [&absent, &down] {
            one.handle_present(start, &[(node, ())]);
        }
        absent.handle_present(start, &[]);
        let at = |seconds| start + Duration::from_secs(seconds);
        let after = |seconds| absent.without_clients(&down, at(seconds), u64::MAX);
        assert_eq!([after(4), after(8)], [[(node, 0)], [(node, 3_000)]]);
        down.handle_present(start, &[]);
        assert_eq!(after(8), [(node, 10_000)]);
        assert_eq!(absent.without_clients(&down, at(8), 0), [(node, 1)]);
    }

    #[test]
    fn a_node_is_gone_after_the_time_of_grace_or_when_it_was_started_again() {
        let start = Instant::now();
        let absent = Absent::new(start, GRACE);
        let at = |seconds| start + Duration::from_secs(seconds);
        let address = "address";
        let present = |seconds, nodes: &[NodeRef]| {
            let nodes: Vec<_> = nodes.iter().map(|node| (*node, address)).collect();
            absent.handle_present(at(seconds), &nodes)
        };
        let (first, second) = (node(1, 1), node(2, 1));
        assert!(present(0, &[first, second]).is_empty());
        assert!(absent.has_ended(at(15)));
        present(100, &[first]);
        assert!(!absent.is_gone(at(114), &second) && !absent.has_ended(at(114)));
        assert_eq!(absent.known(at(114)).len(), 2);
        assert_eq!(absent.away(at(114)), [(second, 14_000 + SUSPECTED_MS)]);
        assert!(absent.is_gone(at(115), &second) && absent.has_ended(at(115)));
        assert_eq!(absent.known(at(115)), [(first, address)]);
        assert!(absent.away(at(115)).is_empty());
        assert!(!absent.has_ended(at(116)));
        assert_eq!(present(120, &[first, second]), [second]);
        assert!(!absent.is_gone(at(120), &second));
        let restarted = node(2, 2);
        assert!(!absent.is_gone(at(129), &restarted));
        assert!(present(130, &[first, restarted]).is_empty());
        assert!(absent.is_gone(at(130), &second) && !absent.is_gone(at(130), &restarted));
    }

    #[test]
    fn a_node_that_is_cut_off_gives_up_only_nodes_that_were_started_again() {
        let start = Instant::now();
        let absent = Absent::new(start, GRACE);
        let at = |seconds| start + Duration::from_secs(seconds);
        let address = "address";
        let (silent, restarted) = (node(1, 1), node(2, 1));
        absent.handle_present(at(0), &[(silent, address), (restarted, address)]);
        absent.handle_present(at(100), &[]);
        absent.handle_cut_off(at(130));
        absent.handle_present(at(130), &[(node(2, 2), address)]);
        assert!(absent.is_gone(at(130), &silent) && absent.is_given_up(at(130), &restarted));
        absent.has_ended(at(130));
        for now in (131..145).map(at) {
            assert!(!absent.is_given_up(now, &silent) && !absent.has_ended(now));
        }
        assert!(absent.is_given_up(at(145), &silent) && absent.has_ended(at(145)));
    }

    #[test]
    fn a_node_that_stood_still_gives_up_no_node_before_it_can_know_of_its_return() {
        let start = Instant::now();
        let absent = Absent::new(start, GRACE);
        let at = |seconds| start + Duration::from_secs(seconds);
        let silent = node(1, 1);
        absent.handle_present(at(0), &[(silent, ())]);
        absent.handle_present(at(100), &[]);
        absent.has_ended(at(114));
        for now in (120..123).map(at) {
            assert!(!absent.is_given_up(now, &silent));
            absent.has_ended(now);
        }
        assert!(absent.is_given_up(at(123), &silent) && absent.has_ended(at(123)));
    }

    #[test]
    fn a_node_that_was_never_seen_is_gone_soon() {
        let start = Instant::now();
        let absent = Absent::<()>::new(start, GRACE);
        assert!(!absent.is_gone(start, &node(9, 1)) && !absent.has_ended(start));
        assert!(absent.is_gone(start + GRACE, &node(9, 1)) && absent.has_ended(start + GRACE));
    }

    #[test]
    fn a_node_that_was_started_again_out_of_reach_is_not_gone_at_once() {
        let start = Instant::now();
        let absent = Absent::new(start, GRACE);
        let at = |seconds| start + Duration::from_secs(seconds);
        let address = "address";
        absent.handle_present(at(0), &[(node(2, 1), address)]);
        absent.handle_present(at(100), &[]);
        let (before, restarted) = (node(2, 1), node(2, 2));
        assert!(!absent.is_gone(at(130), &restarted) && absent.is_gone(at(130), &before));
        assert!(absent.has_ended(at(130)), "that of the earlier start");
        assert!(!absent.is_gone(at(144), &restarted) && !absent.has_ended(at(144)));
        assert!(absent.has_ended(at(145)) && absent.is_gone(at(145), &restarted));
    }
}
