//! Starts the services of the compose files as `docker compose config` resolves them.

use std::time::Duration;

use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::network::Network;
use bifrust_e2e::tools;
use serde_json::Value;

use crate::deploy::container::{Container, user};
use crate::deploy::{in_repository, items, text};

const VARIABLES: [(&str, &str); 2] = [
    ("BIFRUST_FIRST_PASSWORD", "s3cret"),
    ("BIFRUST_CLUSTER_KEY", "0123456789abcdef0123456789abcdef"),
];

fn resolve(project: &str, variables: &[(&str, &str)]) -> Output {
    let mut command = tools::command("docker-compose");
    command.current_dir(in_repository("deploy/compose").join(project));
    command.env_clear().envs(variables.iter().copied());
    run_command(command.args(["config", "--format", "json"]), "")
}

/// A service of a compose file, and its container.
struct Service {
    spec: Value,
    container: Container,
}

impl Service {
    fn wait_healthy(&mut self) {
        let check: Vec<_> = items(&self.spec["healthcheck"]["test"])
            .iter()
            .map(text)
            .collect();
        assert_eq!(check[0], "CMD", "the image has no shell");
        let is_healthy = |it: &Container| run_command(&mut it.command(&check[1..]), "").code == 0;
        self.container.wait_until("it is healthy", is_healthy);
    }

    fn stop(&mut self) {
        let seconds = text(&self.spec["stop_grace_period"]).trim_end_matches('s');
        self.container
            .stop(Duration::from_secs(seconds.parse().expect("seconds")));
    }

    /// The flags with which the first user reaches the first published port.
    fn login(&self) -> String {
        let (host, port) = (self.container.address, &self.spec["ports"][0]["target"]);
        format!("-h {host} -p {port} -u first -P s3cret")
    }
}

/// Starts a project on the hosts from 1 on; host 0 has the returned container, for clients.
fn up(project: &str, network: &Network) -> (Container, Vec<Service>) {
    let output = resolve(project, &VARIABLES);
    assert_eq!((output.code, &output.stderr[..]), (0, ""));
    let config: Value = serde_json::from_str(&output.stdout).expect("JSON");
    let specs = config["services"].as_object().expect("services");
    let hosts: Vec<_> = (1..)
        .map(|host| network.address(host))
        .zip(specs.keys().cloned())
        .collect();
    let start = |(host, spec): (usize, &Value)| {
        assert_eq!(
            spec["image"],
            concat!("bifrust:", env!("CARGO_PKG_VERSION"))
        );
        assert!(spec["command"].is_null() && spec["entrypoint"].is_null());
        let mut container = Container::new(network, host);
        container.set_hosts(&hosts);
        for (name, value) in spec["environment"].as_object().expect("variables") {
            container
                .environment
                .insert(name.clone(), text(value).to_owned());
        }
        let options = format!(":uid={0},gid={0},mode=0700", user());
        let in_memory = || text(&spec["tmpfs"][0]).strip_suffix(&options);
        let folder = spec["volumes"][0]["target"].as_str().or_else(in_memory);
        container.mount_volume(folder.expect("a data folder"), user(), 0o700);
        container.start();
        let spec = spec.clone();
        Service { spec, container }
    };
    let mut services: Vec<_> = (1..).zip(specs.values()).map(start).collect();
    services.iter_mut().for_each(Service::wait_healthy);
    (Container::new(network, 0), services)
}

#[test]
fn no_file_has_a_default_secret() {
    for (project, given, missing) in [
        ("single", 1, 0),
        ("cluster", 1, 0),
        ("cluster", 0, 1),
        ("sub-clusters", 1, 0),
        ("sub-clusters", 0, 1),
    ] {
        let output = resolve(project, &[VARIABLES[given]]);
        assert!(
            output.code != 0 && output.stderr.contains(VARIABLES[missing].0),
            "{output:?}"
        );
    }
}

#[test]
fn one_node_serves_its_first_user_and_keeps_its_data() {
    let network = Network::new(2);
    let (client, mut services) = up("single", &network);
    let node = &mut services[0];
    client.output(&format!("pub {} -t t -m kept -q 1 -r", node.login()));
    let anonymous = client.run(&format!(
        "pub -h {} -t t -m no -q 1 -r",
        node.container.address
    ));
    assert_ne!(anonymous.code, 0);
    node.stop();
    node.container.start();
    node.wait_healthy();
    assert_eq!(
        client.output(&format!("sub {} -t t -C 1 -W 60", node.login())),
        "kept\n"
    );

    // An address that other nodes cannot reach is refused.
    let node = &mut node.container;
    node.set_hosts(&[([127, 0, 1, 1].into(), "debian".to_owned())]);
    for (name, expected) in [
        ("debian", "has no address at which"),
        ("unknown", "cannot be resolved"),
    ] {
        let mut show = node.command(&["bifrust", "config", "show"]);
        show.env("BIFRUST__CLUSTER__BIND", "0.0.0.0:8092");
        let output = run_command(
            show.env("BIFRUST__CLUSTER__ADVERTISE", format!("{name}:8092")),
            "",
        );
        assert!(
            output.code == 2 && output.stderr.contains(expected),
            "{output:?}"
        );
    }
}

#[test]
fn three_nodes_are_one_broker_with_one_first_user() {
    let network = Network::new(4);
    let (client, mut nodes) = up("cluster", &network);
    client.output(&format!("pub {} -t t -m shared -q 1 -r", nodes[0].login()));
    nodes[0].container.output("cluster drain --timeout 100s");
    nodes[0].stop();
    for node in &nodes[1..] {
        assert_eq!(
            client.output(&format!("sub {} -t t -C 1 -W 60", node.login())),
            "shared\n"
        );
    }
    let logs: String = nodes.iter().map(|node| node.container.log()).collect();
    assert!(logs.matches("added the first user").count() <= 1, "{logs}");

    // The last node needs this one, so the drain lasts until its time limit.
    let stuck = nodes[1].container.run("cluster drain --timeout 2s");
    assert!(
        stuck.code == 1 && stuck.stderr.contains("not ended within 2s"),
        "{stuck:?}"
    );
}

#[test]
fn nodes_without_volumes_serve_the_data_of_other_nodes() {
    let network = Network::new(6);
    let (client, nodes) = up("sub-clusters", &network);
    let (for_clients, stores): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|node| node.spec["volumes"].is_null());
    assert_eq!((for_clients.len(), stores.len()), (2, 3));
    let [first, second] = [0, 1].map(|at| for_clients[at].login());
    client.output(&format!("pub {first} -t t -m stored -q 1 -r"));
    assert_eq!(
        client.output(&format!("sub {second} -t t -C 1 -W 60")),
        "stored\n"
    );
    let at_store = format!("-h {} -u first -P s3cret", stores[0].container.address);
    assert_ne!(client.run(&format!("pub {at_store} -t t -m no")).code, 0);
}
