use std::collections::BTreeSet;
use std::time::Duration;

use bifrust_formats::types::{HealthState, Range};
use serde_json::{Value, json};

use super::*;
use crate::cluster::notices::Notices;
use crate::cluster::replicas::SERVICES;

/// A cluster as its first node sees it. The id of a node is its name.
struct Scene {
    cluster: Value,
    survey: RangeSurvey,
    readiness: Readiness,
    /// The node that has not finished its start.
    starting: &'static str,
    notices: AllNotices,
}

impl Scene {
    /// Each node has a name, its roles and its state. Each service has one range, on the nodes with its role.
    fn of(nodes: &[(&str, &str, &str)]) -> Self {
        let mut survey = RangeSurvey::default();
        let roles = ["routes", "routes", "retained", "sessions"];
        for (service, role) in SERVICES.into_iter().zip(roles) {
            let stores = |it: &&(&str, &str, &str)| it.1.contains(role) || it.1.contains("store");
            let voters: Vec<_> = nodes.iter().filter(stores).collect();
            if voters.iter().any(|it| it.2 == "alive") {
                let voters: Vec<_> = voters.iter().map(|it| it.0).collect();
                survey
                    .ranges
                    .push((range(service, &voters), Duration::ZERO));
            } else {
                survey.uncovered.push((service, Duration::ZERO));
            }
        }
        let node = |(name, roles, state): &(&str, &str, &str)| {
            let stores_data = *roles != "mqtt";
            json!({
                "id": name, "name": name, "roles": Vec::from_iter(roles.split(',')), "state": state, "incarnation": 1,
                "address": "10.0.0.1:1", "shares_data": true, "stores_data": stores_data, "ranges": u32::from(stores_data),
                "services": {}, "clock_ahead_seconds": 0, "leads": 0, "draining": false, "differs": [],
            })
        };
        let cluster = json!({
            "cluster": "c", "node": nodes[0].0, "copies": 3, "fewest_copies": 3, "may_fail": 0,
            "announces_drain": false, "replicas_differ": false, "stuck_replicas": [], "running_copies": [],
            "services": {}, "refused": [],
            "nodes": Vec::from_iter(nodes.iter().map(node)),
        });
        Self {
            cluster,
            survey,
            readiness: Readiness::Ready,
            starting: "",
            notices: AllNotices::default(),
        }
    }

    /// Three standard nodes, of which the last two are in these states.
    fn standard(second: &str, third: &str) -> Self {
        let roles = "mqtt,store";
        Self::of(&[
            ("a", roles, "alive"),
            ("b", roles, second),
            ("c", roles, third),
        ])
    }

    /// One node for clients and three for each kind of data, of which these are down.
    fn sub_clusters(down: &[&str]) -> Self {
        let groups = [
            ("mqtt", &["m1", "m2"][..]),
            ("sessions", &["s1", "s2", "s3"]),
            ("retained", &["k1", "k2", "k3"]),
            ("routes", &["r1", "r2", "r3"]),
        ];
        let state = |name| {
            if down.contains(&name) {
                "down"
            } else {
                "alive"
            }
        };
        let mut nodes = Vec::new();
        for (role, names) in groups {
            nodes.extend(names.iter().map(|name| (*name, role, state(*name))));
        }
        Self::of(&nodes)
    }

    /// Sets what a node has published.
    fn notice(&mut self, node: &str, notices: Value) {
        let notices: Notices = serde_json::from_value(notices).unwrap();
        self.notices.by_node.insert(node.to_owned(), notices);
    }

    fn health(&self) -> ClusterHealth {
        self.observe(assess)
    }

    fn observe<T>(&self, judge: impl FnOnce(&Observation<'_>) -> T) -> T {
        let cluster: Cluster = serde_json::from_value(self.cluster.clone()).unwrap();
        let named = |node: &Node| Some((node.id.clone(), node.name.clone()?));
        judge(&Observation {
            low_on_memory: &[],
            notices: &self.notices,
            readiness: self.readiness,
            own: OwnNode::default(),
            cluster: Some(&cluster),
            survey: Some(&self.survey),
            starts: &Starts::of(cluster.nodes.iter().filter(|it| it.id != self.starting)),
            names: &cluster.nodes.iter().filter_map(named).collect(),
        })
    }

    #[track_caller]
    fn assert(&self, state: HealthState, messages: &[&str]) {
        let health = self.health();
        let found: Vec<_> = health.causes.iter().map(|it| &*it.message).collect();
        assert_eq!((health.state, &found[..]), (state, messages));
    }
}

fn range(service: &str, voters: &[&str]) -> Range {
    let range = json!({
        "id": "1", "service": service, "start": "", "term": 1, "voters": voters,
        "learners": [], "joining": [], "leaving": [], "behind": [],
    });
    serde_json::from_value(range).unwrap()
}

#[test]
fn three_nodes_are_degraded_without_one_and_down_without_two() {
    Scene::standard("alive", "alive").assert(Healthy, &[]);
    let effect = "all data is available, but no further node may fail";
    Scene::standard("alive", "down").assert(Degraded, &[&format!("node c is down; {effect}")]);
    Scene::standard("left", "alive").assert(Degraded, &[&format!("node b was stopped; {effect}")]);
    let mut scene = Scene::standard("suspect", "suspect");
    let outage = "most replicas of sessions, retained, routes and registry cannot be reached, so clients cannot connect, \
                  subscribe or publish reliably";
    scene.assert(Down, &[outage, "nodes b and c do not answer"]);
    scene.readiness = Readiness::CutOff;
    let kinds: Vec<_> = (scene.health().causes.into_iter().map(|it| it.kind)).collect();
    assert_eq!(kinds, ["no_majority", "cut_off", "node_down"]);
}

#[test]
fn a_voter_that_the_membership_has_forgotten_is_still_missed() {
    let mut scene = Scene::standard("alive", "down");
    scene.cluster["nodes"].as_array_mut().unwrap().pop();
    assert_eq!(scene.health().state, Degraded);
    assert!(
        scene.health().causes[0]
            .message
            .starts_with("node c is down")
    );
}

#[test]
fn a_dead_node_without_copies_is_only_a_remark() {
    let remark = "node m2 is down, but has no replica of the data";
    Scene::sub_clusters(&["m2"]).assert(Healthy, &[remark]);
    // The cluster has replaced the copies of this node.
    let mut scene = Scene::standard("alive", "alive");
    let mut replaced = scene.cluster["nodes"][1].clone();
    (replaced["id"], replaced["state"]) = (json!("0123456789"), json!("down"));
    scene.cluster["nodes"]
        .as_array_mut()
        .unwrap()
        .push(replaced);
    let remark = "node b (01234567) is down, but has no replica of the data";
    scene.assert(Healthy, &[remark]);
}

#[test]
fn only_the_sub_cluster_of_retained_messages_may_be_lost_without_an_outage() {
    let outage = "most replicas of sessions cannot be reached, so clients cannot connect, and messages cannot be queued";
    Scene::sub_clusters(&["s1", "s3"]).assert(Down, &[outage, "nodes s1 and s3 are down"]);
    let outage = "no running node has a replica of retained, so clients are served without retained messages";
    let absent = "nodes k1, k2 and k3 are down";
    Scene::sub_clusters(&["k1", "k2", "k3"]).assert(Degraded, &[outage, absent]);
    assert_eq!(Scene::sub_clusters(&["r1", "r2"]).health().state, Down);
    let one_of_each = Scene::sub_clusters(&["s1", "k1", "r1"]);
    assert_eq!(one_of_each.health().state, Degraded);
}

#[test]
fn ranges_that_a_running_node_has_not_reported_count_as_lost_only_after_a_while() {
    let mut scene = Scene::sub_clusters(&["k1"]);
    scene.survey.ranges.retain(|it| it.0.service != "inbox");
    scene.survey.uncovered.push(("inbox", Duration::ZERO));
    scene.survey.silent = BTreeSet::from(["s1", "s2", "s3"].map(str::to_owned));
    assert_eq!(scene.health().state, Degraded);
    scene.survey.uncovered[0].1 = Duration::from_secs(10);
    assert_eq!(scene.health().causes[0].kind, "no_copy");
}

#[test]
fn an_election_is_an_outage_only_if_it_lasts() {
    let mut scene = Scene::standard("alive", "alive");
    let electing = range("inbox", &["a", "b", "c"]);
    scene.survey.ranges.push((electing, Duration::from_secs(9)));
    scene.assert(Healthy, &[]);
    scene.survey.ranges[4].1 = Duration::from_secs(10);
    let outage = "the nodes cannot elect a leader for 1 of 2 ranges of sessions, so clients cannot connect, and \
                  messages cannot be queued";
    scene.assert(Down, &[outage]);
}

#[test]
fn a_change_of_replicas_needs_a_majority_of_the_old_voters_too() {
    let mut scene = Scene::sub_clusters(&["s1", "s2"]);
    let (sessions, _) = scene.survey.ranges.last_mut().unwrap();
    sessions.joining = vec!["r1".to_owned(), "r2".to_owned()];
    sessions.leaving = vec!["s1".to_owned(), "s2".to_owned()];
    sessions.voters.extend(sessions.joining.clone());
    assert_eq!(scene.health().causes[0].kind, "no_majority");
}

#[test]
fn a_cluster_is_down_if_no_node_accepts_clients() {
    let stores = ["a", "b", "c"].map(|name| (name, "store", "alive"));
    let outage = "no node has the role mqtt, so clients cannot connect";
    Scene::of(&stores).assert(Down, &[outage]);
    let mut scene = Scene::sub_clusters(&["m2"]);
    scene.cluster["nodes"][0]["draining"] = json!(true);
    let outage =
        "clients cannot connect, because no node with the role mqtt accepts them: m1 and m2";
    assert_eq!(scene.health().causes[0].message, outage);
}

#[test]
fn unfit_nodes_and_missing_copies_degrade_a_cluster() {
    let mut scene = Scene::standard("alive", "alive");
    scene.survey.ranges[0].0.behind = vec!["b".to_owned()];
    let behind = "node b is catching up with the others; stop no node meanwhile";
    scene.assert(Degraded, &[behind]);
    scene.cluster["nodes"][1]["unfit"] = json!("full_disk");
    scene.assert(Degraded, &["node b has a nearly full disk"]);
    for node in [0, 2] {
        scene.cluster["nodes"][node]["unfit"] = json!("full_disk");
    }
    let full = "nodes a, b and c have a nearly full disk, so the cluster refuses messages that it would have to store";
    scene.assert(Degraded, &[full]);

    let node = |name| (name, "mqtt,store", "alive");
    for (nodes, state) in [
        (&[node("a")][..], Healthy),
        (&[node("a"), node("b")], Degraded),
    ] {
        let mut scene = Scene::of(nodes);
        scene.cluster["fewest_copies"] = json!(1);
        let few = "some data has only 1 of 3 replicas; add nodes that store data";
        scene.assert(state, &[few]);
    }
}

#[test]
fn a_node_that_is_alone_but_expects_others_is_degraded_and_names_the_refusal() {
    let mut scene = Scene::of(&[("a", "mqtt,store", "alive")]);
    scene.cluster["fewest_copies"] = json!(1);
    scene.cluster["refused"] = json!([{"address": "10.0.0.2:1", "reason": "was refused"}]);
    let own = OwnNode {
        expects_others: true,
        ..OwnNode::default()
    };
    let health = scene.observe(|seen| assess(&Observation { own, ..*seen }));
    assert_eq!(health.state, Degraded);
    let message = &health.causes[0].message;
    assert!(message.contains("with 10.0.0.2:1 was refused"), "{message}");
}

#[test]
fn a_failing_job_is_one_warning_for_all_its_nodes() {
    let mut scene = Scene::standard("alive", "alive");
    for node in ["b", "c"] {
        scene.notice(node, json!({"failing_jobs": [["metering", "no answer"]]}));
    }
    let warning = "metering keeps failing on nodes b and c: no answer";
    scene.assert(Healthy, &[warning]);
    assert!(scene.health().causes[0].is_warning);
}

#[test]
fn a_running_node_that_is_low_on_memory_degrades_the_cluster() {
    let low_on_memory = &["b".to_owned(), "gone".to_owned()];
    let scene = Scene::standard("alive", "alive");
    let health = scene.observe(|seen| {
        assess(&Observation {
            low_on_memory,
            ..*seen
        })
    });
    assert_eq!(health.state, Degraded);
    assert_eq!(health.causes[0].message, format!("node b is {LOW_MEMORY}"));
}

#[test]
fn a_single_node_depends_on_its_readiness_and_its_disk() {
    let health = |readiness, is_disk_full, is_disk_hanging| {
        let health = assess(&Observation {
            low_on_memory: &[],
            notices: &AllNotices::default(),
            starts: &Starts::default(),
            readiness,
            own: OwnNode {
                has_listeners: true,
                expects_others: false,
                is_disk_full,
                is_disk_hanging,
            },
            cluster: None,
            survey: None,
            names: &BTreeMap::new(),
        });
        let kinds: Vec<_> = health.causes.into_iter().map(|it| it.kind).collect();
        format!("{} {}", health.state.name(), kinds.join(" "))
    };
    assert_eq!(health(Readiness::Ready, false, false), "healthy ");
    assert_eq!(health(Readiness::Ready, true, false), "degraded full_disk");
    assert_eq!(health(Readiness::Ready, false, true), "degraded slow_disk");
    assert_eq!(
        health(Readiness::Starting, false, false),
        "down not_running"
    );
}

#[test]
fn the_manual_lists_each_kind_and_has_its_page() {
    let read = |page: &str| {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/operating");
        std::fs::read_to_string(format!("{folder}/{page}")).unwrap()
    };
    let arms = include_str!("kind.rs").split("=> (").skip(1);
    let arms: Vec<Vec<_>> = arms.map(|arm| arm.split('"').collect()).collect();
    assert!(arms.len() > 15);
    for arm in arms {
        let (name, link) = (arm[1], arm[3]);
        assert!(read("health.md").contains(&format!("`{name}`")), "{name}");
        let (page, anchor) = link.split_once('#').unwrap_or((link, ""));
        let heading = format!("# {}", anchor.replace('-', " "));
        assert!(read(page).to_lowercase().contains(&heading), "{link}");
    }
}

#[test]
fn the_cluster_is_degraded_until_a_node_with_data_has_started() {
    let mut scene = Scene::sub_clusters(&[]);
    scene.starting = "s2";
    scene.assert(Degraded, &["node s2 is starting"]);
    scene.starting = "m2";
    scene.assert(Healthy, &["node m2 is starting"]);
}

#[test]
fn requests_give_up_only_on_a_service_that_cannot_elect_a_leader() {
    let outage = |mut scene: Scene, service, seconds| {
        let time = Duration::from_secs(seconds);
        scene.survey.ranges.iter_mut().for_each(|it| it.1 = time);
        scene.survey.uncovered.iter_mut().for_each(|it| it.1 = time);
        scene.observe(|seen| outage_of(seen, &[service]))
    };
    let cause = outage(Scene::standard("down", "suspect"), "inbox", 2).unwrap();
    assert!(cause.starts_with("nodes b and c are down"), "{cause}");
    assert_eq!(outage(Scene::standard("down", "suspect"), "inbox", 1), None);
    assert_eq!(outage(Scene::standard("down", "alive"), "inbox", 60), None);
    for down in [&["k1", "k2"][..], &["k1", "k2", "k3"]] {
        assert!(outage(Scene::sub_clusters(down), "retain", 2).is_some());
        assert_eq!(outage(Scene::sub_clusters(down), "registry", 60), None);
    }
}

#[test]
fn only_the_expired_certificate_of_a_listener_changes_the_state() {
    let mut scene = Scene::standard("alive", "alive");
    scene.notices.expired_of_tenants = 2;
    scene.notice("a", json!({"a_field_of_a_later_version": 1}));
    scene.notice(
        "b",
        json!({"busy_logins": 7, "expired_of_others": ["ca.pem"]}),
    );
    scene.notice(
        "c",
        json!({"busy_logins": 30, "slow_logins": 9, "failing_reloads": [["the reload", "no key"]]}),
    );
    scene.assert(
        Healthy,
        &[
            "a certificate in ca.pem on node b has expired, so peers may refuse it; renew the certificate",
            "the reload has failed on node c, so the previous content stays in use and a restart may fail: no key",
            "hosts or authorities of tenants have an expired certificate (2 in all); `bifrust dashboard` lists them",
            "nodes b and c refused 37 logins as busy in the last minute",
            "9 logins on node c waited at least 2 s in the last minute",
        ],
    );
    assert!(scene.health().causes.iter().all(|it| it.is_warning));

    scene.notices = AllNotices::default();
    for node in ["b", "c"] {
        scene.notice(node, json!({"expired_of_listeners": ["tls.pem"]}));
    }
    let expired = "the certificate in tls.pem on nodes b and c has expired, so clients refuse its listener; renew the \
                   certificate";
    scene.assert(Degraded, &[expired]);
    assert!(!scene.health().causes[0].is_warning);
}

#[test]
fn routes_that_do_not_fit_are_a_warning_with_their_reads() {
    let mut scene = Scene::standard("alive", "alive");
    scene.notice("a", json!({"partial_tenants": 1, "missed_routes": 40}));
    scene.notice("c", json!({"partial_tenants": 2, "missed_routes": 2}));
    let warning = "the routes of a tenant do not fit into the memory of nodes a and c, which caused 42 reads in the last \
                   minute; raise limits.memory_limit if messages wait for these reads";
    scene.assert(Healthy, &[warning]);
}

#[test]
fn the_registry_warns_from_four_fifths_of_each_limit() {
    let mut scene = Scene::standard("alive", "alive");
    let registry = &mut scene.notices.registry;
    (registry.tenants.used, registry.tenants.max) = (79, 100);
    (registry.bytes.used, registry.bytes.max) = (599, 1000);
    registry.tenant_keys_bytes_max = 750;
    scene.assert(Healthy, &[]);
    scene.notices.registry.tenants.used += 1;
    scene.notices.registry.bytes.used += 1;
    scene.assert(
        Healthy,
        &[
            "users, keys and objects take 80 % of the room that tenants may fill in the registry; raise limits.registry_bytes",
            "the number of tenants is at 80 % of its limit; raise limits.max_tenants",
        ],
    );
}

#[test]
fn a_backup_is_overdue_only_if_there_was_one_or_a_config_expects_one() {
    const DAY: u64 = 86_400;
    let ago = |days: u64| json!({"last_backup": (100 - days) * DAY});
    let due = |day: u64| json!({"schedule": {"due_at": day * DAY}});
    let limit = |days: u64| json!({"backup_overdue_seconds": days * DAY});
    for (first, second, is_overdue) in [
        (json!({}), json!({}), false),
        (ago(8), json!({}), false),
        (ago(9), json!({}), true),
        (ago(9), ago(1), false),
        (ago(9), limit(0), false),
        (ago(9), limit(30), false),
        (ago(2), limit(1), true),
        (json!({}), limit(1), true),
        (json!({}), limit(0), false),
        (due(99), json!({}), true),
        (due(99), due(101), false),
        (due(120), ago(9), false),
        (due(120), limit(1), true),
    ] {
        let case = format!("{first} and {second}");
        let mut scene = Scene::standard("alive", "alive");
        scene.notices.now = 100 * DAY;
        scene.notice("a", first);
        scene.notice("b", second);
        let health = scene.health();
        let has_warning = health.causes.iter().any(|it| it.kind == "backup_overdue");
        assert_eq!((health.state, has_warning), (Healthy, is_overdue), "{case}");
    }
}

#[test]
fn a_failed_backup_is_a_warning_until_any_node_succeeds() {
    for (succeeded_at, has_warning) in [(0, true), (50, true), (70, false)] {
        let mut scene = Scene::standard("alive", "alive");
        scene.notice(
            "a",
            json!({"schedule": {"failure": [60, "the bucket is gone"]}}),
        );
        scene.notice("b", json!({"schedule": {"succeeded_at": succeeded_at}}));
        let health = scene.health();
        let mut warnings = health.causes.iter().filter(|it| it.kind == "backup_failed");
        assert_eq!(
            (
                health.state,
                warnings.any(|it| it.message.ends_with("the bucket is gone"))
            ),
            (Healthy, has_warning)
        );
    }
}

#[test]
fn a_section_must_be_the_same_only_on_the_nodes_that_have_it() {
    for (other, has_warning) in [
        (json!({"oidc": "1"}), false),
        (json!({"backup": "2"}), false),
        (json!({"oidc": "2"}), true),
    ] {
        let mut scene = Scene::standard("alive", "alive");
        scene.notice("a", json!({"sections": {"oidc": "1"}}));
        scene.notice("b", json!({"sections": other}));
        let health = scene.health();
        let is_named = health
            .causes
            .iter()
            .any(|it| it.message.contains("section [oidc]"));
        assert_eq!((health.state, is_named), (Healthy, has_warning));
    }
}
