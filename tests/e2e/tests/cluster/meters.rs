//! Each metric moves when its cause occurs. A new metric fails here until it is triggered or listed.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Publish, Version, Will, nodes};

const ACME: Tenant = Tenant("acme");

/// Metrics that other tests trigger, and the file of the test.
const ELSEWHERE: &[(&str, &str)] = &[
    (
        "bifrust_api_connections_displaced_total",
        "tests/e2e/tests/node/descriptors.rs",
    ),
    (
        "bifrust_auth_breaker_open",
        "tests/e2e/tests/node/auth_methods/http.rs",
    ),
    (
        "bifrust_auth_cache_hits_total",
        "tests/e2e/tests/node/auth_methods/http.rs",
    ),
    (
        "bifrust_auth_key_failures_total",
        "tests/e2e/tests/node/auth_methods/jwt.rs",
    ),
    (
        "bifrust_auth_queued",
        "tests/e2e/tests/node/auth_methods/http.rs",
    ),
    (
        "bifrust_auth_request_failures_total",
        "tests/e2e/tests/node/auth_methods/http.rs",
    ),
    (
        "bifrust_auth_requests_total",
        "tests/e2e/tests/node/auth_methods/http.rs",
    ),
    (
        "bifrust_auth_results_total",
        "tests/e2e/tests/node/auth_methods/http.rs",
    ),
    ("bifrust_auth_users", "tests/e2e/tests/cluster/meters.rs"),
    ("bifrust_auth_waiting", "tests/e2e/tests/cluster/meters.rs"),
    (
        "bifrust_cluster_clock_ahead_seconds",
        "tests/e2e/tests/cluster/clocks.rs",
    ),
    (
        "bifrust_cluster_refused_total",
        "tests/e2e/tests/cluster/membership.rs",
    ),
    (
        "bifrust_cluster_unfit",
        "tests/e2e/tests/cluster/fitness.rs",
    ),
    (
        "bifrust_cluster_zone_may_fail",
        "tests/e2e/tests/cluster/zones.rs",
    ),
    ("bifrust_cluster_zones", "tests/e2e/tests/cluster/zones.rs"),
    (
        "bifrust_connections_refused_total",
        "tests/e2e/tests/mqtt/transports/bad_input.rs",
    ),
    (
        "bifrust_connections_slowed_total",
        "tests/e2e/tests/mqtt/settings.rs",
    ),
    (
        "bifrust_inbox_group_set_aside_total",
        "tests/e2e/tests/cluster/declared_groups.rs",
    ),
    (
        "bifrust_inbox_long_queue_age_seconds",
        "crates/service/inbox/src/client/tests/long_queues.rs",
    ),
    (
        "bifrust_inbox_long_queue_expiry_percent",
        "crates/service/inbox/src/client/tests/long_queues.rs",
    ),
    (
        "bifrust_inbox_long_queue_fill_percent",
        "crates/service/inbox/src/client/tests/long_queues.rs",
    ),
    (
        "bifrust_inbox_long_queues",
        "crates/service/inbox/src/client/tests/long_queues.rs",
    ),
    (
        "bifrust_inbox_qos0_unqueued_total",
        "tests/e2e/tests/cluster/meters.rs",
    ),
    (
        "bifrust_inbox_room_used_percent",
        "tests/e2e/tests/cluster/queues/small_disk.rs",
    ),
    (
        "bifrust_inbox_sessions_marked_total",
        "tests/e2e/tests/cluster/queues/marks.rs",
    ),
    (
        "bifrust_inbox_wills_failed_total",
        "tests/e2e/tests/cluster/meters.rs",
    ),
    (
        "bifrust_log_lines_dropped_total",
        "tests/e2e/tests/node/log.rs",
    ),
    (
        "bifrust_logins_refused_total",
        "crates/edge/mqtt/tests/server/providers.rs",
    ),
    (
        "bifrust_logins_slow_total",
        "crates/edge/mqtt/tests/server/providers.rs",
    ),
    (
        "bifrust_memory_ceiling_bytes",
        "tests/e2e/tests/node/low_memory.rs",
    ),
    ("bifrust_memory_low", "tests/e2e/tests/node/low_memory.rs"),
    (
        "bifrust_memory_pauses_total",
        "crates/edge/mqtt/tests/server/low_memory.rs",
    ),
    (
        "bifrust_memory_refusals_total",
        "tests/e2e/tests/node/low_memory.rs",
    ),
    (
        "bifrust_memory_resets_total",
        "tests/e2e/tests/node/slow_receivers.rs",
    ),
    (
        "bifrust_messages_withheld_total",
        "tests/e2e/tests/node/import/rights.rs",
    ),
    (
        "bifrust_kv_copy_remaining_bytes",
        "crates/node/node/src/sharing/checks/copies.rs",
    ),
    (
        "bifrust_kv_copy_remaining_seconds",
        "crates/node/node/src/sharing/checks/copies.rs",
    ),
    (
        "bifrust_kv_held_log_bytes",
        "crates/node/node/src/sharing/checks/copies.rs",
    ),
    (
        "bifrust_kv_differing_ranges",
        "tests/e2e/tests/cluster/replicas.rs",
    ),
    (
        "bifrust_kv_log_mismatches_total",
        "tests/e2e/tests/cluster/replicas.rs",
    ),
    ("bifrust_failing_jobs", "tests/e2e/tests/node/jobs.rs"),
    (
        "bifrust_kv_stuck_replicas",
        "tests/e2e/tests/cluster/links.rs",
    ),
    (
        "bifrust_cluster_faulty_links",
        "tests/e2e/tests/cluster/links.rs",
    ),
    (
        "bifrust_kv_refused_total",
        "tests/e2e/tests/cluster/meters.rs",
    ),
    (
        "bifrust_quota_exceeded_total",
        "tests/e2e/tests/cluster/quotas.rs",
    ),
    (
        "bifrust_registry_bytes",
        "crates/node/bifrust/tests/program/registry.rs",
    ),
    (
        "bifrust_rpc_link_faults_total",
        "crates/platform/rpc/tests/links/failures.rs",
    ),
    (
        "bifrust_rpc_links_lost_total",
        "crates/platform/rpc/tests/links/failures.rs",
    ),
    (
        "bifrust_rpc_refused_by_peer_total",
        "crates/platform/rpc/tests/links/hello.rs",
    ),
    (
        "bifrust_rpc_refused_total",
        "crates/platform/rpc/tests/links/hello.rs",
    ),
    (
        "bifrust_sink_dropped_total",
        "tests/e2e/tests/node/sinks.rs",
    ),
    ("bifrust_sink_queued", "tests/e2e/tests/node/sinks/slow.rs"),
    (
        "bifrust_sink_retries_total",
        "tests/e2e/tests/node/sinks/webhook.rs",
    ),
    (
        "bifrust_takeovers_flapping_total",
        "tests/e2e/tests/mqtt/quirks.rs",
    ),
    (
        "bifrust_channel_late_batches_total",
        "crates/platform/channel/src/shell/arrivals.rs",
    ),
    (
        "bifrust_channel_malformed_batches_total",
        "crates/platform/channel/src/shell/arrivals.rs",
    ),
    (
        "bifrust_cluster_packets_unsent_total",
        "tests/e2e/tests/cluster/meters.rs",
    ),
    (
        "bifrust_cluster_waiting_dropped_total",
        "crates/platform/cluster/src/core/tests.rs",
    ),
    (
        "bifrust_degraded",
        "tests/e2e/tests/cluster/sub_clusters.rs",
    ),
    (
        "bifrust_delivery_waits_total",
        "crates/edge/mqtt/tests/server/slow_clients.rs",
    ),
    (
        "bifrust_dist_index_refusals_total",
        "crates/service/dist/src/indexes/tests.rs",
    ),
    (
        "bifrust_dist_known_unmatched_total",
        "crates/service/dist/src/client/tests/reads.rs",
    ),
    (
        "bifrust_dist_partial_tenants",
        "crates/service/dist/src/client/tests/reads.rs",
    ),
    (
        "bifrust_rpc_one_way_dropped_total",
        "crates/platform/rpc/tests/links/calls.rs",
    ),
    (
        "bifrust_subscribers_stalled_total",
        "crates/edge/mqtt/tests/server/limits.rs",
    ),
    (
        "bifrust_tenant_api_bytes_sent_total",
        "tests/e2e/tests/cluster/self_service/bills.rs",
    ),
    (
        "bifrust_tenant_auth_bytes_sent_total",
        "tests/e2e/tests/cluster/self_service/bills.rs",
    ),
    (
        "bifrust_tenant_group_memory_bytes",
        "tests/e2e/tests/cluster/meters.rs",
    ),
    (
        "bifrust_tenant_webhook_bytes_sent_total",
        "tests/e2e/tests/cluster/self_service/bills.rs",
    ),
    (
        "bifrust_tenant_failed_logins_total",
        "tests/e2e/tests/node/sinks/deliveries.rs",
    ),
];

/// Adds whether each metric of a node has a value above 0. Of the series by tenant, only those of [`ACME`] count.
fn note_moved(api: &Api, moved: &mut BTreeMap<String, bool>) {
    let text = api.get("/metrics").text();
    let mut family = "";
    for line in text.lines() {
        if let Some(head) = line.strip_prefix("# TYPE ") {
            family = head.split(' ').next().unwrap_or_default();
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').expect("a value");
            let has_moved = value != "0" && !series.contains("tenant=\"other\"");
            *moved.entry(family.to_owned()).or_default() |= has_moved;
        }
    }
}

fn wait_above_zero(broker: &Broker, name: &str) {
    let deadline = Instant::now() + PATIENCE;
    while broker.metric(name) == 0.0 {
        assert!(Instant::now() < deadline, "{name} stays 0");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until the only queue of a group has dropped its message and ended. Its gauges exist only until then, and some
/// of them stay 0.
fn wait_for_end_of_queue(broker: &Broker) {
    wait_above_zero(broker, "bifrust_inbox_group_unfinished_total");
    let has_gauges = |node| {
        let text = Api::at(broker.api_of(node)).get("/metrics").text();
        text.contains("# TYPE bifrust_group_")
    };
    let deadline = Instant::now() + PATIENCE;
    while (0..3).any(has_gauges) {
        assert!(Instant::now() < deadline, "an ended queue has gauges");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Causes everything that three healthy nodes count. Returns the clients that must stay connected.
fn work(broker: &Broker) -> [Client; 2] {
    let persistent = |id: &str| ACME.connect(broker, 0, Connect::persistent(Version::V5, id));
    for (id, filter) in [
        ("1", "t"),
        ("2", "t"),
        ("3", "t"),
        ("member", "$share/g/ending"),
    ] {
        let mut away = persistent(id);
        away.subscribe(filter, 2);
        away.disconnect();
    }
    let mut subscriber = ACME.connect(broker, 1, Connect::v5("subscriber"));
    for filter in ["t", "$share/a/will", "$share/b/will"] {
        subscriber.subscribe(filter, 1);
    }
    let mut publisher = persistent("publisher");
    // Too large for two copies; too many for a queue; and lost with the member's session.
    publisher.publish(&Publish::new("t", [b'x'; 6_000]).qos(1));
    for _ in 0..3 {
        publisher.publish(&Publish::new("t", "x").qos(1));
    }
    publisher.publish(&Publish::new("ending", "x").qos(2));
    for id in ["member", "1"] {
        ACME.connect(broker, 0, Connect::v5(id)).disconnect();
    }
    wait_for_end_of_queue(broker);
    for topic in ["a", "b", "a", "b", "a", "b"] {
        publisher.publish(&Publish::new(topic, "x").qos(1).retain());
    }
    let dying = Connect::v5("dying").will(Will::new("will", "x"));
    ACME.connect(broker, 2, dying).cut();
    Api::of(broker).get("/v1/nodes").ok();
    [subscriber, publisher]
}

#[test]
fn each_metric_moves() {
    Carrier::none_is_asked_for(); // a TLS listener would add metrics that healthy nodes do not move
    let builder = (Broker::builder().nodes(3))
        .config(
            "[auth.http.web]\nurl = \"http://localhost\"\n[auth.jwt.tokens]\nsecret = \"no client has a token with this secret\"\n\
             publish = []\nsubscribe = []\n[[sinks]]\nkind = 'file'\npath = 'events'\n",
        )
        .setting("SessionInboxSize", 2)
        .setting("MaxPersistentFanout", 2)
        .setting("MaxPersistentFanoutBytes", 10_000)
        .setting("MaxGroupFanout", 1);
    let broker = builder.start();
    let _clients = work(&broker);
    let (deadline, mut moved) = (Instant::now() + PATIENCE, BTreeMap::new());
    let listed = || ELSEWHERE.iter().map(|(name, _)| name);
    let mut sampled = broker.connect(&Connect::v5("sampled"));
    sampled.subscribe("sampled", 1);
    let mut sampler = broker.connect(&Connect::v5("sampler"));
    loop {
        // Only some deliveries are timed.
        sampler.publish(&Publish::new("sampled", "x").qos(1));
        sampled.receive();
        (0..3).for_each(|node| note_moved(&Api::at(broker.api_of(node)), &mut moved));
        let is_missing =
            |(name, has_moved): &(&String, &bool)| !**has_moved && listed().all(|it| it != name);
        let missing: Vec<_> = moved.iter().filter(is_missing).collect();
        if missing.is_empty() {
            break;
        }
        assert!(Instant::now() < deadline, "{missing:#?}");
        std::thread::sleep(Duration::from_millis(200));
    }
    for name in listed() {
        assert!(moved.contains_key(*name), "{name} is no metric");
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (name, file) in ELSEWHERE {
        let short = name
            .trim_start_matches("bifrust_rpc_")
            .trim_end_matches("_total");
        let test = std::fs::read_to_string(root.join(file)).expect(file);
        assert!(test.contains(short), "{file} does not check {name}");
    }
}

#[test]
fn the_memory_of_groups_is_shown_and_does_not_lock_their_member_out() {
    let broker = Broker::builder().nodes(1).start();
    let quotas = serde_json::json!({"TotalSessionMemoryBytes": 100_000});
    let tenant = Tenant::with_quotas(&broker, "acme", &quotas);
    let connect = || tenant.connect(&broker, 0, Connect::persistent(Version::V5, "member"));
    let mut member = connect();
    for number in 0..300 {
        member.subscribe(&format!("$share/g/{number:0>3000}"), 1);
    }
    member.disconnect();
    let name = "bifrust_tenant_group_memory_bytes{tenant=\"acme\"}";
    broker.wait_metric(name, f64::from(300 * (1_024 + 3_009) - (1 << 20)));
    tenant.wait_usage(&broker, 0, |usage| usage["quotas"][0]["used"] == 0);
    assert!(connect().is_present);
}

#[test]
fn times_are_in_seconds() {
    let before = UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let broker = Broker::builder().nodes(1).start();
    let mut away = broker.connect(&Connect::persistent(Version::V5, "away"));
    away.subscribe("t", 1);
    away.disconnect();
    broker
        .connect(&Connect::v5("c"))
        .publish(&Publish::new("t", "x").qos(1));
    // The message waits in the queue for this long.
    std::thread::sleep(Duration::from_millis(300));
    broker
        .connect(&Connect::persistent(Version::V5, "away"))
        .receive();
    let passed = UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - before;
    assert!((0.299..passed).contains(&broker.metric("bifrust_delivery_seconds_sum")));
    assert_eq!(
        broker.metric("bifrust_delivery_seconds_bucket{le=\"0.1\"}"),
        0.0
    );
    assert!((0.0001..passed).contains(&broker.metric("bifrust_publish_ack_seconds_sum")));
    assert!((-2.0..passed).contains(&(broker.metric("process_start_time_seconds") - before)));
}

#[test]
fn a_single_node_counts_qos0_for_absent_sessions() {
    let broker = Broker::builder().nodes(1).start();
    let mut away = broker.connect(&Connect::persistent(Version::V5, "away"));
    away.subscribe("t", 1);
    away.disconnect();
    broker.wait_metric("bifrust_inbox_sessions_online", 0.0);
    broker
        .connect(&Connect::v5("c"))
        .publish(&Publish::new("t", "x"));
    broker.wait_metric("bifrust_inbox_qos0_unqueued_total", 1.0);
}

#[test]
fn a_full_disk_shows_in_refused_commands_and_failed_wills() {
    let folder = tempfile::tempdir().unwrap();
    let builder = || Broker::builder().nodes(1).data(folder.path());
    let mut broker = builder().start();
    let _dying = broker.connect(&Connect::v5("dying").will(Will::new("will", "x").retain()));
    broker.kill();
    let full = "[storage]\nfree_bytes_min = 1125899906842624\n";
    let broker = builder().config(full).start();
    wait_above_zero(&broker, "bifrust_inbox_wills_failed_total");
    wait_above_zero(&broker, "bifrust_kv_refused_total");
    assert_eq!(broker.metric("bifrust_storage_admits_writes"), 0.0);
    broker.wait_metric("bifrust_health{state=\"degraded\"}", 1.0);
}

#[test]
fn users_and_waiting_password_checks_are_shown() {
    let folder = tempfile::TempDir::new().expect("a folder");
    let users = folder.path().join("users.toml").display().to_string();
    let add = [
        "user",
        "add",
        "--file",
        &users,
        "--user",
        "alice",
        "--all-topics",
    ];
    assert_eq!(run_cli(&add, "pw").code, 0);
    let config = format!("[auth]\nfile = {users:?}\nthreads = 1\n");
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    wait_above_zero(&broker, "bifrust_auth_users");
    let guess = |number: usize| {
        let mut client = Client::dial(broker.tcp(), Version::V5);
        client.send(
            &Connect::v5("c")
                .user("nobody")
                .password(number.to_string())
                .encode(),
        );
        client
    };
    let (deadline, mut clients) = (Instant::now() + PATIENCE, Vec::new());
    while broker.metric("bifrust_auth_waiting") == 0.0 {
        assert!(Instant::now() < deadline, "no check waits");
        clients = (0..10).map(guess).collect();
    }
    drop(clients);
}

#[test]
fn packets_that_the_system_refuses_to_send_are_counted() {
    // The broadcast address of the loopback interface, to which an ordinary socket may not send.
    let seed = ([127, 255, 255, 255], 1).into();
    let node = nodes::begin(nodes::config(
        nodes::free_address(),
        &[seed],
        None,
        nodes::KEY,
    ));
    nodes::status(&node); // Waits for the HTTP port.
    wait_above_zero(&node, "bifrust_cluster_packets_unsent_total");
}
