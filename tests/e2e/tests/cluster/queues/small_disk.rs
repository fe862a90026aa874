//! Queues reach their limits on a small disk, beside a quiet tenant and a consumer that keeps up.

use std::fs::File;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, nodes};
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::json;

const MB: u64 = 1 << 20;
const DISK: u64 = 576 * MB;

/// The default of `storage.free_bytes_min` for this disk.
const FLOOR: u64 = 128 * MB;

const ROOM: u64 = DISK - FLOOR;

/// The free space above the floor at which a `part`th is left beside the reserve for compactions.
const fn threshold(part: u64) -> u64 {
    ROOM / 3 + ROOM * 2 / 3 / part
}

/// Lets a file of another program take the space of a node's disk down to this much above the floor.
fn leave_free(node: &Broker, bytes: u64) {
    let path = node.data().with_file_name("ballast");
    let file = File::options()
        .append(true)
        .create(true)
        .open(&path)
        .unwrap();
    let disk = rustix::fs::statvfs(&path).unwrap();
    let size = file.metadata().unwrap().len() + disk.f_bavail * disk.f_frsize;
    let size = size.saturating_sub(FLOOR + bytes).max(1);
    file.set_len(size).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, size).unwrap();
}

const PAYLOAD: u64 = MB / 2;

/// A session ends after a shortage of two minutes, and deleted rows take their space until a compaction.
const FREED_WITHIN: Duration = Duration::from_secs(330);

const LOUD: Tenant = Tenant("loud");
const QUIET: Tenant = Tenant("quiet");

/// A broker with the clients that must not notice what the loud tenant's other queues do.
struct Site {
    broker: Broker,
    api: Api,
    nodes: usize,
    /// Publishes for the loud tenant.
    loud: Client,
    /// A persistent session of the loud tenant that keeps up.
    consumer: Client,
    /// Publishes to an absent session of the quiet tenant.
    quiet: Client,
    /// Number of messages that each of these two sessions has got.
    rounds: usize,
    /// Random bytes, which the store cannot compress.
    noise: Vec<u8>,
}

fn persistent(id: &str) -> Connect {
    Connect::persistent(Version::V5, id).keep_alive(0)
}

#[track_caller]
fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + FREED_WITHIN;
    while !is_so() {
        assert!(Instant::now() < deadline, "{what}");
        thread::sleep(Duration::from_millis(250));
    }
}

/// Nodes whose disks have this much free before the start, because a node takes a sudden loss of space for a compaction
/// at first.
fn prepare(nodes: usize, free: u64) -> Broker {
    let config = "[storage]\njournal_bytes = \"64MiB\"\nmemtable_bytes = \"8MiB\"\n";
    let broker = Broker::builder()
        .small_disk(DISK)
        .config(config)
        .nodes(nodes)
        .prepare();
    (0..nodes).for_each(|it| leave_free(broker.node(it), free));
    broker
}

impl Site {
    fn new(nodes: usize) -> Self {
        Self::start(prepare(nodes, ROOM), nodes)
    }

    fn start(mut broker: Broker, nodes: usize) -> Self {
        broker.restart();
        if nodes > 1 {
            nodes::wait_for_voters(&broker);
        }
        let api = Api::of(&broker);
        for Tenant(name) in [LOUD, QUIET] {
            Tenant::with_quotas(&broker, name, &json!({}));
        }
        let mut consumer = LOUD.connect(&broker, nodes - 1, persistent("consumer"));
        consumer.subscribe("live", 1);
        let mut noise = vec![0; 2 * MB as usize];
        fastrand::fill(&mut noise);
        let site = Self {
            loud: LOUD.connect(&broker, 0, Connect::v5("writer").keep_alive(0)),
            quiet: QUIET.connect(&broker, nodes - 1, Connect::v5("writer").keep_alive(0)),
            broker,
            api,
            nodes,
            consumer,
            rounds: 0,
            noise,
        };
        site.leave_session(&QUIET, "archive", "calm");
        site
    }

    fn leave_session(&self, tenant: &Tenant, id: &str, filter: &str) {
        let mut client = tenant.connect(&self.broker, 0, persistent(id));
        client.subscribe(filter, 1);
        client.disconnect();
    }

    /// The least free space of any node above the floor.
    fn free(&self) -> u64 {
        let nodes = (0..self.nodes).map(|it| self.broker.node(it).free_disk_bytes());
        nodes.min().unwrap().saturating_sub(FLOOR)
    }

    fn dropped(&self) -> f64 {
        (self.broker).metric("bifrust_messages_dropped_total{reason=\"persistent_full\"}")
    }

    /// Publishes for the loud tenant, and returns the reason code. Then checks that the others are served.
    #[track_caller]
    fn flood(&mut self, topic: &str, bytes: u64) -> u8 {
        let from = fastrand::usize(..MB as usize);
        let payload = &self.noise[from..from + bytes as usize];
        let code = self.loud.publish(&Publish::new(topic, payload).qos(1));
        let text = self.rounds.to_string();
        let of_quiet = self.quiet.publish(&Publish::new("calm", &text).qos(1));
        assert_eq!(of_quiet, 0, "the quiet tenant is refused");
        let live = self.loud.publish(&Publish::new("live", &text).qos(1));
        assert_eq!(live, 0, "a message for the consumer is refused");
        assert_eq!(self.consumer.receive().text(), text);
        self.rounds += 1;
        code
    }

    /// Checks that the quiet tenant has lost nothing, and that no node has ever stopped writes.
    #[track_caller]
    fn finish(self) {
        self.expect_quiet_tenant_whole();
        assert!(!self.broker.log().contains("writes stop"));
    }

    #[track_caller]
    fn expect_quiet_tenant_whole(&self) {
        let mut archive = QUIET.connect(&self.broker, 0, persistent("archive"));
        assert!(archive.is_present);
        let expected = Vec::from_iter((0..self.rounds).map(|it| it.to_string()));
        assert_eq!(archive.receive_texts(self.rounds), expected);
    }
}

fn a_tenant_without_quotas_gets_no_other_refused(nodes: usize) {
    const SESSIONS: u64 = 16;
    let mut site = Site::new(nodes);
    for number in 0..SESSIONS {
        site.leave_session(&LOUD, &format!("s{number}"), &number.to_string());
    }
    // Until two whole rounds are dropped.
    let mut before = 0.0;
    while site.dropped() - before < (2 * SESSIONS) as f64 {
        assert!(
            site.rounds as u64 * PAYLOAD < 2 * DISK,
            "the queues do not stop"
        );
        before = site.dropped();
        for number in 0..2 * SESSIONS {
            site.flood(&(number % SESSIONS).to_string(), PAYLOAD);
        }
    }
    // The logs of a cluster give space back, which the queue then takes.
    let is_explained = (0..DISK / PAYLOAD).any(|_| {
        site.flood("0", PAYLOAD);
        let explained = site
            .api
            .get("/v1/tenants/loud/explain/message?topic=0&to=s0")
            .ok();
        explained
            .to_string()
            .contains("The receiver's queue is full")
    });
    assert!(is_explained, "explain does not find the full queue");
    let retained = Publish::new("state", "on").qos(1).retain();
    assert!(site.quiet.publish(&retained) < 0x80);
    site.finish();
}

fn firmware_that_counts_as_more_than_the_free_space_arrives(nodes: usize) {
    const DEVICES: u64 = 250;
    const FIRMWARE: u64 = 1_000_000;
    let mut site = Site::start(prepare(nodes, threshold(4)), nodes);
    for number in 0..DEVICES {
        site.leave_session(&LOUD, &format!("d{number}"), "firmware");
    }
    assert!(DEVICES * FIRMWARE > site.free());
    assert_eq!(site.flood("firmware", FIRMWARE), 0);
    let counted =
        |it: &serde_json::Value| it["current"]["queued_bytes"].as_u64() > Some(DEVICES * FIRMWARE);
    LOUD.wait_usage(&site.broker, 0, counted);
    assert_eq!(site.flood("firmware", 7), 0);
    assert_eq!(site.dropped(), 0.0);
    for number in [0, DEVICES - 1] {
        let mut device = LOUD.connect(&site.broker, 0, persistent(&format!("d{number}")));
        assert!(device.is_present);
        assert_eq!(
            [(); 2].map(|()| device.receive().payload.len() as u64),
            [FIRMWARE, 7]
        );
    }
    site.finish();
}

on_one_node_and_three!(a_tenant_without_quotas_gets_no_other_refused);

mod full {
    use super::super::growth::expect_warning;
    use super::*;

    const JOBS: &str = "$share/workers/jobs";

    /// Free space below a tenth, which a tenant with this many bytes clearly crowds.
    fn scarce_for(stored: u64) -> u64 {
        threshold(20).min(stored * 3 / 2)
    }

    impl Site {
        fn leave_free(&self, bytes: u64) {
            (0..self.nodes).for_each(|it| leave_free(self.broker.node(it), bytes));
        }

        fn cli(&self, args: &[&str]) {
            let output = self.api.cli(&[args, &["--tenant", LOUD.0]].concat(), "");
            assert_eq!(output.code, 0, "{output:?}");
        }

        fn has_session(&self, id: &str) -> bool {
            let path = format!("/v1/tenants/{}/clients/{id}", LOUD.0);
            self.api.get(&path).status != 404
        }

        /// Publishes until a further message is dropped.
        fn flood_until_dropped(&mut self, topic: &str) {
            let before = self.dropped();
            for _ in 0..DISK / PAYLOAD {
                assert_eq!(self.flood(topic, PAYLOAD), 0);
                if self.rounds.is_multiple_of(8) && self.dropped() > before {
                    return;
                }
            }
            panic!("the queue has taken more than the disk has");
        }

        fn take_jobs(&self, count: u64) {
            let mut worker =
                LOUD.connect(&self.broker, 0, Connect::v5("worker").receive_maximum(8));
            worker.subscribe(JOBS, 1);
            for _ in 0..count {
                assert_eq!(worker.receive().payload.len() as u64, PAYLOAD);
            }
            worker.expect_silence();
            worker.disconnect();
        }

        /// Waits until most of the disk is free, and lets a new queue take some of it.
        #[track_caller]
        fn expect_room_again(&mut self) {
            wait_until("the space returns", || self.free() > ROOM * 2 / 3);
            self.leave_session(&LOUD, "later", "later");
            let before = self.dropped();
            for _ in 0..20 {
                assert_eq!(self.flood("later", PAYLOAD), 0);
            }
            assert_eq!(self.dropped(), before);
        }
    }

    fn a_runaway_session_stops_and_its_client_is_told(nodes: usize) {
        let mut site = Site::new(nodes);
        site.leave_session(&LOUD, "runaway", "all");
        site.flood_until_dropped("all");
        assert!(
            site.rounds as u64 * PAYLOAD > ROOM / 5,
            "only {} messages",
            site.rounds
        );
        expect_warning(&site.api, "room_filling", "the tenant loud");
        expect_warning(&site.api, "room_filling", "\"runaway\"");
        assert!(site.broker.metric("bifrust_inbox_room_used_percent") >= 50.0);
        let mut runaway = LOUD.connect(&site.broker, 0, persistent("runaway").receive_maximum(8));
        assert!(!runaway.is_present);
        assert_eq!(runaway.receive().payload.len() as u64, PAYLOAD);
        runaway.cut();
        LOUD.connect(&site.broker, 0, Connect::v5("runaway"))
            .disconnect();
        site.expect_room_again();
        site.finish();
    }

    fn a_runaway_declared_group_refuses_its_publishers(nodes: usize) {
        let mut site = Site::new(nodes);
        site.cli(&["group", "declare", JOBS]);
        let codes = Vec::from_iter((0..DISK / PAYLOAD).map(|_| site.flood("jobs", PAYLOAD)));
        assert!(codes.contains(&0x97));
        expect_warning(&site.api, "room_filling", JOBS);
        site.take_jobs(codes.iter().filter(|it| **it == 0).count() as u64);
        site.expect_room_again();
        assert_eq!(site.flood("jobs", PAYLOAD), 0);
        site.finish();
    }

    fn a_tenant_of_retained_messages_gets_no_new_topics(nodes: usize) {
        let mut site = Site::new(nodes);
        let retain = |site: &mut Site, number: u64, bytes: u64| {
            let message = Publish::new(number.to_string(), &site.noise[..bytes as usize]);
            let code = site.loud.publish(&message.qos(1).retain());
            site.flood("nobody", 1);
            code
        };
        let refused = (0..DISK / PAYLOAD).find(|it| retain(&mut site, *it, PAYLOAD) == 0x97);
        let free = scarce_for(refused.unwrap() * PAYLOAD);
        let is_stored = |code: u8| code < 0x80;
        // The logs of a cluster give space back, which can end the first refusals.
        wait_until("only a large message that grows is refused", || {
            site.leave_free(free);
            let sizes = [(1, PAYLOAD), (0, 1), (0, 100), (0, PAYLOAD)];
            sizes.map(|(topic, bytes)| is_stored(retain(&mut site, topic, bytes)))
                == [true, true, true, false]
        });
        site.finish();
    }

    fn ten_thousand_equal_sessions_all_stop(nodes: usize) {
        const SESSIONS: usize = 10_000;
        let mut broker = prepare(nodes, ROOM);
        // With the tiny ranges of other tests, the nodes would split thousands of times.
        (0..nodes).for_each(|node| broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", "64000000"));
        let mut site = Site::start(broker, nodes);
        thread::scope(|scope| {
            for first in 0..20 {
                let address = site.broker.tcp_of(first % nodes);
                scope.spawn(move || {
                    for number in (first..SESSIONS).step_by(20) {
                        let mut device =
                            Client::connect(address, &LOUD.of(persistent(&format!("d{number}"))));
                        device.subscribe("fleet", 1);
                        device.disconnect();
                    }
                });
            }
        });
        let mut drops = Vec::new();
        while drops.last() != Some(&SESSIONS) {
            assert!(drops.len() < 200, "{drops:?}");
            let before = site.dropped();
            assert_eq!(site.flood("fleet", 1_000), 0);
            // A message takes 10 MB at once, and the nodes need a moment to tell each other.
            thread::sleep(Duration::from_millis(500));
            drops.push((site.dropped() - before) as usize);
        }
        let idle = format!("/v1/tenants/{}/clients?idle_seconds=0", LOUD.0);
        site.api.delete(&idle).ok();
        site.expect_room_again();
        site.finish();
    }

    fn below_a_tenth_the_largest_marked_session_ends(nodes: usize) {
        let mut site = Site::new(nodes);
        for id in ["large", "small", "whole"] {
            site.leave_session(&LOUD, id, id);
            site.flood(id, PAYLOAD);
        }
        site.flood_until_dropped("large");
        let (before, stored) = (site.dropped(), site.rounds as u64 * PAYLOAD);
        // In a cluster, logs take so much at first that the large session stops too early to crowd a disk above a tenth.
        if nodes == 1 {
            // Each look takes the space again that the journal has given back.
            wait_until("the small session is marked", || {
                site.leave_free(threshold(5));
                site.flood("small", 1) == 0 && site.dropped() > before
            });
        }
        wait_until("the large session ends", || {
            site.leave_free(ROOM / 15);
            !site.has_session("large")
        });
        expect_warning(&site.api, "ended_sessions", "\"large\"");
        wait_until("its space returns", || site.free() > ROOM / 15 + stored / 2);
        assert!(site.has_session("small"));
        assert!(
            LOUD.connect(&site.broker, 0, persistent("whole"))
                .is_present
        );
        // With so little left by the other program, a compaction can reach the floor.
        site.expect_quiet_tenant_whole();
    }

    fn delivered_messages_are_freed_at_each_threshold(nodes: usize) {
        const BACKLOG: u64 = 150 * MB;
        let mut site = Site::new(nodes);
        site.cli(&["group", "declare", JOBS]);
        for part in [3, 6, 10] {
            site.leave_free(DISK);
            wait_until("the disk has room", || site.free() > ROOM * 2 / 3);
            let codes = Vec::from_iter((0..BACKLOG / PAYLOAD).map(|_| site.flood("jobs", PAYLOAD)));
            let stored = codes.iter().filter(|it| **it == 0).count() as u64;
            assert!(stored * PAYLOAD > BACKLOG / 2);
            let free = threshold(part + 1);
            site.leave_free(free);
            site.take_jobs(stored);
            wait_until("the space returns", || {
                site.free() > free + stored * PAYLOAD * 2 / 3
            });
        }
        site.finish();
    }

    on_one_node_and_three!(
        firmware_that_counts_as_more_than_the_free_space_arrives,
        a_runaway_session_stops_and_its_client_is_told,
        a_runaway_declared_group_refuses_its_publishers,
        a_tenant_of_retained_messages_gets_no_new_topics,
        ten_thousand_equal_sessions_all_stop,
        below_a_tenth_the_largest_marked_session_ends,
        delivered_messages_are_freed_at_each_threshold,
    );
}
