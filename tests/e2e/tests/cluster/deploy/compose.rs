//! Starts the services of the compose files as `docker compose config` resolves them.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::network::Network;
use bifrust_e2e::page::Page;
use bifrust_e2e::{Api, tools};
use serde_json::Value;

use crate::deploy::container::{Container, user};
use crate::deploy::{in_repository, items, text};

const ADDRESS: (&str, &str) = ("BIFRUST_MQTT_ADDRESS", "127.0.0.1");
const METRICS_TOKEN: &str = "the-token-of-prometheus";
const VARIABLES: [(&str, &str); 4] = [
    ("BIFRUST_FIRST_PASSWORD", "s3cret"),
    ("BIFRUST_CLUSTER_KEY", "0123456789abcdef0123456789abcdef"),
    ("BIFRUST_METRICS_TOKEN", METRICS_TOKEN),
    ADDRESS,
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

fn container_of(
    spec: &Value,
    network: &Network,
    host: usize,
    hosts: &[(IpAddr, String)],
) -> Container {
    let mut container = Container::new(network, host);
    container.set_hosts(hosts);
    for (name, value) in spec["environment"].as_object().expect("variables") {
        container
            .environment
            .insert(name.clone(), text(value).to_owned());
    }
    container.mount_volume(text(&spec["volumes"][0]["target"]), user(), 0o700);
    container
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
        let mut container = container_of(spec, network, host, &hosts);
        container.start();
        let spec = spec.clone();
        Service { spec, container }
    };
    let mut services: Vec<_> = (1..).zip(specs.values()).map(start).collect();
    services.iter_mut().for_each(Service::wait_healthy);
    (Container::new(network, 0), services)
}

/// Compose must resolve a file without the secrets, which `ps` and `stop` do not need. The node then asks for them.
#[test]
fn no_file_has_a_default_secret_and_each_takes_secrets_from_files() {
    let network = Network::new(1);
    for project in ["single", "cluster", "sub-clusters"] {
        let config: Value =
            serde_json::from_str(&resolve(project, &[ADDRESS]).stdout).expect("JSON");
        let (name, spec) = config["services"]
            .as_object()
            .and_then(|it| it.iter().next())
            .expect("a service");
        assert!(spec["ulimits"]["nofile"].is_null());
        let mut node = container_of(spec, &network, 0, &[(network.address(0), name.clone())]);
        let refusal = node.run("config check /etc/bifrust/bifrust.toml").stderr;
        assert!(refusal.contains("BIFRUST_FIRST_PASSWORD"), "{refusal}");
        assert_eq!(
            refusal.contains("shared secret"),
            project != "single",
            "{refusal}"
        );
        node.write("/secret", VARIABLES[1].1.as_bytes());
        let files = ["BIFRUST_FIRST_PASSWORD_FILE", "BIFRUST__CLUSTER__KEY_FILE"];
        let needed = &files[..1 + usize::from(project != "single")];
        node.environment.extend(
            needed
                .iter()
                .map(|it| ((*it).to_owned(), "/secret".to_owned())),
        );
        node.output("config check /etc/bifrust/bifrust.toml");
    }
}

#[test]
fn no_file_publishes_a_port_without_an_address() {
    for project in ["single", "cluster", "sub-clusters"] {
        for variables in [&[][..], &[(ADDRESS.0, "")]] {
            let refused = resolve(project, variables);
            assert!(
                refused.code != 0 && refused.stderr.contains(ADDRESS.0),
                "{refused:?}"
            );
        }
        let config: Value =
            serde_json::from_str(&resolve(project, &[(ADDRESS.0, "[::1]")]).stdout).expect("JSON");
        let services = config["services"].as_object().expect("services").values();
        for port in services.flat_map(|it| items(&it["ports"])) {
            let expected = if port["target"] == 8091 {
                "127.0.0.1"
            } else {
                "::1"
            };
            assert_eq!(port["host_ip"], expected, "{port}");
        }
    }
}

#[test]
fn a_running_node_returns_with_its_new_address() {
    let network = Network::new(4);
    let (client, mut nodes) = up("cluster", &network);
    let IpAddr::V4(old) = nodes[2].container.address else {
        panic!("the network has IPv4")
    };
    nodes[2]
        .container
        .change_address(Ipv4Addr::from_bits(old.to_bits() + 30).into());
    let hosts = Vec::from_iter(
        nodes
            .iter()
            .map(|it| (it.container.address, text(&it.spec["hostname"]).to_owned())),
    );
    nodes.iter().for_each(|it| it.container.set_hosts(&hosts));
    let new = format!("{}:8092", nodes[2].container.address);
    nodes[0]
        .container
        .wait_until("the others know the address", |it| {
            it.run("cluster status").stdout.contains(&new)
        });
    nodes[2]
        .container
        .wait_until("the cluster is healthy", |it| {
            it.run("status --check").code == 0
        });
    client.output(&format!("pub {} -t t -m moved -q 1 -r", nodes[2].login()));
}

/// The first node of the cluster, on host 0, where its name also has the address of host 1.
fn node_with_a_namesake(network: &Network) -> Container {
    let config: Value = serde_json::from_str(&resolve("cluster", &VARIABLES).stdout).expect("JSON");
    let hosts = [1, 0].map(|host| (network.address(host), "node1".to_owned()));
    container_of(&config["services"]["node1"], network, 0, &hosts)
}

#[test]
fn a_second_project_with_the_same_names_gets_a_warning() {
    let network = Network::new(2);
    let checked = node_with_a_namesake(&network).run("config check /etc/bifrust/bifrust.toml");
    let (said, own) = (checked.stdout + &checked.stderr, network.address(0));
    assert!(
        said.contains("several addresses") && said.contains(&format!("advertises {own}:8092")),
        "{said}"
    );
}

#[test]
fn doctor_does_not_take_its_own_address_for_the_other_nodes_of_a_seed() {
    let network = Network::new(2);
    let mut node = node_with_a_namesake(&network);
    let own = format!("{}:8092", network.address(0));
    node.environment
        .insert("BIFRUST__CLUSTER__ADVERTISE".to_owned(), own);
    let found = node.run("doctor").stdout;
    assert!(
        found.contains("node1:8092 does not accept connections"),
        "{found}"
    );
}

#[test]
fn a_mounted_config_without_a_data_folder_uses_the_volume_unless_an_earlier_release_has_not() {
    const NESTED: &str = "/var/lib/bifrust/.local/share/bifrust";
    let network = Network::new(2);
    let (client, mut services) = up("single", &network);
    let node = &mut services[0];
    let restart = |node: &mut Service, data: &str| {
        node.stop();
        node.container.write(
            "/etc/bifrust/bifrust.toml",
            format!("{data}\n[listen]\ntcp = '0.0.0.0:1883'\n").as_bytes(),
        );
        node.container.start();
        node.wait_healthy();
    };
    let (publish, read) = (
        format!("pub {} -t t -q 1 -r -m", node.login()),
        format!("sub {} -t t -C 1 -W 5", node.login()),
    );
    client.output(&format!("{publish} volume"));
    restart(node, "");
    assert_eq!(client.output(&read), "volume\n");
    restart(node, &format!("data = '{NESTED}'"));
    client.output(&format!("{publish} nested"));
    restart(node, "");
    assert_eq!(client.output(&read), "nested\n");
    assert!(node.container.log().contains("have the data of a broker"));

    node.container.mount_volume("/new", user(), 0o700);
    node.container.output("init --to /new/etc --host localhost");
    let written =
        fs::read_to_string(node.container.path("/new/etc/bifrust.toml")).expect("a config");
    assert!(
        written.contains("\ndata = \"/var/lib/bifrust\"\n"),
        "{written}"
    );
}

#[test]
fn the_documented_backup_restores_into_a_new_volume() {
    let network = Network::new(2);
    let (client, mut services) = up("single", &network);
    let (node, backup) = (&mut services[0], client.path("monday.bifrust"));
    client.output(&format!("pub {} -t t -m saved -q 1 -r", node.login()));
    let script = Page::read("docs/getting-started/containers.md")
        .section("Back up and restore")
        .blocks("sh")
        .concat();
    for line in script
        .lines()
        .map(|it| it.split(" #").next().unwrap_or_default().trim())
    {
        let words = Vec::from_iter(line.split(' '));
        let status = match &words[2..] {
            ["exec", "-T", "bifrust", command @ .., ">", _] => node
                .container
                .command(command)
                .stdout(File::create(&backup).expect("our own"))
                .status(),
            ["run", "--rm", "-T", "bifrust", command @ .., "<", _] => node
                .container
                .command(&["bifrust"])
                .args(command)
                .stdin(File::open(&backup).expect("a backup"))
                .status(),
            ["down", "--volumes"] => {
                node.stop();
                fs::remove_dir_all(node.container.path("/var/lib/bifrust")).expect("our own");
                node.container
                    .mount_volume("/var/lib/bifrust", user(), 0o700);
                continue;
            }
            ["up", "-d", "--wait"] => {
                node.container.start();
                node.wait_healthy();
                continue;
            }
            _ => panic!("{line}"),
        };
        assert!(status.expect("it starts").success(), "{line}");
    }
    assert_eq!(
        client.output(&format!("sub {} -t t -C 1 -W 60", node.login())),
        "saved\n"
    );

    // Another container uses the name of the service.
    let key = node.container.output("key create admin --role admin");
    client.write("key", key.as_bytes());
    client.set_hosts(&[(node.container.address, "bifrust".to_owned())]);
    client.output("user list --api http://bifrust:8091 --api-key-file /key");

    node.stop();
    node.container.mount_volume("/var/lib/bifrust", 0, 0o755);
    fs::remove_file(node.container.path("/var/lib/bifrust/LOCK")).expect("our own");
    let refused = node
        .container
        .run("start --config /etc/bifrust/bifrust.toml")
        .stderr;
    assert!(refused.contains(&user().to_string()), "{refused}");
}

#[test]
fn the_documented_rolling_restart_ends_with_the_first_failure() {
    let script = Page::read("docs/getting-started/containers.md")
        .section("Restart a cluster")
        .blocks("sh")
        .concat();
    let docker = "docker() { echo \"$*\"; [ \"$3\" != node2 ]; }";
    let output = run_command(
        tools::command("sh").args(["-c", &format!("{docker}\n{script}")]),
        "",
    );
    assert!(
        output.code != 0 && output.stdout.ends_with("node2 bifrust cluster drain\n"),
        "{output:?}"
    );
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
    network.enter(0);
    let api = Api::at((node.container.address, 8091).into()).over_tcp();
    assert_eq!(api.get("/metrics").status, 401);
    assert_eq!(api.with_key(METRICS_TOKEN).get("/metrics").status, 200);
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
fn nodes_for_clients_serve_the_data_of_other_nodes_and_leave_no_dead_member() {
    let network = Network::new(6);
    let (client, mut nodes) = up("sub-clusters", &network);
    let (for_clients, stores): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|node| node.spec["environment"]["BIFRUST__CLUSTER__ROLES"] == "mqtt");
    assert_eq!((for_clients.len(), stores.len()), (2, 3));
    let [first, second] = [0, 1].map(|at| for_clients[at].login());
    client.output(&format!("pub {first} -t t -m stored -q 1 -r"));
    assert_eq!(
        client.output(&format!("sub {second} -t t -C 1 -W 60")),
        "stored\n"
    );
    let at_store = format!("-h {} -u first -P s3cret", stores[0].container.address);
    assert_ne!(client.run(&format!("pub {at_store} -t t -m no")).code, 0);

    let node = &mut nodes[0];
    node.container
        .environment
        .insert("BIFRUST__CLUSTER__NAME".to_owned(), "mqtt1".to_owned());
    for is_killed in [false, true] {
        if is_killed {
            node.container.kill();
            fs::remove_dir_all(node.container.path("/var/lib/bifrust")).expect("our own");
            node.container
                .mount_volume("/var/lib/bifrust", user(), 0o700);
        } else {
            node.stop();
        }
        node.container.start();
        node.wait_healthy();
    }
    nodes[1]
        .container
        .wait_until("the dead member is forgotten", |it| {
            ["status", "client list --tenant default"]
                .iter()
                .all(|command| it.run(command).code == 0)
                && it.output("cluster status").matches("mqtt1").count() == 1
        });
}
