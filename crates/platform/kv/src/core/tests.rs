use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bifrust_model::TenantNumber;
use bifrust_storage::{Engine, Journaled, Read};
use bytes::Bytes;
use parking_lot::Mutex;

use super::*;
use crate::sender::Answer;
use crate::stream::{Mark, Span, StreamId};
use crate::testing::toy::{TOY, Text, Toy, all_keyspaces};
use crate::{Disk, ExecuteError, Handle, Hashing, RAFT_LOG};

mod check;
mod deferred;
mod held_log;
mod initial_scan;
mod recovery;
mod size;
mod sleep;
mod split;
mod waypoints;

const RANGE: RangeId = RangeId(3);

/// The handles of all replicas that a node opened.
type Handles = Arc<Mutex<BTreeMap<RangeId, Handle<Toy>>>>;

struct Rows(Journaled);

impl Disk for Rows {
    fn read(&self) -> &dyn Read {
        &self.0
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.0.snapshot()
    }
}

/// Nodes whose messages arrive at once and whose disks are synced on request.
struct Cluster {
    nodes: Vec<(Core, Rows, Handles)>,
    effects: Receiver<(u128, Vec<String>)>,
    events: Vec<Event>,
    /// A node that is cut off: messages from and to it are lost.
    away: Option<usize>,
    /// Whether no sync ends.
    disks_hang: bool,
    /// A node whose scans must end at waypoints.
    with_waypoints: Option<usize>,
    /// Nodes that do not run.
    dead: Vec<usize>,
    /// Nodes that have led the range at any time.
    led: BTreeSet<usize>,
    /// Snapshots of checks that wait to be hashed, by node.
    hashings: Vec<(usize, Hashing)>,
    /// The time of the last round of checks.
    now_ms: u64,
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        Self::with(nodes, nodes)
    }

    /// The range has its first replicas on the first nodes only.
    fn with(founders: usize, nodes: usize) -> Self {
        Self::found(founders, founders, nodes)
    }

    /// The range has replicas on the first `founders` nodes, but only the first `there` of them
    /// have its rows.
    fn found(there: usize, founders: usize, nodes: usize) -> Self {
        let nodes: Vec<_> = (1..=nodes as u128).map(NodeId).collect();
        let founders = &nodes[..founders];
        let (tell, effects) = channel();
        let open = |node: &NodeId| {
            let disk = Rows(Journaled::new(&all_keyspaces()));
            if founders[..there].contains(node) {
                disk.0
                    .write(Core::first_rows(RANGE, "toy", founders))
                    .unwrap();
            }
            let (core, handle) = open(*node, &disk, tell.clone());
            (core, disk, handle)
        };
        Self {
            nodes: nodes.iter().map(open).collect(),
            effects,
            events: Vec::new(),
            away: None,
            disks_hang: false,
            with_waypoints: None,
            dead: Vec::new(),
            led: BTreeSet::new(),
            hashings: Vec::new(),
            now_ms: 0,
        }
    }

    /// Gives turns to all nodes until none has work left.
    fn settle(&mut self) {
        while self.step() {}
    }

    /// Gives a turn to the first node that has work.
    fn step(&mut self) -> bool {
        let mut nodes = self.nodes.iter().enumerate();
        let found = nodes.find(|(at, node)| !self.dead.contains(at) && node.0.has_work());
        let Some((at, _)) = found else {
            return false;
        };
        let (core, disk, _) = &mut self.nodes[at];
        let mut work = if self.with_waypoints == Some(at) {
            core.turn(&waypoints::Waypoints(disk))
        } else {
            core.turn(disk)
        };
        self.events.append(&mut work.events);
        (self.hashings).extend(work.hashings.drain(..).map(|one| (at, one)));
        disk.0.write(std::mem::take(&mut work.batch)).unwrap();
        if work.needs_sync && !self.disks_hang {
            disk.0.sync().unwrap();
            core.handle_synced(work.number);
        }
        for (to, message) in std::mem::take(&mut work.messages) {
            let (from, to) = (NodeId(at as u128 + 1), to.0 as usize - 1);
            if ![Some(at), Some(to)].contains(&self.away) && !self.dead.contains(&to) {
                self.nodes[to].0.handle_message(from, message);
            }
        }
        work.finish();
        let status = self.nodes[at].0.status(RANGE);
        if status.is_some_and(|one| one.is_leading) {
            self.led.insert(at);
        }
        true
    }

    fn ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let nodes = self.nodes.iter_mut().enumerate();
            let living = nodes.filter(|(at, _)| !self.dead.contains(at));
            living.for_each(|(_, node)| node.0.handle_tick());
            self.settle();
        }
    }

    fn leader(&mut self) -> usize {
        self.leader_of(RANGE)
    }

    fn leader_of(&mut self, range: RangeId) -> usize {
        for _ in 0..100 {
            self.ticks(1);
            let leads = |at: &usize| {
                let status = self.nodes[*at].0.status(range);
                !self.dead.contains(at) && status.is_some_and(|one| one.is_leading)
            };
            if let Some(leader) = (0..self.nodes.len()).find(leads) {
                return leader;
            }
        }
        panic!("no replica leads");
    }

    fn execute(&mut self, node: usize, text: &str) -> Receiver<Result<usize, ExecuteError>> {
        self.execute_in(node, RANGE, text)
    }

    fn execute_in(
        &mut self,
        node: usize,
        range: RangeId,
        text: &str,
    ) -> Receiver<Result<usize, ExecuteError>> {
        let (tell, told) = channel();
        let (core, _, handles) = &mut self.nodes[node];
        let done = Box::new(move |outcome| tell.send(outcome).unwrap_or_default());
        let key = &text.as_bytes()[1..];
        handles.lock()[&range].execute(TenantNumber(1), key, Text(text.to_owned()), done);
        core.handle_arrivals(range);
        told
    }
}

fn open(node: NodeId, disk: &Rows, tell: Sender<(u128, Vec<String>)>) -> (Core, Handles) {
    open_with(Config::default(), node, disk, tell)
}

fn open_with(
    config: Config,
    node: NodeId,
    disk: &Rows,
    tell: Sender<(u128, Vec<String>)>,
) -> (Core, Handles) {
    let mut core = Core::new(node, config, 7); // Different nodes may have the same seed.
    core.handle_conditions(Conditions::default());
    let effects = move |_, effects| tell.send((node.0, effects)).unwrap_or_default();
    let handles = Handles::default();
    let opened = handles.clone();
    let opened = move |range, handle| {
        opened.lock().insert(range, handle);
    };
    core.serve(disk.read(), || Toy, effects, opened).unwrap();
    (core, handles)
}

#[test]
fn a_command_reaches_the_rows_of_all_replicas_and_its_effects_the_leader_alone() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let told = cluster.execute(leader, "+a");
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Ok(1));
    cluster.leader(); // Followers hear with the next heartbeat at the latest.
    for (_, disk, _) in &cluster.nodes {
        assert_eq!(disk.0.get(TOY, b"a").unwrap().unwrap(), "+a");
    }
    let node = leader as u128 + 1;
    let effects: Vec<_> = cluster.effects.try_iter().collect();
    let lead = vec!["lead over 0".to_owned()];
    assert_eq!(effects, [(node, lead), (node, vec!["+a".to_owned()])]);
}

#[test]
fn a_follower_is_behind_while_it_lacks_what_was_committed_seconds_ago() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let behind_after = |cluster: &mut Cluster, ticks| {
        cluster.ticks(ticks);
        cluster.nodes[leader].0.survey().remove(0).behind
    };
    let follower = (leader + 1) % 3;
    let id = cluster.nodes[follower].0.status(RANGE).unwrap().replica;
    cluster.away = Some(follower);
    cluster.execute(leader, "+a");
    assert!(behind_after(&mut cluster, 19).is_empty());
    assert_eq!(behind_after(&mut cluster, 12), [id]);
    cluster.away = None;
    assert!(behind_after(&mut cluster, 5).is_empty());
}

#[test]
fn a_new_leader_does_not_count_on_a_follower_that_was_behind() {
    let mut cluster = Cluster::new(3);
    let first = cluster.leader();
    let (slow, restarted) = ((first + 1) % 3, (first + 2) % 3);
    let id = cluster.nodes[slow].0.status(RANGE).unwrap().replica;
    cluster.away = Some(slow);
    cluster.execute(first, "+a");
    cluster.ticks(5);
    cluster.dead.push(restarted);
    cluster.ticks(40);
    assert!(!cluster.nodes[first].0.status(RANGE).unwrap().is_leading);
    cluster.dead.clear();
    let second = cluster.leader();
    assert_eq!(cluster.nodes[second].0.survey().remove(0).behind, [id]);
}

#[test]
fn replicas_promise_nothing_before_a_sync() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let told = cluster.execute(leader, "+a");
    let (core, disk, _) = &mut cluster.nodes[leader];
    let mut work = core.turn(disk);
    disk.0.write(std::mem::take(&mut work.batch)).unwrap();
    let appends = std::mem::take(&mut work.messages);
    assert_eq!(appends.len(), 2);
    for (to, message) in appends {
        let (core, disk, _) = &mut cluster.nodes[to.0 as usize - 1];
        core.handle_message(NodeId(1), message);
        while core.has_work() {
            let mut work = core.turn(disk);
            disk.0.write(std::mem::take(&mut work.batch)).unwrap();
            assert!(work.messages.is_empty(), "an answer before the sync");
        }
    }
    assert!(told.try_recv().is_err());
}

#[test]
fn a_leader_keeps_its_lead_and_acknowledges_nothing_while_all_disks_hang() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    cluster.disks_hang = true;
    let told = cluster.execute(leader, "+a");
    cluster.ticks(100);
    assert!(cluster.nodes[leader].0.status(RANGE).unwrap().is_leading);
    assert!(told.try_recv().is_err());
}

#[test]
fn followers_refuse_commands_and_reads() {
    let mut cluster = Cluster::new(3);
    let follower = (cluster.leader() + 1) % 3;
    let told = cluster.execute(follower, "+a");
    let (tell, read) = channel();
    let done = Box::new(move |outcome| tell.send(outcome).unwrap_or_default());
    cluster.nodes[follower].2.lock()[&RANGE].read(b"a", done);
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::NotLeader));
    assert_eq!(read.try_recv().unwrap(), Err(ExecuteError::NotLeader));
}

#[test]
fn a_panic_stops_one_replica_and_names_it() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.leader();
    let told = cluster.execute(leader, "?a");
    let (core, disk, _) = &mut cluster.nodes[leader];
    let events = std::iter::from_fn(|| {
        core.has_work().then(|| {
            let mut work = core.turn(disk);
            disk.0.write(std::mem::take(&mut work.batch)).unwrap();
            core.handle_synced(work.number);
            std::mem::take(&mut work.events)
        })
    });
    let events: Vec<_> = events.flatten().collect();
    let why = "the replica panicked: asked to".to_owned();
    assert_eq!(events, [Event::Stopped { range: RANGE, why }]);
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::Unknown));
    assert!(core.status(RANGE).is_none());
}

#[test]
fn an_invalid_row_stops_its_range_and_not_the_batch_of_all() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.leader();
    cluster.execute(leader, "+"); // Its key is empty.
    cluster.settle();
    let Some(Event::Stopped { range: RANGE, why }) = cluster.events.pop() else {
        panic!("nothing stopped");
    };
    assert!(why.contains("key is empty"), "{why}");
}

#[test]
fn a_replica_that_stopped_is_not_replaced_by_an_empty_one() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let told = cluster.execute(leader, "?a"); // Stops all three, one by one.
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::Unknown));
    let (core, disk, _) = &mut cluster.nodes[0];
    let progress = crate::rows::meta::progress(&disk.0, RANGE).unwrap();
    let descriptor = crate::rows::meta::descriptor(&disk.0, RANGE)
        .unwrap()
        .encode();
    let join = Message {
        range: RANGE.0,
        to: 1,
        from: 2,
        term: 1,
        body: Some(crate::group::Body::Join(crate::group::Join {
            service: "toy".to_owned(),
            descriptor,
        })),
    };
    core.handle_message(NodeId(2), join);
    cluster.settle();
    let disk = &cluster.nodes[0].1;
    assert!(progress.term > 1 && progress.applied > 1);
    assert_eq!(
        crate::rows::meta::progress(&disk.0, RANGE).unwrap(),
        progress
    );
}

#[test]
fn a_replica_that_starts_again_goes_on_with_its_log() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.leader();
    for number in 0..20 {
        cluster.execute(leader, &format!("+{number}"));
        cluster.settle();
    }
    let (_, disk, _) = cluster.nodes.remove(0);
    let entries = |disk: &Rows| {
        let all = std::ops::Bound::Unbounded;
        let forward = bifrust_storage::Direction::Forward;
        disk.0.range(RAFT_LOG, all, all, forward).count()
    };
    assert_eq!(entries(&disk), 21); // Including the one that began its term.
    disk.0.sync().unwrap();
    let disk = Rows(disk.0.crash(0).unwrap());
    let (core, _) = open(NodeId(1), &disk, channel().0);
    let status = core.status(RANGE).unwrap();
    // As the only replica, it begins its next term at once.
    assert_eq!((status.commit, status.last), (22, 23));
}

#[test]
fn a_second_range_of_a_service_begins_beside_the_first() {
    let mut disk = Rows(Journaled::new(&all_keyspaces()));
    let all = [RANGE, RangeId(4)];
    for range in all {
        disk.0
            .write(Core::first_rows(range, "toy", &[NodeId(1)]))
            .unwrap();
    }
    for _ in 0..2 {
        let (mut core, _) = open(NodeId(1), &disk, channel().0);
        assert_eq!(core.ranges().collect::<Vec<_>>(), all);
        disk.0.write(core.turn(&disk).batch).unwrap();
        disk.0.sync().unwrap();
        disk = Rows(disk.0.crash(0).unwrap());
        assert!(
            crate::rows::meta::created_ranges(&disk.0, "toy")
                .unwrap()
                .is_empty()
        );
    }
}

#[test]
fn a_replica_moves_to_another_node() {
    let mut cluster = Cluster::with(3, 4);
    let leader = cluster.leader();
    for number in 0..20 {
        cluster.execute(leader, &format!("+{number:02}"));
        cluster.settle();
    }
    let leaver = (leader + 1) % 3;
    let stayer = (leader + 2) % 3;
    let node = |at: usize| NodeId(at as u128 + 1);
    let mut change = |roles: &[(usize, Role)]| {
        let target: Vec<_> = roles.iter().map(|(at, role)| (node(*at), *role)).collect();
        let status = cluster.nodes[leader].0.status(RANGE).unwrap();
        let core = &mut cluster.nodes[leader].0;
        let early = core.change(RANGE, status.configuration - 1, &target);
        assert_eq!(early, Err(ChangeError::Stale));
        core.change(RANGE, status.configuration, &target).unwrap();
        cluster.ticks(200);
    };
    let (voter, learner) = (Role::Voter, Role::Learner);
    change(&[
        (leader, voter),
        (leaver, voter),
        (stayer, voter),
        (3, learner),
    ]);
    change(&[(leader, voter), (stayer, voter), (3, voter)]);
    let rows = |at: usize| {
        let all = std::ops::Bound::Unbounded;
        let forward = bifrust_storage::Direction::Forward;
        cluster.nodes[at].1.0.range(TOY, all, all, forward).count()
    };
    assert_eq!([leader, stayer, 3, leaver].map(rows), [20, 20, 20, 0]);
    assert!(cluster.events.contains(&Event::Deleted(RANGE)));
    assert!(cluster.nodes[leaver].0.status(RANGE).is_none());
    let replicas = cluster.nodes[3].0.replicas(RANGE);
    assert_eq!(
        replicas.last().map(|one| (one.id, one.role)),
        Some((4, voter))
    );
}

/// During a rolling upgrade, newer nodes send commands that older ones cannot decode.
#[test]
fn a_command_that_only_newer_nodes_know_is_left_to_them() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let (tell, told) = channel();
    let done = move |answer: Answer<usize>| tell.send(answer.outcomes).unwrap_or_default();
    let mark = Mark {
        stream: StreamId(5),
        number: 1,
        after: 0,
    };
    let newer = Bytes::from_static(b"\x02+key");
    let command = (mark, Span::of(Bytes::from_static(b"key")), newer);
    let (core, _, handles) = &mut cluster.nodes[leader];
    let handle = handles.lock()[&RANGE].clone();
    handle.execute_frame(vec![command], false, Box::new(done));
    core.handle_arrivals(RANGE);
    cluster.settle();
    // Its sender tries again until a node that knows the command leads the range.
    assert_eq!(told.recv().unwrap(), [Err(ExecuteError::Stopping)]);
}

bifrust_planted::with_faults! {
    #[test]
    fn refused_commands_of_newer_nodes_are_found() {
        use bifrust_planted::{is_found, ranges::Fault};
        let test = a_command_that_only_newer_nodes_know_is_left_to_them;
        assert!(is_found(Fault::NewerCommandsRefused, test));
    }
}
