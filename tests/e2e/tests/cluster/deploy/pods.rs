//! Starts the pods of the rendered chart as a kubelet would: with their variables, volumes, probes and pre-stop hook.

mod page;
mod roles;

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::ops::Range;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::run_command;
use bifrust_e2e::network::Network;
use bifrust_e2e::{Api, Carrier, Client, Connect, Publish, Version, tools};
use serde_json::{Value, json};

use crate::deploy::chart::{Chart, Manifests, selects};
use crate::deploy::container::{Container, user};
use crate::deploy::{items, output_of, text};

const NAME: &str = "mqtt-bifrust";

/// A release on a test network. The test's thread is on host 0.
struct Release<'a> {
    manifests: Manifests,
    network: &'a Network,
    pods: Vec<Container>,
    /// The name of each pod, and the template that it was made from.
    origins: Vec<(String, Value)>,
}

fn decoded(value: &Value) -> Vec<u8> {
    STANDARD.decode(text(value)).expect("Base64")
}

impl<'a> Release<'a> {
    fn new(manifests: Manifests, network: &'a Network) -> Self {
        Carrier::none_is_asked_for(); // clients use the chart's TCP port
        Self {
            manifests,
            network,
            pods: Vec::new(),
            origins: Vec::new(),
        }
    }

    /// Starts all pods at once, on the hosts from 1 on, and waits until they are ready.
    fn install(manifests: Manifests, network: &'a Network) -> Self {
        network.enter(0);
        let set = &manifests.get("StatefulSet", NAME)["spec"];
        assert_eq!(
            set["podManagementPolicy"], "Parallel",
            "no pod is ready alone"
        );
        let mut release = Self::new(manifests, network);
        let all = release.add_pods();
        release.start(all);
        release
    }

    fn spec(&self, ordinal: usize) -> &Value {
        &self.origins[ordinal].1["spec"]["containers"][0]
    }

    /// Creates the pods that the workloads lack, and returns their places in `pods`.
    fn add_pods(&mut self) -> Range<usize> {
        let first = self.pods.len();
        for workload in self.manifests.workloads() {
            for number in 0..workload["spec"]["replicas"].as_u64().expect("a number") {
                let name = format!("{}-{number}", text(&workload["metadata"]["name"]));
                if self.origins.iter().all(|(known, _)| *known != name) {
                    let template = workload["spec"]["template"].clone();
                    self.origins.push((name, template));
                }
            }
        }
        for ordinal in first..self.origins.len() {
            let mut pod = Container::new(self.network, ordinal + 1);
            pod.environment = self.environment(ordinal);
            let volumes = items(&self.origins[ordinal].1["spec"]["volumes"]);
            for mount in items(&self.spec(ordinal)["volumeMounts"]) {
                let volume = volumes.iter().find(|it| it["name"] == mount["name"]);
                self.mount(&pod, text(&mount["mountPath"]), volume);
            }
            self.pods.push(pod);
        }
        first..self.pods.len()
    }

    fn environment(&self, ordinal: usize) -> BTreeMap<String, String> {
        let (name, template) = &self.origins[ordinal];
        let (spec, container) = (&template["spec"], self.spec(ordinal));
        let mut environment = BTreeMap::new();
        assert!(container["command"].is_null() && container["args"].is_null());
        for id in ["runAsUser", "runAsGroup", "fsGroup"] {
            assert_eq!(spec["securityContext"][id], user());
        }
        for variable in items(&container["env"]) {
            let (from, of_map) = (
                &variable["valueFrom"],
                &variable["valueFrom"]["configMapKeyRef"],
            );
            let value = if let Some(value) = variable["value"].as_str() {
                let expand = |value: String, (name, known): (&String, &String)| {
                    value.replace(&format!("$({name})"), known)
                };
                environment.iter().fold(value.to_owned(), expand)
            } else if from["fieldRef"]["fieldPath"] == "metadata.name" {
                name.clone()
            } else if from["fieldRef"]["fieldPath"]
                == "metadata.labels['topology.kubernetes.io/zone']"
            {
                // Kubernetes passes a missing label as an empty text.
                ["", "eu-west-1a", "eu-west-1b"][ordinal % 3].to_owned()
            } else {
                let map = self.manifests.get("ConfigMap", text(&of_map["name"]));
                text(&map["data"][text(&of_map["key"])]).to_owned()
            };
            environment.insert(text(&variable["name"]).to_owned(), value);
        }
        environment
    }

    /// Fills a folder from a volume of the pod; `None` stands for the claimed one.
    fn mount(&self, pod: &Container, folder: &str, volume: Option<&Value>) {
        let Some(volume) = volume else {
            pod.mount_volume(folder, 0, 0o2775);
            return pod.mount_volume(&format!("{folder}/lost+found"), 0, 0o700);
        };
        if volume["emptyDir"].is_object() {
            pod.mount_volume(folder, 0, 0o2777);
        } else if let Some(name) = volume["secret"]["secretName"].as_str() {
            let mode = volume["secret"]["defaultMode"].as_u64().expect("a mode") as u32;
            for (key, value) in self.manifests.get("Secret", name)["data"]
                .as_object()
                .expect("data")
            {
                let path = pod.path(&format!("{folder}/{key}"));
                (fs::write(&path, decoded(value)))
                    .and_then(|()| chown(&path, None, Some(user())))
                    .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(mode)))
                    .expect("our own");
            }
        } else {
            let map = self
                .manifests
                .get("ConfigMap", text(&volume["configMap"]["name"]));
            for item in items(&volume["configMap"]["items"]) {
                let content = text(&map["data"][text(&item["key"])]);
                pod.write(
                    &format!("{folder}/{}", text(&item["path"])),
                    content.as_bytes(),
                );
            }
        }
    }

    /// Gives the headless service the present addresses, starts these pods, and waits until they are ready.
    fn start(&mut self, ordinals: impl Iterator<Item = usize> + Clone) {
        let headless = text(&self.manifests.get("StatefulSet", NAME)["spec"]["serviceName"]);
        let service = &self.manifests.get("Service", headless)["spec"];
        assert!(service["clusterIP"] == "None" && service["publishNotReadyAddresses"] == true);
        let seeds = self.behind(headless);
        for (pod, (name, _)) in self.pods.iter().zip(&self.origins) {
            let all = seeds
                .iter()
                .map(|at| (self.pods[*at].address, headless.to_owned()));
            let hosts: Vec<_> = all.chain([(pod.address, name.clone())]).collect();
            pod.set_hosts(&hosts);
        }
        ordinals
            .clone()
            .for_each(|ordinal| self.pods[ordinal].start());
        for ordinal in ordinals {
            let spec = self.spec(ordinal).clone();
            self.pods[ordinal].wait_until("the pod is ready", |pod| {
                passes(&spec, "readinessProbe", pod)
            });
        }
    }

    /// The pods that a service selects.
    fn behind(&self, service: &str) -> Vec<usize> {
        let service = self.manifests.get("Service", service);
        let is_selected = |ordinal: &usize| selects(service, &self.origins[*ordinal].1);
        (0..self.pods.len()).filter(is_selected).collect()
    }

    /// Upgrades to these values, and waits until the added pods are ready. The other pods stay as they are.
    fn upgrade(&mut self, chart: &Chart, values: &Value) {
        let more = chart.render(values);
        let objects = &mut self.manifests.0;
        objects.retain(|it| it["kind"] == "Secret"); // An upgrade keeps them.
        objects.extend(more.0.into_iter().filter(|it| it["kind"] != "Secret"));
        let new = self.add_pods();
        self.start(new);
    }

    fn pre_stop(&self, ordinal: usize) -> Command {
        let hook = items(&self.spec(ordinal)["lifecycle"]["preStop"]["exec"]["command"]);
        let hook: Vec<_> = hook.iter().map(text).collect();
        self.pods[ordinal].command(&hook)
    }

    /// Runs the pre-stop hook, and then stops the pod.
    fn delete(&mut self, ordinal: usize) {
        let (spec, pod) = (self.spec(ordinal), &self.pods[ordinal]);
        output_of(&mut self.pre_stop(ordinal), "");
        assert!(passes(spec, "livenessProbe", pod) && !passes(spec, "readinessProbe", pod));
        let grace = self.origins[ordinal].1["spec"]["terminationGracePeriodSeconds"].as_u64();
        self.pods[ordinal].stop(Duration::from_secs(grace.expect("seconds")));
    }

    fn password(&self) -> String {
        let secret = self.manifests.get("Secret", &format!("{NAME}-first-user"));
        String::from_utf8(decoded(&secret["data"]["password"])).expect("text")
    }

    fn connect(&self, ordinal: usize, connect: Connect) -> Client {
        let address = (
            self.pods[ordinal].address,
            port(self.spec(ordinal), &json!("mqtt-tcp")),
        );
        Client::connect(
            address.into(),
            &connect.user("first").password(self.password()),
        )
    }
}

/// The number of a container's port.
fn port(container: &Value, name: &Value) -> u16 {
    let port = items(&container["ports"])
        .iter()
        .find(|port| port["name"] == *name);
    port.and_then(|port| port["containerPort"].as_u64())
        .expect("a port") as u16
}

/// Whether a probe succeeds. The kubelet asks the pod's address, and checks no certificate.
fn passes(container: &Value, probe: &str, pod: &Container) -> bool {
    let get = &container[probe]["httpGet"];
    let (scheme, port, path) = (
        text(&get["scheme"]),
        port(container, &get["port"]),
        text(&get["path"]),
    );
    let mut curl = tools::command("curl");
    curl.args([
        "--fail",
        "--silent",
        "--insecure",
        "--noproxy",
        "*",
        "--max-time",
        "30",
    ]);
    run_command(
        curl.arg(format!("{scheme}://{}:{port}{path}", pod.address)),
        "",
    )
    .code
        == 0
}

#[test]
fn three_pods_keep_sessions_through_updates_new_addresses_and_scaling() {
    let (chart, network) = (Chart::new(), Network::new(6));
    let mut release = Release::install(chart.render(&json!({})), &network);
    let worker = || Connect::persistent(Version::V5, "worker");
    let publish = |release: &Release<'_>, ordinal, payload: &str| {
        let mut publisher = release.connect(ordinal, Connect::v5("publisher"));
        assert_eq!(publisher.publish(&Publish::new("jobs", payload).qos(1)), 0);
    };
    let mut client = release.connect(2, worker());
    client.subscribe("jobs", 1);

    // A rolling update. Each new pod has another address: the one that its predecessor in the update has freed.
    for (ordinal, host) in [(2, 5), (1, 3), (0, 2)] {
        release.delete(ordinal);
        publish(&release, (ordinal + 1) % 3, &format!("without {ordinal}"));
        release.pods[ordinal].move_to(&network, host);
        release.start(ordinal..=ordinal);
    }
    client.expect_disconnect(0x8B);

    // All machines fail, and the pods come back with each other's addresses.
    for (pod, host) in release.pods.iter_mut().zip([3, 5, 2]) {
        pod.kill();
        pod.move_to(&network, host);
    }
    release.start(0..3);

    release.upgrade(&chart, &json!({"replicas": 4}));
    publish(&release, 3, "four");
    let received = release.connect(3, worker()).receive_texts(4);
    assert_eq!(received, ["without 2", "without 1", "without 0", "four"]);
    release.delete(3);
}

#[test]
fn one_pod_does_not_wait_for_a_drain_and_grows_to_three_without_a_restart() {
    let (chart, network) = (Chart::new(), Network::new(4));
    let values = json!({"replicas": 1, "podMonitor": {"enabled": true}});
    let mut release = Release::install(chart.render(&values), &network);
    let scrape = &release.manifests.get("PodMonitor", NAME)["spec"]["podMetricsEndpoints"][0];
    let named = &scrape["authorization"]["credentials"];
    let token = decoded(
        &release.manifests.get("Secret", text(&named["name"]))["data"][text(&named["key"])],
    );
    let api = Api::at(
        (
            release.pods[0].address,
            port(release.spec(0), &scrape["port"]),
        )
            .into(),
    );
    assert_eq!(api.over_tcp().get("/metrics").status, 401);
    assert_eq!(
        api.with_key(&String::from_utf8_lossy(&token))
            .get("/metrics")
            .status,
        200
    );

    let mut client = release.connect(0, Connect::persistent(Version::V5, "worker"));
    client.subscribe("jobs", 1);
    let hook = run_command(&mut release.pre_stop(0), "");
    assert!(hook.stderr.contains("no other node"), "{hook:?}");

    release.upgrade(&chart, &json!({"replicas": 3}));
    let mut publisher = release.connect(2, Connect::v5("publisher"));
    assert_eq!(publisher.publish(&Publish::new("jobs", "three").qos(1)), 0);
    assert_eq!(client.receive_texts(1), ["three"]);
}

#[test]
fn one_pod_serves_clients_and_operators_with_the_certificate_of_a_secret() {
    let (chart, network) = (Chart::new(), Network::new(2));
    let api = format!("{NAME}-api.iot.svc");
    let issued = Authority::of_servers().issue(&Subject {
        hosts: &[NAME, &api],
        ..Subject::default()
    });
    let values =
        json!({"replicas": 1, "ipv6": true, "tls": {"secret": "tls"}, "api": {"tlsSecret": "tls"}});
    let mut manifests = chart.render(&values);
    let data =
        json!({"tls.crt": STANDARD.encode(issued.cert), "tls.key": STANDARD.encode(issued.key)});
    manifests
        .0
        .push(json!({"kind": "Secret", "metadata": {"name": "tls"}, "data": data}));
    let release = Release::install(manifests, &network);
    let pod = &release.pods[0];
    assert_eq!(pod.output("health"), "ready\n");

    let client = Container::new(&network, 0);
    client.set_hosts(&[(pod.address, format!("{NAME} {api}"))]);
    client.write("ca", Authority::of_servers().pem().as_bytes());
    let login = format!("-u first -P {} -t t", release.password());
    let [tls, wss] = ["mqtt-tls", "mqtt-wss"].map(|name| port(release.spec(0), &json!(name)));
    client.output(&format!(
        "pub -L mqtts://{NAME}:{tls} --cafile /ca {login} -m secure -q 1 -r"
    ));
    let received = client.output(&format!(
        "sub -L wss://{NAME}:{wss} --cafile /ca {login} -C 1 -W 60"
    ));
    assert_eq!(received, "secure\n");
    assert_ne!(
        client.run(&format!("pub -h {NAME} {login} -m plain")).code,
        0
    );

    // As in NOTES.txt.
    client.write(
        "key",
        pod.output("key create admin --role admin").as_bytes(),
    );
    let remote = format!("--api https://{api}:8091 --cafile /ca");
    assert!(
        client
            .output(&format!("user list {remote} --api-key-file /key"))
            .contains("first")
    );
    assert_ne!(client.run(&format!("user list {remote}")).code, 0);
    assert_eq!(client.output(&format!("health {remote}")), "ready\n");
}
