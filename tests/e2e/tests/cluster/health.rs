//! What one node notices shows in the health of the others.

use std::time::{Duration, Instant};

use bifrust_e2e::broker::{START_WITHIN, run_cli};
use bifrust_e2e::health::wait_until_said;
use bifrust_e2e::{Api, Broker, Carrier, nodes};

/// Waits until a node calls the cluster healthy, with or without a warning about the backup.
#[track_caller]
fn wait_until_healthy(api: &Api, is_overdue: bool) {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        let checked = api.cli(&["status", "--check"], "");
        let warning = "  - warning: storage.backup_overdue_seconds expects backups";
        if checked.code == 0 && checked.stdout.contains(warning) == is_overdue {
            return;
        }
        assert!(Instant::now() < deadline, "{checked:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_backup_that_one_node_expects_is_a_warning_on_another_until_it_is_made() {
    Carrier::none_is_asked_for(); // the health is the same on all transports
    let mut broker = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&broker);
    let api = Api::at(broker.api_of(0));
    wait_until_healthy(&api, false);
    broker.set_env(2, "BIFRUST__STORAGE__BACKUP_OVERDUE_SECONDS", "3600");
    broker.kill_and_restart(2, |_| {});
    wait_until_healthy(&api, true);

    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("backup");
    let made = api.cli(&["backup", "--to", file.to_str().expect("UTF-8")], "");
    assert_eq!(made.code, 0, "{made:?}");
    wait_until_healthy(&api, false);
}

#[test]
fn a_restored_node_that_its_peers_refuse_is_degraded() {
    Carrier::none_is_asked_for(); // the health is the same on all transports
    let at = [(); 3].map(|()| nodes::free_address());
    let config = |node: usize, expect| nodes::config(at[node], &at, Some(expect), nodes::KEY);
    let mut peers = [1, 2].map(|node| nodes::begin(config(node, 2)));
    peers.iter_mut().for_each(Broker::wait_ready);
    let [file, data] = ["backup", "restored"].map(|it| peers[0].home().join(it));
    let [from, to] = [&file, &data].map(|it| it.to_str().expect("UTF-8"));
    let made = Api::of(&peers[0]).cli(&["backup", "--to", from], "");
    let restored = run_cli(&["restore", "--from", from, "--data", to], "");
    assert_eq!([made.code, restored.code], [0; 2], "{made:?} {restored:?}");

    let node = Broker::builder().api(nodes::free_address());
    let mut node = node.config(config(0, 3)).data(&data).begin();
    node.wait_ready();
    let api = Api::of(&node);
    wait_until_said(&api, &["only 1 of 3 replicas"]);
    nodes::wait_for(&node, START_WITHIN, "the refusal", |status| {
        status["refused"].to_string().contains("belongs to cluster")
    });
    let checked = api.cli(&["status", "--check"], "");
    assert_eq!(checked.code, 6, "{checked:?}");
    wait_until_said(&api, &["belongs to cluster"]);
}

mod full {
    use std::time::SystemTime;

    use bifrust_e2e::rules::open_user;
    use bifrust_e2e::{Connect, Version, Will};
    use serde_json::json;

    use super::*;
    use crate::disasters::until;

    fn login(connect: Connect) -> Connect {
        connect.user("acme/u").password("x").keep_alive(0)
    }

    /// Three nodes with the registry and the routes, and three with the sessions and the retained messages.
    fn two_halves() -> [[Broker; 3]; 2] {
        Carrier::none_is_asked_for(); // the health is the same on all transports
        let at = [(); 2].map(|()| [(); 3].map(|()| nodes::free_address()));
        let begin = |bind, roles: &str| {
            let config = nodes::config(bind, at.as_flattened(), Some(6), nodes::KEY);
            let more = "[sys]\ntenant = 'sys'\ninterval_seconds = 1\n";
            let config = format!("{config}roles = ['mqtt', {roles}]\n{more}");
            let node = Broker::builder().strict().api(nodes::free_address());
            let node = node.setting("QoS0OfflineQueue", true);
            node.config(config).begin()
        };
        let halves = [(at[0], "'routes'"), (at[1], "'sessions', 'retained'")];
        let mut halves = halves.map(|(at, roles)| at.map(|bind| begin(bind, roles)));
        halves.iter_mut().flatten().for_each(Broker::wait_ready);
        nodes::wait_for(&halves[0][0], 3 * START_WITHIN, "the placement", |status| {
            status["may_fail"] == 1 && (0..6).all(|node| status["nodes"][node]["ranges"] == 2)
        });
        let api = Api::of(&halves[0][0]);
        api.post("/v1/tenants", &json!({"name": "acme"})).ok();
        // The node that answers a change has applied it, and the tests connect to these two nodes.
        for half in &halves {
            let api = Api::of(&half[0]);
            api.put("/v1/tenants/acme/users/u", &open_user("x")).ok();
        }
        halves
    }

    #[test]
    fn the_jobs_that_need_lost_sessions_or_retained_messages_are_warnings() {
        let [[routes, _second, _third], mut sessions] = two_halves();
        let api = Api::of(&routes);
        let mut member = routes.connect(&login(Connect::persistent(Version::V5, "member")));
        member.subscribe("$share/g/jobs", 1);
        member.disconnect();
        let allow = "group allow $share/g/jobs --user u --tenant acme";
        let allowed = api.cli(&Vec::from_iter(allow.split(' ')), "");
        assert_eq!(allowed.code, 0, "{allowed:?}");
        api.post("/v1/tenants", &json!({"name": "gone"})).ok();

        sessions[1..].iter_mut().for_each(Broker::kill);
        for path in ["/v1/tenants/gone", "/v1/tenants/acme/users/u"] {
            api.delete(path); // The answer may report that the other node has not confirmed the change.
        }
        let jobs = [
            "removing the data of deleted tenants",
            "ending the sessions of removed users",
            "applying join rules to absent members",
            "updating $SYS/broker/",
        ];
        wait_until_said(&api, &jobs);
    }

    #[test]
    fn the_jobs_that_need_the_lost_registry_or_routes_are_warnings() {
        let [mut routes, [sessions, _second, _third]] = two_halves();
        let will = Will::new("wills", "x").qos(1).retain();
        let client = sessions.connect(&login(Connect::v5("c").will(will)));
        routes[1..].iter_mut().for_each(Broker::kill);
        let api = Api::of(&sessions);
        wait_until_said(&api, &["no_majority"]);
        drop(client);
        api.post("/v1/tenants", &json!({"name": "late"})); // A failed change has an audit record too.
        let jobs = [
            "metering keeps failing",
            "storing the audit log",
            "cannot send a will",
        ];
        wait_until_said(&api, &jobs);
    }

    #[test]
    fn the_chart_counts_the_clients_of_a_killed_node_once() {
        Carrier::none_is_asked_for(); // the dashboard is the same on all transports
        let mut broker = Broker::builder().nodes(3).start();
        nodes::wait_for_voters(&broker);
        let api = Api::at(broker.api_of(0));
        let chart = || api.get("/v1/dashboard").ok()["last_hour"]["clients"].take();
        let connect =
            |node: &Broker| ["a", "b"].map(|id| node.connect(&Connect::v5(id).keep_alive(0)));
        let _before = connect(broker.node(2));
        // A refusal makes the node save its history with the next sample.
        let own = Api::at(broker.api_of(2));
        own.post("/v1/tenants", &json!({"name": "acme"})).ok();
        assert_eq!(own.cli(&["tenant", "suspend", "acme"], "").code, 0);
        (broker.node(2)).refuse(&Connect::v5("c").user("acme/u"));
        let history = broker.node(2).data().join("last-hour.json");
        until(&broker, "the history is saved", || {
            std::fs::read_to_string(&history).is_ok_and(|it| it.contains("denied"))
        });
        assert_eq!(chart()[119], 2);

        let step = || SystemTime::UNIX_EPOCH.elapsed().expect("today").as_secs() / 30;
        let (killed_in, mut after) = (step(), None);
        broker.kill_and_restart(2, |broker| {
            after = Some(connect(broker.node(0)));
            chart();
            until(broker, "the step is over", || step() > killed_in);
        });
        let chart: Vec<u64> = serde_json::from_value(chart()).expect("numbers");
        assert_eq!(chart.iter().max(), Some(&2), "{chart:?}");
        drop(after);
    }
}
