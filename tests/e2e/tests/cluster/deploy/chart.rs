//! Renders the Helm chart, and checks the manifests against the schemas of Kubernetes.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::tools;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::deploy::{in_repository, items, output_of, text};

/// The oldest version that Chart.yaml allows, and the newest whose schemas the validator has.
const KUBERNETES: [&str; 2] = ["1.25", "1.37"];

pub(crate) struct Chart {
    helm: PathBuf,
    python: PathBuf,
}

/// The objects of a release.
pub(crate) struct Manifests(pub(crate) Vec<Value>);

impl Manifests {
    #[track_caller]
    pub(crate) fn get(&self, kind: &str, name: &str) -> &Value {
        let is_it = |it: &&Value| it["kind"] == kind && it["metadata"]["name"] == name;
        self.0
            .iter()
            .find(is_it)
            .unwrap_or_else(|| panic!("no {kind} {name}"))
    }

    pub(crate) fn all(&self, kind: &str) -> Vec<&Value> {
        self.0.iter().filter(|it| it["kind"] == kind).collect()
    }

    /// The StatefulSets and Deployments.
    pub(crate) fn workloads(&self) -> Vec<&Value> {
        [self.all("StatefulSet"), self.all("Deployment")].concat()
    }

    /// The template of the pods of the first nodes.
    pub(crate) fn pod(&self) -> &Value {
        &self.all("StatefulSet")[0]["spec"]["template"]
    }
}

/// Whether the selector of a service, budget, monitor or workload matches the pods of this template.
pub(crate) fn selects(object: &Value, pod: &Value) -> bool {
    let selector = &object["spec"]["selector"];
    let labels = selector.get("matchLabels").unwrap_or(selector).as_object();
    let mut labels = labels.expect("labels").iter();
    labels.all(|(name, value)| pod["metadata"]["labels"][name] == *value)
}

impl Chart {
    pub(crate) fn new() -> Self {
        Self {
            python: tools::python("kubernetes"),
            helm: tools::program("helm"),
        }
    }

    /// Renders the release `mqtt` in the namespace `iot`, without asking any cluster.
    pub(crate) fn template(&self, values: &Value) -> Output {
        self.template_with(values, |_| {})
    }

    /// The same with further arguments and variables for Helm.
    pub(crate) fn template_with(
        &self,
        values: &Value,
        prepare: impl FnOnce(&mut Command),
    ) -> Output {
        let mut helm = Command::new(&self.helm);
        helm.args(["template", "mqtt", "--namespace", "iot", "--values", "-"]);
        prepare(&mut helm);
        run_command(
            helm.arg(in_repository("deploy/helm/bifrust")),
            &values.to_string(),
        )
    }

    pub(crate) fn render(&self, values: &Value) -> Manifests {
        self.rendered(&self.template(values))
    }

    /// The objects in the output of Helm, which must have succeeded.
    pub(crate) fn rendered(&self, rendered: &Output) -> Manifests {
        assert_eq!(rendered.code, 0, "{rendered:?}");
        self.parse(&rendered.stdout)
    }

    pub(crate) fn parse(&self, yaml: &str) -> Manifests {
        let to_json =
            "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin)), sys.stdout)";
        let json = output_of(Command::new(&self.python).args(["-c", to_json]), yaml);
        Manifests(serde_json::from_str(&json).expect("JSON"))
    }

    /// Validates strictly: unknown fields are errors.
    pub(crate) fn validate(&self, objects: &[&Value]) -> Output {
        let place = TempDir::new().expect("a folder");
        let file = place.path().join("manifests.yaml");
        let documents: Vec<_> = objects.iter().map(ToString::to_string).collect();
        fs::write(&file, documents.join("\n---\n")).expect("our own");
        let mut command = Command::new(self.python.with_file_name("kubernetes-validate"));
        command.args(KUBERNETES.map(|version| format!("--kubernetes-version={version}")));
        run_command(command.arg("--strict").arg(file), "")
    }
}

/// Values that take each branch which the defaults leave out.
fn all_options() -> Value {
    json!({
        "replicas": 5,
        "upgradeWhileUnready": true,
        "image": {"repository": "registry.example/bifrust", "tag": "1", "pullSecrets": ["pull"]},
        "firstUser": {"name": "acme/a: b", "existingSecret": "1"},
        "cluster": {"existingSecret": "key"},
        "metrics": {"existingSecret": "token"},
        "tls": {"secret": "tls", "keepPlainPorts": true},
        "api": {"tlsSecret": "tls", "hosts": ["api.example"]},
        "service": {"type": "LoadBalancer", "annotations": {"a": "1"}, "externalTrafficPolicy": "Local"},
        "ipv6": true,
        "persistence": {"size": "1Ti", "storageClass": "fast"},
        "drain": {"clientsPerSecond": 1_000_000},
        "podMonitor": {"enabled": true, "labels": {"release": "p"}, "tlsConfig": {"serverName": "api.example"}},
        "affinity": {"nodeAffinity": {}},
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
        "nodeSelector": {"disk": "fast"},
        "tolerations": [{"key": "mqtt", "operator": "Exists"}],
        "priorityClassName": "high",
        "podAnnotations": {"a": "1"},
        "podLabels": {"b": "2"},
        "extraEnv": [{"name": "A", "value": "1"}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    })
}

#[test]
fn the_manifests_are_valid_and_refer_to_each_other() {
    let chart = Chart::new();
    let mut lint = Command::new(&chart.helm);
    output_of(
        lint.args(["lint", "--strict"])
            .arg(in_repository("deploy/helm/bifrust")),
        "",
    );
    let alone = json!({"replicas": 1, "firstUser": {"name": ""}, "tls": {"secret": "tls"}, "metrics": {"public": true}});
    let releases = [json!({}), alone, all_options()].map(|values| chart.render(&values));
    assert_eq!(releases.each_ref().map(|it| it.0.len()), [11, 8, 9]);

    // Kubernetes itself has no schema of a PodMonitor.
    let objects = releases.iter().flat_map(|release| &release.0);
    let objects: Vec<_> = objects.filter(|it| it["kind"] != "PodMonitor").collect();
    let valid = chart.validate(&objects);
    assert_eq!(valid.code, 0, "{valid:?}");
    assert_eq!(
        valid.stdout.matches("passed").count(),
        objects.len() * KUBERNETES.len()
    );
    let mut misspelt = releases[0].all("StatefulSet")[0].clone();
    misspelt["spec"]["template"]["spec"]["containers"][0]["readynessProbe"] = json!({});
    assert_ne!(chart.validate(&[&misspelt]).code, 0);

    for release in &releases {
        let pod = release.pod();
        let ports = items(&pod["spec"]["containers"][0]["ports"]);
        let has_port = |name: &Value| ports.iter().any(|port| port["name"] == *name);
        for object in release
            .0
            .iter()
            .filter(|it| it["spec"]["selector"].is_object())
        {
            let spec = &object["spec"];
            assert!(selects(object, pod), "{object}");
            assert!(
                items(&spec["ports"])
                    .iter()
                    .all(|port| has_port(&port["targetPort"]))
            );
            assert!(
                items(&spec["podMetricsEndpoints"])
                    .iter()
                    .all(|it| has_port(&it["port"]))
            );
        }
    }
    let image = &releases[0].pod()["spec"]["containers"][0]["image"];
    assert_eq!(text(image), concat!("bifrust:", env!("CARGO_PKG_VERSION")));
    let drain =
        &releases[2].pod()["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"];
    assert_eq!(
        drain[3], "--rate=1000000",
        "Helm prints large numbers with an exponent"
    );
}

#[test]
fn the_connector_has_pods_that_no_service_of_the_broker_selects() {
    let chart = Chart::new();
    let connect =
        json!({"config": "[source]\nurl = \"mqtt://mqtt-bifrust\"", "replicas": 2, "secret": "1"});
    let release = chart.render(&json!({"connect": connect, "podMonitor": {"enabled": true}}));
    let [set, monitor] =
        ["StatefulSet", "PodMonitor"].map(|kind| release.get(kind, "mqtt-bifrust-connect"));
    let map = release.get(
        "ConfigMap",
        text(&set["spec"]["template"]["spec"]["volumes"][0]["configMap"]["name"]),
    );
    let valid = chart.validate(&[map, set]);
    assert_eq!(valid.code, 0, "{valid:?}");
    assert!(
        text(&map["data"]["connect.toml"])
            .ends_with("mqtt-bifrust\"\n[metrics]\naddress = \"0.0.0.0:8093\"\n")
    );
    let labels = &set["spec"]["template"]["metadata"]["labels"];
    assert_eq!(monitor["spec"]["selector"]["matchLabels"], *labels);
    for service in release.all("Service") {
        let name = "app.kubernetes.io/name";
        assert_ne!(service["spec"]["selector"][name], labels[name]);
    }
}

#[test]
fn the_api_is_reachable_while_no_pod_is_ready_and_clients_get_only_ready_pods() {
    let release = Chart::new().render(&json!({}));
    let lists_all = |name| release.get("Service", name)["spec"]["publishNotReadyAddresses"] == true;
    assert!(
        lists_all("mqtt-bifrust-api")
            && !lists_all("mqtt-bifrust-api-ready")
            && !lists_all("mqtt-bifrust")
    );
}

#[test]
fn openshift_chooses_the_ids_of_all_pods() {
    let values = json!({"openShift": true, "groups": {"edge": {"roles": ["mqtt"]}}, "connect": {"config": "[source]"}});
    let release = Chart::new().render(&values);
    let workloads = release.workloads().into_iter();
    let contexts = workloads.map(|it| &it["spec"]["template"]["spec"]["securityContext"]);
    let expected = json!({"runAsNonRoot": true, "fsGroupChangePolicy": "OnRootMismatch", "seccompProfile": {"type": "RuntimeDefault"}});
    assert_eq!(Vec::from_iter(contexts), [&expected; 3]);
}

#[test]
fn scaling_restarts_no_pod_and_a_new_config_restarts_all() {
    let chart = Chart::new();
    let pod = |values| chart.render(&values).pod().clone();
    let default = pod(json!({}));
    assert_eq!(default, pod(json!({"replicas": 1})));
    assert_eq!(default, pod(json!({"replicas": 4})));
    let groups =
        json!({"edge": {"roles": ["mqtt"]}, "more": {"roles": ["store"], "podLabels": {"a": "b"}}});
    assert_eq!(default, pod(json!({"groups": groups})));
    assert_ne!(
        default,
        pod(json!({"config": "[log]\nlevel = \"debug\"\n"}))
    );
}

#[test]
fn wrong_values_are_refused_with_their_name() {
    let chart = Chart::new();
    for (values, expected) in [
        (json!({"replicaCount": 3}), "replicaCount"),
        (json!({"replicas": 2}), "two nodes survive no failure"),
        (json!({"replicas": 33}), "raise replicas in an upgrade"),
        (json!({"tls": {"secretName": "t"}}), "secretName"),
        (json!({"firstUser": {"name": "a b/c"}}), "firstUser"),
        (
            json!({"service": {"externalTrafficPolicy": "Local"}}),
            "needs service.type",
        ),
        (
            json!({"api": {"tlsSecret": "t"}, "podMonitor": {"enabled": true}}),
            "set podMonitor.tlsConfig",
        ),
    ] {
        let output = chart.template(&values);
        assert!(
            output.code != 0 && output.stderr.contains(expected),
            "{values}: {output:?}"
        );
    }
}
