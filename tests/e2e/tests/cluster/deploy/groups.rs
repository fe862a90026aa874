//! What the chart renders for groups of nodes, and which layouts it refuses.

use bifrust_e2e::page::Page;
use serde_json::{Value, json};

use crate::deploy::chart::{Chart, Manifests, selects};
use crate::deploy::{items, text};

/// The example of docs/operating/kubernetes.md.
fn values_of_page(chart: &Chart) -> Value {
    let section = Page::read("docs/operating/kubernetes.md").section("Groups of nodes");
    chart.parse(&section.blocks("yaml")[0]).0.remove(0)
}

/// The names of the groups whose pods an object selects; `first` for the first nodes.
fn selected<'a>(release: &'a Manifests, kind: &str, suffix: &str) -> Vec<&'a str> {
    let object = release.get(kind, &format!("mqtt-bifrust{suffix}"));
    let workloads = release.workloads().into_iter();
    let pods = workloads.map(|it| &it["spec"]["template"]);
    let group = |pod: &'a Value| pod["metadata"]["labels"]["bifrust/group"].as_str();
    let pods = pods.filter(|pod| selects(object, pod));
    pods.map(|pod| group(pod).unwrap_or("first")).collect()
}

#[test]
fn each_object_selects_the_groups_that_it_is_for() {
    let chart = Chart::new();
    let mut values = values_of_page(&chart);
    values["podMonitor"] = json!({"enabled": true});
    let release = chart.render(&values);
    let objects = release.0.iter().filter(|it| it["kind"] != "PodMonitor");
    let objects: Vec<_> = objects.collect();
    let valid = chart.validate(&objects);
    assert_eq!(valid.code, 0, "{valid:?}");

    let all = ["first", "retained", "sessions", "edge"];
    for (kind, suffix, groups) in [
        ("Service", "", &all[3..]),
        ("Service", "-api", &all[..]),
        ("Service", "-nodes", &all[..3]),
        ("PodMonitor", "", &all[..]),
        ("PodDisruptionBudget", "", &all[..3]),
        ("PodDisruptionBudget", "-edge", &all[3..]),
        ("StatefulSet", "-sessions", &all[2..3]),
        ("Deployment", "-edge", &all[3..]),
    ] {
        assert_eq!(selected(&release, kind, suffix), groups, "{kind} {suffix}");
    }

    let specs: Vec<_> = release.workloads().iter().map(|it| &it["spec"]).collect();
    let of_each = |path: &str| -> Value {
        let found = specs.iter().map(|spec| spec.pointer(path).cloned());
        found.collect()
    };
    assert_eq!(of_each("/replicas"), json!([3, 3, 6, null]));
    assert_eq!(
        of_each("/volumeClaimTemplates/0/spec/resources/requests/storage"),
        json!(["10Gi", "10Gi", "100Gi", null])
    );
    assert_eq!(
        of_each("/template/spec/containers/0/resources/limits/memory"),
        json!(["2Gi", "2Gi", "2Gi", "8Gi"])
    );
    let founds = specs.iter().map(|spec| {
        let mut variables = items(&spec["template"]["spec"]["containers"][0]["env"]).iter();
        variables.any(|it| text(&it["name"]).ends_with("EXPECT"))
    });
    assert_eq!(Vec::from_iter(founds), [true, false, false, false]);
    let autoscaler = &release.get("HorizontalPodAutoscaler", "mqtt-bifrust-edge")["spec"];
    assert_eq!(autoscaler["scaleTargetRef"]["name"], "mqtt-bifrust-edge");
    assert_eq!(autoscaler["maxReplicas"], 50);
}

/// Kubernetes refuses to change these fields.
#[test]
fn the_selector_and_the_claims_are_those_of_earlier_charts() {
    // `helm upgrade --reuse-values` passes no defaults for values that are new.
    let release = Chart::new().render(&json!({"roles": null, "groups": null}));
    let labels = json!({"app.kubernetes.io/name": "bifrust", "app.kubernetes.io/instance": "mqtt"});
    let set = &release.get("StatefulSet", "mqtt-bifrust")["spec"];
    assert_eq!(set["selector"], json!({"matchLabels": labels}));
    assert_eq!(set["serviceName"], "mqtt-bifrust-nodes");
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}});
    assert_eq!(
        set["volumeClaimTemplates"],
        json!([{"metadata": {"name": "data"}, "spec": claim}])
    );
}

#[test]
fn layouts_that_cannot_work_are_refused() {
    let chart = Chart::new();
    let named = |name: &str| json!({"groups": {name: {"roles": ["mqtt"]}}});
    let group = |group: Value| json!({"groups": {"a": group}});
    let scaled = json!({"enabled": true, "maxReplicas": 5});
    for (values, expected) in [
        (json!({"roles": ["store"]}), "no node has the role mqtt"),
        (json!({"roles": ["mqtt"]}), "they must store data"),
        (
            json!({"roles": ["mqtt", "routes", "sessions"]}),
            "0 nodes have the role retained",
        ),
        (
            json!({"roles": ["mqtt", "routes", "retained"], "groups": {"a": {"roles": ["sessions"], "replicas": 2}}}),
            "2 nodes have the role sessions",
        ),
        (
            json!({"replicas": 1, "groups": {"a": {"roles": ["store"]}}}),
            "with groups, use 3 or more",
        ),
        (group(json!({"roles": ["edge"]})), "/groups/a/roles/0"),
        (group(json!({"replicas": 3})), "roles"),
        (named("Edge"), "lower-case letters"),
        (named("connect"), "is not \"connect\""),
        (named(&"a".repeat(40)), "more than the 52 characters"),
        (
            group(json!({"roles": ["mqtt", "routes"], "autoscaling": scaled})),
            "only with roles: [mqtt]",
        ),
        (
            group(json!({"roles": ["mqtt"], "autoscaling": {"enabled": true}})),
            "set maxReplicas",
        ),
        (
            group(json!({"roles": ["mqtt"], "autoscaling": scaled, "resources": {}})),
            "resources.requests.cpu",
        ),
        (
            group(json!({"roles": ["mqtt"], "persistence": {"size": "1Gi"}})),
            "only for groups that store data",
        ),
    ] {
        let output = chart.template(&values);
        assert!(
            output.code != 0 && output.stderr.contains(expected),
            "{values}: {output:?}"
        );
    }
}

/// A Deployment does not count the pods that drain. Only the wait for the new pods holds the next quarter back.
#[test]
fn a_quarter_of_the_client_pods_has_stopped_before_the_next_one_drains() {
    let edge = json!({"roles": ["mqtt"], "replicas": 8, "drain": {"timeoutSeconds": 900}});
    let release = Chart::new().render(&json!({"groups": {"edge": edge}}));
    let spec = &release.get("Deployment", "mqtt-bifrust-edge")["spec"];
    assert_eq!(
        spec["strategy"]["rollingUpdate"],
        json!({"maxSurge": "25%", "maxUnavailable": 0})
    );
    let grace = &spec["template"]["spec"]["terminationGracePeriodSeconds"];
    assert_eq!(spec["minReadySeconds"], *grace);
    // Kubernetes refuses a shorter deadline.
    assert!(spec["progressDeadlineSeconds"].as_u64() > grace.as_u64());
}
