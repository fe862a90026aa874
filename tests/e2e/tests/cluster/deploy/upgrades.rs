//! The chart refuses upgrades that could stop two pods at once. A stand-in for the Kubernetes API answers Helm's
//! `lookup` with the installed StatefulSet.

use std::fs;

use bifrust_e2e::broker::Output;
use bifrust_e2e::web::{Reply, WebServer};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::deploy::chart::Chart;

const REMOVED_AT: &str = "bifrust/pod-removed-at";

fn kubernetes(installed: Value) -> WebServer {
    WebServer::start(move |request| {
        let resources = |version: &str, kinds: &[&str]| {
            let resource = |kind: &&str| json!({"name": kind.to_lowercase() + "s", "kind": kind, "namespaced": true, "verbs": ["get"]});
            let resources: Vec<_> = kinds.iter().map(resource).collect();
            json!({"kind": "APIResourceList", "groupVersion": version, "resources": resources})
        };
        let group = |name: &str| json!({"name": name, "versions": [{"groupVersion": format!("{name}/v1"), "version": "v1"}]});
        let body = match request.path.split('?').next().unwrap_or_default() {
            "/version" => json!({"major": "1", "minor": "30", "gitVersion": "v1.30.0"}),
            "/api" => json!({"versions": ["v1"]}),
            "/apis" => json!({"groups": [group("apps"), group("policy")]}),
            "/api/v1" => resources("v1", &["Secret", "Service", "ConfigMap"]),
            "/apis/apps/v1" => resources("apps/v1", &["StatefulSet"]),
            "/apis/policy/v1" => resources("policy/v1", &["PodDisruptionBudget"]),
            "/apis/apps/v1/namespaces/iot/statefulsets/mqtt-bifrust" => installed.clone(),
            _ => return Reply::empty(404),
        }
        .to_string();
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close";
        Reply::Raw(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into())
    })
}

/// Renders the chart for a cluster that has this StatefulSet.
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
            "--take-ownership",
            "--disable-openapi-validation",
        ]);
        helm.arg("--kubeconfig").arg(file);
        helm.env("KUBECACHEDIR", folder.path());
    })
}

/// The StatefulSet when all its pods are up to date and ready.
fn settled(set: &Value) -> Value {
    let (mut set, pods) = (set.clone(), &set["spec"]["replicas"]);
    set["metadata"]["generation"] = json!(7);
    set["status"] = json!({
        "observedGeneration": 7, "replicas": pods, "readyReplicas": pods,
        "currentRevision": "a", "updateRevision": "a",
    });
    set
}

#[test]
fn an_upgrade_that_could_stop_two_pods_at_once_is_refused() {
    let chart = Chart::new();
    let refuses = |installed: &Value, values: &Value, because: &str| {
        let output = upgrade(&chart, installed, values);
        assert!(
            output.code != 0 && output.stderr.contains(because),
            "{values}: {output:?}"
        );
    };
    let after = |installed: &Value, values: &Value| {
        settled(
            chart
                .rendered(&upgrade(&chart, installed, values))
                .all("StatefulSet")[0],
        )
    };
    let values = |replicas: u8, tag: &str| json!({"replicas": replicas, "image": {"tag": tag}});
    let five = settled(chart.render(&values(5, "1")).all("StatefulSet")[0]);
    after(&five, &values(6, "2"));
    refuses(
        &five,
        &values(4, "2"),
        "removes a pod and restarts the others",
    );
    refuses(&five, &values(3, "1"), "remove one at a time");

    for (field, value, because) in [
        ("readyReplicas", json!(4), "only 4 of 5 pods are ready"),
        ("observedGeneration", json!(6), "has not finished"),
        ("updateRevision", json!("b"), "has not finished"),
        ("replicas", json!(6), "has not finished"),
    ] {
        let mut unsettled = five.clone();
        unsettled["status"][field] = value;
        refuses(&unsettled, &values(5, "2"), because);
        refuses(&unsettled, &values(4, "1"), because);
    }

    // An upgrade that stops no pod is allowed after a removal, and does not end the wait.
    let mut four = after(&after(&five, &values(4, "1")), &values(4, "1"));
    refuses(&four, &values(3, "1"), "has removed a pod");
    refuses(&four, &values(4, "2"), "has removed a pod");
    let mut repair = values(4, "2");
    repair["upgradeWhileUnready"] = json!(true);
    after(&four, &repair);
    four["metadata"]["annotations"][REMOVED_AT] = json!("1700000000");
    after(&four, &values(3, "1"));
}
