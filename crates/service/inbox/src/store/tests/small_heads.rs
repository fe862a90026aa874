//! What a message for absent sessions reads, and that no result depends on how these sessions are cached.

use std::sync::LazyLock;

use bifrust_kv::testing::Reads;
use proptest::prelude::*;

use super::*;
use crate::SessionLimits;
use crate::store::heads::MemoryShare;

const TIMED: Bounds = Bounds {
    messages: 1_000,
    bytes: 1 << 20,
    drops_held: true,
    now_ms: Some(1_000),
    long_from: Some(4_096),
    ..BOUNDS
};

/// The memory for sessions of a node with the default limit, for each of two million sessions.
const BYTES_PER_SESSION: usize = (1 << 30) / 12 / 2_000_000;

fn device(number: usize) -> SessionKey {
    let name = format!("{number:08x}-0000-4000-8000-000000000000");
    SessionKey {
        client: ClientId::new(&name).unwrap(),
        ..session()
    }
}

fn connect(number: usize, ms: u64, clean_start: bool) -> Command {
    Command::Attach(Box::new(Attach {
        session: device(number),
        clean_start,
        ..attach_at(ms)
    }))
}

fn leave(number: usize, ms: u64, epoch: u64) -> Command {
    Command::Detach(Box::new(Detach {
        session: device(number),
        ..detach_at(ms, epoch)
    }))
}

/// A message for devices whose sessions began at 1 ms.
fn broadcast(devices: impl Iterator<Item = usize>, text: &str, qos: Qos) -> Insert {
    let targets = devices.map(|number| Target {
        client: device(number).client,
        incarnation: at(1).0,
        header: header(qos),
    });
    Insert {
        targets: targets.collect(),
        bounds: TIMED,
        ..insert(0, text, qos)
    }
}

/// Creates the sessions of these devices, and leaves the first `connected` ones connected.
fn fleet(store: Store, devices: usize, connected: usize) -> Bed<Store> {
    let mut bed = Bed::new(store);
    for number in 0..devices {
        let epoch = attached(bed.apply(connect(number, 1, false))).epoch;
        if number >= connected {
            bed.apply(leave(number, 2, epoch));
        }
    }
    bed
}

/// Sends a message to these devices in commands of the usual size. Returns the reads.
fn send(bed: &mut Bed<Store>, devices: std::ops::Range<usize>) -> Reads {
    bed.take_reads();
    for first in devices.clone().step_by(512) {
        let page = first..devices.end.min(first + 512);
        bed.apply(Command::Insert(broadcast(page, "m", Qos::AtLeastOnce)));
    }
    bed.take_reads()
}

/// A store on a node whose other ranges take most of the memory for sessions, as long as the share is kept.
fn short_of_memory() -> (Store, MemoryShare) {
    let memory = HeadMemory::new(100 << 20);
    let mut others = MemoryShare::of(memory.clone());
    others.report(80 << 20);
    (Store::within(memory), others)
}

#[test]
fn a_broadcast_reads_nothing_if_only_small_heads_fit_and_evicts_no_connected_session() {
    const DEVICES: usize = 20_000;
    const CONNECTED: usize = 100;
    // The heads that were used since the last check of the bound are not evicted.
    let memory = HeadMemory::new(DEVICES * BYTES_PER_SESSION + 1_100 * size_of::<head::Head>());
    let mut bed = fleet(Store::within(memory), DEVICES, CONNECTED);
    for _ in 0..2 {
        assert_eq!(send(&mut bed, CONNECTED..DEVICES), Reads::default());
    }
    assert_eq!(send(&mut bed, 0..CONNECTED), Reads::default());
    let (heads, bytes) = bed.coprocessor().heads.small_heads();
    assert!(heads > DEVICES * 9 / 10, "{heads}");
    assert!(bytes < heads * 33, "{bytes} bytes for {heads}");
    assert_eq!(bed.rows(BODY).len(), 2 * DEVICES - CONNECTED);
}

#[test]
fn a_broadcast_for_which_not_even_small_heads_fit_stays_within_the_memory() {
    const DEVICES: usize = 16_000;
    let limit = 800 * size_of::<head::Head>();
    let mut bed = fleet(Store::default(), DEVICES, 100);
    bed.reopen_with(Store::within(HeadMemory::new(limit)));
    send(&mut bed, 0..DEVICES);
    let heads = &bed.coprocessor().heads;
    assert!(heads.bytes().1 + heads.small_heads().1 <= limit + 512 * 33);
    assert!(heads.small_heads().0 < DEVICES * 3 / 4);
    assert_eq!(send(&mut bed, 0..100), Reads::default());
}

#[test]
fn after_a_start_a_session_takes_one_search_and_then_none_also_behind_100_messages() {
    const DEVICES: usize = 200;
    let mut bed = fleet(Store::default(), DEVICES, 0);
    for _ in 0..100 {
        send(&mut bed, 0..DEVICES);
    }
    let (store, _others) = short_of_memory();
    bed.reopen_with(store);
    let searches = send(&mut bed, 0..DEVICES).searches;
    assert!(searches <= DEVICES + 2, "{searches}");
    assert_eq!(bed.coprocessor().heads.small_heads().0, DEVICES);
    assert_eq!(send(&mut bed, 0..DEVICES), Reads::default());
    assert_eq!(send(&mut bed, 7..8), Reads::default());
    assert_eq!(bed.rows(BODY).len(), 102 * DEVICES + 1);
}

#[test]
fn sessions_that_are_far_apart_are_found_without_scanning_all_between_them() {
    let mut bed = fleet(Store::default(), 2_000, 0);
    bed.reopen();
    bed.take_reads();
    let sparse = broadcast((0..2_000).step_by(100), "m", Qos::AtLeastOnce);
    bed.apply(Command::Insert(sparse));
    let reads = bed.take_reads();
    assert!(
        reads.searches <= 3 * 20 && reads.scanned < 30 * 20,
        "{reads:?}"
    );
    assert_eq!(bed.rows(BODY).len(), 20);
}

const DEVICES: usize = 17;

#[derive(Clone, Debug)]
enum Step {
    Send(Sending),
    /// The device connects, sends PUBREC for its first entry, finishes some of the next ones, and may leave.
    Visit {
        device: usize,
        done: u64,
        stays: bool,
    },
    CleanStart(usize),
    Purge(usize),
    Limit(usize),
    Reconcile(usize),
    Wait(u64),
}

#[derive(Clone, Debug)]
struct Sending {
    times: usize,
    level: u8,
    len: usize,
    expiry_seconds: Option<u32>,
    /// The generation of the first message's key.
    generation: Option<u64>,
    is_stored_once: bool,
    bounds: Bounds,
}

fn any_sending() -> impl Strategy<Value = Sending> {
    let one_of = |values: &[u32]| proptest::sample::select(values.to_vec());
    let limits = (
        one_of(&[2, 4, 999, 999, 999]),
        one_of(&[900, 1 << 20, 1 << 20]),
    );
    let long_from = proptest::option::weighted(0.95, one_of(&[6, 4_096, 4_096, 4_096]));
    let room = proptest::option::of(one_of(&[100, 2_000, u32::MAX]));
    let bounds = (limits, long_from, any::<[bool; 2]>(), room).prop_map(
        |((messages, bytes), long_from, [queues_qos0, drops_oldest_qos0], room)| Bounds {
            messages,
            bytes: bytes.into(),
            queues_qos0,
            drops_oldest_qos0,
            drops_held: long_from.is_some(),
            now_ms: None,
            long_from,
            room: room.map(|bytes| Room::AMPLE.below(bytes.into()).into()),
        },
    );
    let sizes = (one_of(&[1, 1, 1, 2, 3, 62]), one_of(&[1, 1, 300, 1_500]));
    let expiry = proptest::option::weighted(0.4, one_of(&[1, 5, 60]));
    let generation = proptest::option::weighted(0.3, 1u64..4);
    (sizes, 0u8..3, expiry, generation, any::<bool>(), bounds).prop_map(
        |((times, len), level, expiry_seconds, generation, is_stored_once, bounds)| Sending {
            times: times as usize,
            level,
            len: len as usize,
            expiry_seconds,
            generation,
            is_stored_once,
            bounds,
        },
    )
}

fn any_step() -> impl Strategy<Value = Step> {
    let device = || 0..4usize;
    prop_oneof![
        10 => any_sending().prop_map(Step::Send),
        3 => (device(), 0u64..70, any::<bool>())
            .prop_map(|(device, done, stays)| Step::Visit { device, done, stays }),
        1 => device().prop_map(Step::CleanStart),
        2 => device().prop_map(Step::Purge),
        1 => device().prop_map(Step::Limit),
        1 => device().prop_map(Step::Reconcile),
        2 => (0u64..4_000).prop_map(Step::Wait),
    ]
}

/// The store with effects that say how the tenant's usage changes.
fn counted(store: Store) -> Store {
    static STORAGE: LazyLock<bifrust_storage::Store> =
        LazyLock::new(|| bifrust_storage::Store::memory(Store::KEYSPACES));
    store.counted(Some(STORAGE.clone()))
}

/// Replicas of one range: with whole heads, with small heads, and with none.
struct Replicas {
    beds: [Bed<Store>; 3],
    now_ms: u64,
    _others: MemoryShare,
}

impl Replicas {
    fn new() -> Self {
        let (short, _others) = short_of_memory();
        let stores = [Store::default(), short, Store::default()];
        let mut beds = stores.map(|it| fleet(counted(it), DEVICES, 0));
        // A message that is not queued leaves small heads of sessions that have never had an entry.
        let mut unqueued = broadcast(0..DEVICES, "m", Qos::AtMostOnce);
        unqueued.bounds.queues_qos0 = false;
        beds[1].apply(Command::Insert(unqueued));
        assert_eq!(beds[1].coprocessor().heads.small_heads().0, DEVICES);
        Self {
            beds,
            now_ms: 1_000,
            _others,
        }
    }

    fn assert_equal_rows(&self) {
        for ks in Store::KEYSPACES {
            let [whole, small, none] = self.beds.each_ref().map(|it| it.rows(*ks));
            assert!(whole == small && whole == none, "{ks:?}");
        }
    }

    fn apply(&mut self, command: Command) -> (Reply, Vec<Effect>) {
        self.beds[2].reopen_with(counted(Store::default()));
        let [whole, small, none] = self.beds.each_mut().map(|it| it.apply(command.clone()));
        assert_eq!(whole, small, "{command:?}");
        assert_eq!(whole, none, "{command:?}");
        whole
    }

    fn send(&mut self, sending: &Sending, number: u64) {
        self.now_ms += 400;
        let qos = Qos::from_level(sending.level).unwrap();
        let mut insert = broadcast(0..DEVICES, &"m".repeat(sending.len), qos);
        let message = Arc::make_mut(&mut insert.message);
        (message.stamp, message.expiry_seconds) = (at(self.now_ms), sending.expiry_seconds);
        insert.is_stored_once = AtEnd(sending.is_stored_once);
        insert.bounds = Bounds {
            now_ms: sending.bounds.long_from.map(|_| self.now_ms),
            ..sending.bounds.clone()
        };
        // A second copy for one session, as for the member of a group.
        insert.targets.insert(1, insert.targets[1].clone());
        if let Some(generation) = sending.generation {
            insert = keyed(insert, 1, generation + number, 0);
        }
        self.apply(Command::Insert(insert));
    }

    fn take(&mut self, step: Step) {
        self.now_ms += 1;
        let now_ms = self.now_ms;
        let command = match step {
            Step::Send(sending) => {
                return (0..sending.times).for_each(|it| self.send(&sending, it as u64));
            }
            Step::Wait(ms) => return self.now_ms += ms,
            Step::Visit {
                device: number,
                done,
                stays,
            } => {
                let opened = attached(self.apply(connect(number, now_ms, false)));
                self.apply(Command::Settle(Settle {
                    session: device(number),
                    epoch: opened.epoch,
                    received: vec![opened.first_seq],
                    done: (opened.first_seq + done % 2..opened.first_seq + done).collect(),
                    mode: Default::default(),
                }));
                leave(number, now_ms, if stays { 0 } else { opened.epoch })
            }
            Step::CleanStart(number) => connect(number, now_ms, true),
            Step::Purge(number) => Command::Purge(Purge {
                session: device(number),
                now_ms,
            }),
            Step::Limit(number) => Command::SetLimits(SetLimits {
                session: device(number),
                incarnation: at(1).0,
                limits: SessionLimits {
                    messages: Some(3),
                    bytes: None,
                    refuses_publishers: number % 2 == 0,
                    drops_oldest: false,
                },
            }),
            Step::Reconcile(number) => Command::Reconcile(Reconcile {
                session: device(number),
                rollback: now_ms,
                stamp: at(now_ms),
            }),
        };
        self.apply(command);
    }
}

#[test]
fn small_heads_give_way_where_a_queue_gets_a_block_becomes_long_or_fills_up() {
    let cases = [
        (66, Some(60), 999, 4_096, 1),
        (12, None, 999, 8, 1),
        (12, None, 999, 8, 1_500),
        (12, Some(2), 9, 4_096, 1),
        (12, None, 9, 4_096, 1),
    ];
    for (times, expiry_seconds, messages, long_from, len) in cases {
        let mut replicas = Replicas::new();
        let sending = Sending {
            times,
            level: 1,
            len,
            expiry_seconds,
            generation: None,
            is_stored_once: false,
            bounds: Bounds {
                messages,
                long_from: Some(long_from),
                ..TIMED
            },
        };
        for number in 0..times as u64 {
            replicas.send(&sending, number);
            replicas.assert_equal_rows();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    #[test]
    fn replies_effects_and_rows_do_not_depend_on_the_cache(steps in proptest::collection::vec(any_step(), 1..16)) {
        let mut replicas = Replicas::new();
        for step in steps {
            replicas.take(step);
            replicas.assert_equal_rows();
        }
    }
}
