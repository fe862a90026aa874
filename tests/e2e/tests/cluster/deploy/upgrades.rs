//! Upgrades of the chart stop no two pods at once, and keep volumes and secrets. A stand-in for the Kubernetes API
//! answers Helm's `lookup` with the installed objects.

mod configs;

use std::fs;

use bifrust_e2e::broker::Output;
use bifrust_e2e::web::{Reply, WebServer};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::deploy::chart::{Chart, Manifests};
use crate::deploy::{items, text};

const REMOVED_AT: &str = "bifrust/pod-removed-at";

/// `installed` is a list of StatefulSets, Deployments, pods and secrets.
fn kubernetes(installed: Value) -> WebServer {
    WebServer::start(move |request| {
        let resources = |version: &str, kinds: &[&str]| {
            let resource = |kind: &&str| json!({"name": kind.to_lowercase() + "s", "kind": kind, "namespaced": true, "verbs": ["get"]});
            let resources: Vec<_> = kinds.iter().map(resource).collect();
            json!({"kind": "APIResourceList", "groupVersion": version, "resources": resources})
        };
        let group = |name: &str| json!({"name": name, "versions": [{"groupVersion": format!("{name}/v1"), "version": "v1"}]});
        let autoscaling = json!({"name": "autoscaling", "versions": [{"groupVersion": "autoscaling/v2", "version": "v2"}]});
        let path_of = |it: &Value| {
            let (kind, name) = (
                text(&it["kind"]).to_lowercase(),
                text(&it["metadata"]["name"]),
            );
            let version = text(&it["apiVersion"]);
            let root = if version == "v1" { "api" } else { "apis" };
            format!("/{root}/{version}/namespaces/iot/{kind}s/{name}")
        };
        let body = match request.path.split('?').next().unwrap_or_default() {
            "/version" => json!({"major": "1", "minor": "30", "gitVersion": "v1.30.0"}),
            "/api" => json!({"versions": ["v1"]}),
            "/apis" => json!({"groups": [group("apps"), group("policy"), autoscaling]}),
            "/api/v1" => resources("v1", &["Secret", "Service", "ConfigMap", "Pod"]),
            "/api/v1/namespaces/iot/secrets" => {
                json!({"apiVersion": "v1", "kind": "SecretList", "items": []})
            }
            "/apis/apps/v1" => resources("apps/v1", &["StatefulSet", "Deployment"]),
            "/apis/policy/v1" => resources("policy/v1", &["PodDisruptionBudget"]),
            "/apis/autoscaling/v2" => resources("autoscaling/v2", &["HorizontalPodAutoscaler"]),
            path => match items(&installed).iter().find(|it| path_of(it) == path) {
                Some(workload) => workload.clone(),
                None => return Reply::empty(404),
            },
        }
        .to_string();
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close";
        Reply::Raw(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into())
    })
}

/// Renders the chart for a cluster that has these objects.
fn upgrade(chart: &Chart, installed: &Value, values: &Value) -> Output {
    let server = kubernetes(installed.clone());
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": server.url("")}}],
        "contexts": [{"name": "test", "context": {"cluster": "test"}}],
    });
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("config");
    fs::write(&file, config.to_string()).expect("our own");
    chart.template_with(values, |helm| {
        helm.args([
            "--dry-run=server",
            "--is-upgrade",
            "--take-ownership",
            "--disable-openapi-validation",
        ]);
        helm.arg("--kubeconfig").arg(file);
        helm.env("KUBECACHEDIR", folder.path());
    })
}

/// The workloads when all their pods are up to date and ready. The StatefulSet of the first nodes comes first.
fn settled(release: &Manifests) -> Value {
    let settle = |workload: &Value| {
        let pods = workload["spec"]["replicas"].as_u64().unwrap_or(2);
        let mut workload = workload.clone();
        workload["spec"]["replicas"] = json!(pods);
        workload["metadata"]["generation"] = json!(7);
        workload["status"] = json!({
            "observedGeneration": 7, "replicas": pods, "readyReplicas": pods,
            "currentRevision": "a", "updateRevision": "a",
        });
        workload
    };
    release.workloads().into_iter().map(settle).collect()
}

#[track_caller]
fn refuses(chart: &Chart, installed: &Value, values: &Value, because: &str) {
    let output = upgrade(chart, installed, values);
    assert!(
        output.code != 0 && output.stderr.contains(because),
        "{values}: {output:?}"
    );
}

/// The workloads after an upgrade that must be allowed.
fn after(chart: &Chart, installed: &Value, values: &Value) -> Value {
    settled(&chart.rendered(&upgrade(chart, installed, values)))
}

#[test]
fn an_upgrade_that_could_stop_two_pods_at_once_is_refused() {
    let chart = Chart::new();
    let values = |replicas: u8, tag: &str| json!({"replicas": replicas, "image": {"tag": tag}});
    let five = settled(&chart.render(&values(5, "1")));
    after(&chart, &five, &values(40, "2"));
    refuses(
        &chart,
        &five,
        &values(4, "2"),
        "removes a pod and restarts the others",
    );
    refuses(&chart, &five, &values(3, "1"), "remove one at a time");

    for (field, value, because) in [
        ("readyReplicas", json!(4), "only 4 of 5 pods are ready"),
        ("observedGeneration", json!(6), "has not finished"),
        ("updateRevision", json!("b"), "has not finished"),
        ("replicas", json!(6), "has not finished"),
    ] {
        let mut unsettled = five.clone();
        unsettled[0]["status"][field] = value;
        refuses(&chart, &unsettled, &values(5, "2"), because);
        refuses(&chart, &unsettled, &values(4, "1"), because);
    }

    // An upgrade that stops no pod is allowed after a removal, and does not end the wait.
    let mut four = after(
        &chart,
        &after(&chart, &five, &values(4, "1")),
        &values(4, "1"),
    );
    refuses(&chart, &four, &values(3, "1"), "has removed a pod");
    refuses(&chart, &four, &values(4, "2"), "has removed a pod");
    let mut repair = values(4, "2");
    repair["upgradeWhileUnready"] = json!(true);
    after(&chart, &four, &repair);
    four[0]["metadata"]["annotations"][REMOVED_AT] = json!("1700000000");
    after(&chart, &four, &values(3, "1"));
}

#[test]
fn clients_keep_a_group_that_serves_them() {
    let chart = Chart::new();
    let standard = settled(&chart.render(&json!({})));
    let edge = json!({"edge": {"roles": ["mqtt"]}});
    let split = json!({"roles": ["store"], "groups": edge});
    let no_pod = "takes the role mqtt from all pods";
    refuses(&chart, &standard, &split, no_pod);
    let mut both = after(&chart, &standard, &json!({"groups": edge}));
    let running = after(&chart, &both, &split);
    both[1]["status"]["readyReplicas"] = json!(0);
    refuses(&chart, &both, &split, no_pod);

    let scaled = json!({"roles": ["mqtt"], "autoscaling": {"enabled": true, "maxReplicas": 9}});
    let with = |groups: Value| json!({"roles": ["store"], "groups": groups});
    refuses(
        &chart,
        &running,
        &with(json!({"edge": scaled})),
        "to one pod",
    );
    let only_new = with(json!({"new": scaled}));
    refuses(&chart, &running, &only_new, no_pod);
    let two = with(json!({"edge": edge["edge"], "new": scaled}));
    after(&chart, &after(&chart, &running, &two), &only_new);
}

#[test]
fn groups_with_the_same_data_stop_their_pods_in_turn() {
    let chart = Chart::new();
    let values = |roles: &str, group: Value, tag: &str| json!({"roles": ["mqtt", roles, "retained"], "groups": {"sessions": group}, "image": {"tag": tag}});
    let group = |replicas: u8, paused: bool| json!({"roles": ["sessions"], "replicas": replicas, "paused": paused});
    let apart = settled(&chart.render(&values("routes", group(3, false), "1")));
    after(&chart, &apart, &values("routes", group(3, false), "2"));

    let shared = settled(&chart.render(&values("store", group(3, false), "1")));
    let newer = values("store", group(3, false), "2");
    refuses(&chart, &shared, &newer, "paused=true");
    let narrower = values("routes", group(3, false), "2");
    refuses(&chart, &shared, &narrower, "paused=true");
    let mut paused = after(&chart, &shared, &values("store", group(3, true), "2"));
    assert_eq!(
        paused[1]["spec"]["updateStrategy"]["rollingUpdate"]["partition"],
        3
    );
    paused[1]["status"]["updateRevision"] = json!("b");
    after(&chart, &paused, &newer);
    paused[0]["status"]["updateRevision"] = json!("b");
    refuses(&chart, &paused, &newer, "has not finished");

    // A group loses its data by being removed, or by another role.
    for gone in [Value::Null, json!({"roles": ["mqtt"]})] {
        refuses(
            &chart,
            &shared,
            &values("store", gone, "1"),
            "one at a time",
        );
    }
    let fewer = after(&chart, &shared, &values("store", group(2, false), "1"));
    let last = values("store", group(1, false), "1");
    refuses(&chart, &fewer, &last, "has removed a pod");
}

/// Makes these pods of the three first nodes unready.
fn with_unready(installed: &Value, unready: &[usize]) -> Value {
    let pods = (0..3).map(|number| {
        let status = if unready.contains(&number) { "False" } else { "True" };
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("mqtt-bifrust-{number}")},
            "status": {"conditions": [{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": status}]},
        })
    });
    let mut objects: Value = items(installed).iter().cloned().chain(pods).collect();
    objects[0]["status"]["readyReplicas"] = json!(3 - unready.len());
    objects
}

fn strategy(workload: &Value) -> &Value {
    &workload["spec"]["updateStrategy"]["type"]
}

/// Kubernetes begins with the last pod of a StatefulSet, even if another one is not ready.
#[test]
fn a_repair_stops_no_healthy_pod_before_the_broken_one() {
    let chart = Chart::new();
    let repair = json!({"image": {"tag": "2"}, "upgradeWhileUnready": true});
    let three = settled(&chart.render(&json!({})));
    let mut held = after(&chart, &with_unready(&three, &[0]), &repair);
    assert_eq!(strategy(&held[0]), "OnDelete");
    held[0]["status"]["updateRevision"] = json!("b");

    for (installed, unready, expected) in [
        (&three, &[2][..], "RollingUpdate"),
        (&three, &[0, 2], "OnDelete"),
        (&held, &[0], "OnDelete"),
    ] {
        let next = after(&chart, &with_unready(installed, unready), &repair);
        assert_eq!(strategy(&next[0]), expected, "{unready:?}");
    }
    let rest = after(&chart, &held, &json!({"image": {"tag": "2"}}));
    assert_eq!(strategy(&rest[0]), "RollingUpdate");
}

#[test]
fn a_repair_stops_no_pod_of_a_group_while_another_group_stays_broken() {
    let chart = Chart::new();
    let values = |label: &str| json!({"groups": {"more": {"roles": ["store"], "podLabels": {"a": label}}}, "upgradeWhileUnready": true});
    let installed = with_unready(&settled(&chart.render(&values("1"))), &[2]);
    let held = after(&chart, &installed, &values("2"));
    assert_eq!(strategy(&held[1]), "OnDelete");
}

/// Kubernetes would refuse the StatefulSet only after Helm has changed the ConfigMap.
#[test]
fn other_volumes_are_refused_before_anything_changes() {
    let chart = Chart::new();
    let values = |persistence: Value| json!({"persistence": persistence, "groups": {"more": {"roles": ["store"]}}});
    let installed = settled(&chart.render(&values(json!({"size": "1536Mi"}))));
    after(&chart, &installed, &values(json!({"size": "1.5Gi"})));
    let faster = values(json!({"size": "1536Mi", "storageClass": "fast"}));
    refuses(&chart, &installed, &faster, "persistence.storageClass");
    let larger = values(json!({"size": "2Gi"}));
    let both = "mqtt-bifrust from 1536Mi to 2Gi, mqtt-bifrust-more from 1536Mi to 2Gi";
    refuses(&chart, &installed, &larger, both);

    // The procedure of the docs deletes the StatefulSets, and must not forget one.
    refuses(&chart, &json!([installed[1]]), &larger, "mqtt-bifrust-more");
}

/// Kubernetes refuses to change the type of a secret, and then keeps its data too.
#[test]
fn no_secret_is_replaced_by_a_new_random_one() {
    let chart = Chart::new();
    let blind = [(); 2].map(|()| chart.render(&json!({})));
    let installed = chart.rendered(&upgrade(&chart, &json!([]), &json!({})));
    for name in [
        "mqtt-bifrust-cluster",
        "mqtt-bifrust-first-user",
        "mqtt-bifrust-metrics",
    ] {
        let [first, second, usual] =
            [&blind[0], &blind[1], &installed].map(|it| &it.get("Secret", name)["type"]);
        assert_eq!(usual, "Opaque");
        assert!(first != second && first != usual, "{first} {second}");
    }
    for release in [&installed, &blind[0]] {
        let secrets = release.all("Secret");
        let upgraded = chart.rendered(&upgrade(&chart, &json!(secrets), &json!({})));
        assert_eq!(upgraded.all("Secret"), secrets);
    }
}
