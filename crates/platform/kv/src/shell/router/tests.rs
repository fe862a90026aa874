// Three nodes in one process, with links between them over loopback.

mod pauses;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Bound;
use std::time::Duration;

use bifrust_cluster::{ClusterId, ClusterKey};
use bifrust_model::record::RecordError;
use bifrust_model::{Incarnation, NodeRef};
use bifrust_rpc::hello::{Identity, Versions};
use bifrust_rpc::{Body, Limits, Logged, Outgoing, Setup, Target};
use bifrust_storage::{Direction, FreeSpaceFloor, Keyspace, Read, StorageError, Store};
use parking_lot::Mutex;

use super::*;
use crate::{
    COMMAND_BYTES_MAX, ChangeError, Config, Core, Driver, OpenError, RangeId, Rows, RpcLinks,
    Server, keyspaces,
};

const RANGE: RangeId = RangeId(1);
const NOTES: Keyspace = Keyspace("notes");
const SERVICE: u16 = 100;
const TENANT: TenantNumber = TenantNumber(1);

/// How long a test waits for something that has to happen.
const PATIENCE: Duration = Duration::from_secs(60);

/// Bytes. As a command, the first one is the key of the row, and all of them are its value.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Note(Bytes);

impl Wire for Note {
    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        if bytes.is_empty() {
            Err(RecordError::Empty)
        } else {
            Ok(Self(bytes))
        }
    }
}

impl Note {
    fn new(key: u8, len: usize) -> Self {
        Self(vec![key; len].into())
    }
}

struct Notes;

impl Coprocessor for Notes {
    type Command = Note;
    type Reply = Note;
    type Effect = ();
    type Query = Note;
    type Answer = Note;
    const NAME: &'static str = "notes";
    const KEYSPACES: &'static [Keyspace] = &[NOTES];

    fn apply(&mut self, rows: &mut Rows<'_>, Note(note): Note, _: &mut Vec<()>) -> Note {
        rows.put(NOTES, note.slice(..1), note.clone());
        Note(note.slice(..1))
    }

    /// One byte asks for a row. Two ask for keys: the first byte is where they begin, the second
    /// one how many.
    fn query(read: &dyn Read, Note(key): Note) -> Result<Note, StorageError> {
        if let [from, count] = key[..] {
            let (from, count) = ([from], count.into());
            let start = Bound::Included(&from[..]);
            let rows = read.range(NOTES, start, Bound::Unbounded, Direction::Forward);
            let keys = rows.take(count).map(|row| row.map(|(key, _)| key[0]));
            return keys.collect::<Result<Bytes, _>>().map(Note);
        }
        let found = read.get(NOTES, &key)?;
        Ok(Note(found.unwrap_or_else(|| Bytes::from_static(b"none"))))
    }

    fn align_split(key: &[u8]) -> Vec<u8> {
        key.to_vec()
    }
}

/// The addresses of all nodes.
#[derive(Default)]
struct Known(Mutex<BTreeMap<NodeId, (NodeRef, SocketAddr)>>);

impl Peers for Known {
    fn find(&self, node: NodeId) -> Option<(NodeRef, SocketAddr)> {
        self.0.lock().get(&node).copied()
    }

    fn all(&self) -> Vec<NodeId> {
        self.0.lock().keys().copied().collect()
    }
}

struct Member {
    id: NodeId,
    store: Store,
    rpc: Rpc,
    links: RpcLinks,
    running: Option<(Driver, Server<Notes>)>,
    router: Router<Notes>,
}

impl Member {
    async fn new(id: u128, known: &Arc<Known>) -> Self {
        let store = Store::memory(&[keyspaces(), Notes::KEYSPACES].concat());
        Self::on(store, id, known).await
    }

    async fn on(store: Store, id: u128, known: &Arc<Known>) -> Self {
        let node = NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        };
        // A slow machine must not break the links.
        let mut config = bifrust_rpc::Config {
            hello_timeout: PATIENCE,
            ..Default::default()
        };
        config.bounds.silence_ms = 60_000;
        let rpc = Rpc::new(Setup {
            config,
            identity: Identity {
                node,
                cluster: ClusterId::new(42),
                versions: Versions::OWN,
                limits: Limits::default(),
                key: ClusterKey::new("the key of all these nodes").unwrap(),
            },
            meters: Arc::new(bifrust_plugin_api::NoMeters),
            observer: Arc::new(Logged),
            runtime: tokio::runtime::Handle::current(),
        });
        let rpc = rpc.unwrap();
        let address = rpc.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        known.0.lock().insert(node.id, (node, address));
        let founders = [1, 2, 3].map(NodeId);
        let rows = Core::first_rows(RANGE, Notes::NAME, &founders);
        store.write_unsynced(rows).unwrap();
        Self {
            id: node.id,
            store,
            links: RpcLinks::new(rpc.clone(), known.clone()),
            running: None,
            router: Router::new(SERVICE, rpc.clone(), known.clone(), 128 << 20),
            rpc,
        }
    }

    fn start(&mut self) {
        let mut config = Config::default();
        config.replication.log_entries_kept = 1;
        config.replication.log_bytes_held = 0;
        let server = Server::start(self.id, self.store.clone(), &config).unwrap();
        let core = Core::new(self.id, config, 7);
        let open =
            |core: &mut Core, driver: &Driver| server.serve(core, driver, || Notes, |_, _| {});
        let links = self.links.clone();
        let driver = Driver::start::<OpenError>(self.store.clone(), links, core, open).unwrap();
        self.links.deliver_to(&driver);
        self.rpc.register(SERVICE, 0, Arc::new(server.clone()));
        self.running = Some((driver, server));
    }

    fn stop(&mut self) {
        let (driver, server) = self.running.take().unwrap();
        driver.stop();
        server.stop();
    }

    /// Splits the range of `key` there, if this node leads it.
    fn split(&self, key: u8) {
        let (driver, _) = self.running.as_ref().unwrap();
        driver.call(move |core| {
            let mut ranges = core.survey().into_iter();
            if let Some(range) = ranges.find(|range| range.bounds.contains(&[key]))
                && range.bounds.start != [key][..]
            {
                let _ = core.split(range.id, range.status.boundary, &[key]); // Refused where it does not lead.
            }
        });
    }

    /// Takes the replica of `node` from the range that starts with `key`, if this node leads it.
    fn leave(&self, key: u8, node: NodeId) {
        let (driver, _) = self.running.as_ref().unwrap();
        driver.call(move |core| {
            let mut ranges = core.survey().into_iter();
            if let Some(range) = ranges.find(|range| range.bounds.start == [key][..]) {
                let mut replicas = core.replicas(range.id);
                replicas.retain(|replica| replica.node != node);
                let target: Vec<_> = replicas.iter().map(|one| (one.node, one.role)).collect();
                let changed = core.change(range.id, range.status.configuration, &target);
                if changed == Err(ChangeError::LeaderLeaves) {
                    core.transfer(range.id, replicas[0].id);
                }
            }
        });
    }

    /// Number of ranges on this node.
    async fn ranges(&self) -> usize {
        let (driver, _) = self.running.as_ref().unwrap();
        let (tell, told) = tokio::sync::oneshot::channel();
        driver.call(move |core| tell.send(core.ranges().count()).unwrap());
        told.await.unwrap()
    }

    async fn write(&self, note: Note) {
        let deadline = Instant::now() + PATIENCE;
        let key = note.0.slice(..1);
        let written = self.router.execute(TENANT, &key, note, deadline).await;
        // On a busy machine the sender repeats a command whose reply is overdue, and then gets none.
        if written != Err(ExecuteError::AppliedBefore) {
            assert_eq!(written, Ok(Note(key)));
        }
    }

    async fn read(&self, key: u8) -> Note {
        let deadline = Instant::now() + PATIENCE;
        let (key, query) = ([key], Note::new(key, 1));
        let answer = self.router.query(TENANT, &key, query, deadline);
        answer.await.unwrap()
    }
}

async fn members() -> [Member; 3] {
    let known = Arc::default();
    [
        Member::new(1, &known).await,
        Member::new(2, &known).await,
        Member::new(3, &known).await,
    ]
}

#[tokio::test]
async fn every_node_reaches_the_leader() {
    let mut members = members().await;
    members.iter_mut().for_each(Member::start);
    for at in 0..3 {
        let key = at as u8;
        members[at].write(Note::new(key, 10)).await;
        for member in &members {
            assert_eq!(member.read(key).await, Note::new(key, 10));
        }
        // Each node stops once, the leader's among them.
        members[at].stop();
        members[(at + 1) % 3].write(Note::new(key, 20)).await;
        assert_eq!(members[at].read(key).await, Note::new(key, 20));
        members[at].start();
    }
    members.iter_mut().for_each(Member::stop);
}

#[tokio::test]
async fn the_longest_commands_and_rows_reach_all_replicas() {
    let mut members = members().await;
    members[0].start();
    members[1].start();
    for key in 0..3 {
        members[0].write(Note::new(key, COMMAND_BYTES_MAX)).await;
    }
    let deadline = Instant::now() + PATIENCE;
    let longer = Note::new(9, COMMAND_BYTES_MAX + 1);
    let refused = members[0].router.execute(TENANT, &[9], longer, deadline);
    assert_eq!(refused.await, Err(ExecuteError::TooLarge));
    // The log no longer has these entries, so this node receives a snapshot.
    members[2].start();
    let has_all = || {
        let row = |key| members[2].store.read().get(NOTES, &[key]).unwrap();
        (0..3).all(|key| row(key).is_some_and(|row| row.len() == COMMAND_BYTES_MAX))
    };
    while !has_all() {
        let counts = members.each_ref().map(|member| member.links.counts());
        assert!(Instant::now() < deadline, "{counts:?}");
        tokio::time::sleep(Duration::from_millis(5)).await; // Between two looks.
    }
    members.iter_mut().for_each(Member::stop);
}

#[tokio::test]
async fn a_scan_returns_the_rows_of_all_ranges_in_order() {
    const ROWS: u8 = 20;
    let mut members = members().await;
    members.iter_mut().for_each(Member::start);
    for key in 0..ROWS {
        members[0].write(Note::new(key, 10)).await;
    }
    let deadline = Instant::now() + PATIENCE;
    for (splits, key) in [13, 5, 6].into_iter().enumerate() {
        // Only the leader of the key's range can split it.
        while members[0].ranges().await <= splits + 1 {
            assert!(Instant::now() < deadline);
            for member in &members {
                member.split(key);
            }
            tokio::time::sleep(Duration::from_millis(5)).await; // Between two looks.
        }
    }
    for (member, page) in members.iter().zip([1, 4, 255]) {
        let mut found = Vec::new();
        let keys = Bounds {
            start: Bytes::from_static(&[2]),
            end: Some(Bytes::from_static(&[18])),
        };
        let ask = |from: &Bytes| Note([from[0], page].to_vec().into());
        let take = |Note(keys): Note| {
            found.extend(keys.iter().copied().filter(|key| *key < 18));
            match keys.last() {
                Some(last) if keys.len() == usize::from(page) => {
                    Scanned::Page(vec![last + 1].into())
                }
                _ => Scanned::Range,
            }
        };
        let scanned = (member.router).scan(TENANT, keys, deadline, ask, take);
        scanned.await.unwrap();
        assert_eq!(found, (2..18).collect::<Vec<_>>());
    }
    let mut answers = 0;
    let ask = |_: &Bytes| Note(Bytes::from_static(&[0, 1]));
    let take = |_| {
        answers += 1;
        Scanned::Enough
    };
    let scanned = (members[1].router).scan(TENANT, Bounds::default(), deadline, ask, take);
    scanned.await.unwrap();
    assert_eq!(answers, 1);
    members.iter_mut().for_each(Member::stop);
}

/// A node without a replica of the key's range has one of the range before it.
#[tokio::test]
async fn nodes_that_lack_a_range_are_passed_over() {
    let mut members = members().await;
    members.iter_mut().for_each(Member::start);
    members[0].write(Note::new(5, 10)).await;
    let deadline = Instant::now() + PATIENCE;
    while members[0].ranges().await != 1 || members[1].ranges().await != 2 {
        assert!(Instant::now() < deadline);
        for member in &members {
            member.split(5);
            member.leave(5, NodeId(1));
        }
        tokio::time::sleep(Duration::from_millis(5)).await; // Between two looks.
    }
    // Now it no longer knows that it had the range.
    members[0].stop();
    members[0].start();
    assert_eq!(members[0].read(5).await, Note::new(5, 10));
    members.iter_mut().for_each(Member::stop);
}

#[tokio::test]
async fn without_a_quorum_no_write_is_acknowledged_and_no_read_answered() {
    let mut members = members().await;
    members[0].start();
    let soon = Instant::now() + Duration::from_millis(300);
    let note = Note::new(1, 1);
    let written = members[0].router.execute(TENANT, &[1], note.clone(), soon);
    assert!(written.await.is_err());
    let soon = Instant::now() + Duration::from_millis(300);
    let read = members[1].router.query(TENANT, &[1], note, soon).await;
    assert!(matches!(read, Err(QueryError::NoLeader)), "{read:?}");
    members[0].stop();
}

#[tokio::test]
async fn a_leader_with_a_nearly_full_disk_refuses_new_rows() {
    let folder = tempfile::tempdir().unwrap();
    let known = Arc::default();
    let start = async |id: u128| {
        let config = bifrust_storage::Config {
            free_space_floor: FreeSpaceFloor::Bytes(u64::MAX),
            ..bifrust_storage::Config::new(folder.path().join(id.to_string()))
        };
        let store = Store::open(config, &[keyspaces(), Notes::KEYSPACES].concat()).unwrap();
        let mut member = Member::on(store, id, &known).await;
        member.start();
        member
    };
    let write = async |member: &Member, within| {
        let give_up = Instant::now() + PATIENCE;
        loop {
            let (note, deadline) = (Note::new(1, 1), Instant::now() + within);
            let written = (member.router).execute(TENANT, &[1], note, deadline);
            let written = written.await;
            // A call that got no answer in time says nothing about the disk.
            if written != Err(ExecuteError::Unknown) || Instant::now() >= give_up {
                return written;
            }
        }
    };
    let first = start(1).await;
    // Without a leader its own disk does not matter: the next leader may have space.
    let refused = write(&first, Duration::from_millis(300)).await;
    assert_eq!(refused, Err(ExecuteError::NotLeader));
    let mut members = [first, start(2).await, start(3).await];
    for member in &members {
        assert_eq!(write(member, PATIENCE).await, Err(ExecuteError::Full));
    }
    for member in &mut members {
        member.stop();
        member.store.shutdown(); // The links still hold it, and its folder is deleted next.
    }
}

#[tokio::test]
async fn messages_that_cannot_be_decoded_are_counted() {
    let mut member = Member::new(1, &Arc::default()).await;
    member.start();
    let outgoing = Outgoing {
        target: Target {
            service: crate::REPLICAS_SERVICE,
            ..Target::default()
        },
        body: Body::payload(&b"no message"[..]),
        ..Outgoing::default()
    };
    member.rpc.here().one_way(outgoing).unwrap();
    assert_eq!(member.links.counts().malformed, 1);
    member.stop();
}
