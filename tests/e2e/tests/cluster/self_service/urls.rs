//! Where the URLs of tenants may lead, and providers that hang. The node and the servers are in network namespaces that
//! have no route to anywhere else, so the public addresses in them are the test's own.

use std::collections::HashMap;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bifrust_e2e::network::Network;
use bifrust_e2e::rules::with_all_topics;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Client, Version, tools};
use serde_json::{Map, json};

use super::{KEY, SECRET, Service, UNAVAILABLE, token};
use crate::registry::{code, login, until};

/// The public address of the node, and the addresses of the host with the servers.
const NODE: &str = "11.0.0.1";
const PUBLIC: &str = "11.0.0.2";
const PRIVATE: &str = "10.99.0.2";
const LINK_LOCAL: &str = "169.254.7.2";

const FORBIDDEN: &str = "not public";

type Names = Mutex<HashMap<String, Ipv4Addr>>;

struct World {
    service: Service,
    names: Arc<Names>,
    /// At port 80 of the public address, and of all others.
    allowed: WebServer,
    forbidden: Vec<WebServer>,
    /// At port 81 of the public address. It accepts no connection.
    _silent: TcpListener,
    _network: Network,
}

impl World {
    /// Moves the calling thread to the host of the node.
    fn start() -> Self {
        let network = Network::new(2);
        for (host, address) in [(0, NODE), (0, "169.254.7.1"), (1, PUBLIC), (1, LINK_LOCAL)] {
            let added = tools::command("ip")
                .args([
                    "-n",
                    &network.namespace(host),
                    "addr",
                    "add",
                    &format!("{address}/24"),
                    "dev",
                    "eth0",
                ])
                .status();
            assert!(added.expect("ip runs").success());
        }
        network.enter(1);
        let (names, allowed) = (name_server(), provider(PUBLIC));
        let _silent = TcpListener::bind((PUBLIC, 81)).expect("a free port");
        let mut forbidden = Vec::from([PRIVATE, LINK_LOCAL].map(provider));
        network.enter(0);
        forbidden.extend([NODE, "127.0.0.1"].map(provider));
        let service = Service::with(
            1,
            KEY,
            &format!("name_servers = [{PRIVATE:?}]\nallow_insecure = true"),
        );
        Self {
            service,
            names,
            allowed,
            forbidden,
            _silent,
            _network: network,
        }
    }

    /// Gives an address to the names with this first label.
    fn point(&self, label: &str, address: &str) {
        (self.names.lock().expect("no panic"))
            .insert(label.to_owned(), address.parse().expect("an address"));
    }
}

/// Accepts each client, and names a private address for its keys. It closes each connection, so each request needs its name.
fn provider(address: &str) -> WebServer {
    WebServer::start_at(format!("{address}:80").parse().expect("an address"), |_| {
        let body = json!({"results": [{"result": "allow"}], "issuer": format!("http://{PUBLIC}"), "jwks_uri": format!("http://{PRIVATE}/")});
        Reply::Raw(format!("HTTP/1.0 200 OK\r\n\r\n{body}").into())
    })
}

/// Answers with addresses that may not be cached (RFC 1035, 4.1), and not at all for unknown names.
fn name_server() -> Arc<Names> {
    let (socket, names) = (
        UdpSocket::bind((PRIVATE, 53)).expect("a free port"),
        Arc::<Names>::default(),
    );
    let known = names.clone();
    std::thread::spawn(move || {
        let mut query = [0; 1500];
        while let Ok((_, from)) = socket.recv_from(&mut query) {
            let name = &query[12..];
            let label = String::from_utf8_lossy(&name[1..=name[0].into()]);
            let question = &name[..name.iter().position(|it| *it == 0).expect("an end") + 5];
            if let Some(address) = known.lock().expect("no panic").get(&*label) {
                let (head, record) = (
                    [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0],
                    [0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4],
                );
                socket
                    .send_to(
                        &[&query[..2], &head, question, &record, &address.octets()].concat(),
                        from,
                    )
                    .expect("it is sent");
            }
        }
    });
    names
}

#[test]
fn a_forbidden_address_gets_no_connection_whenever_a_url_leads_to_it() {
    let world = World::start();
    let (acme, broker) = (world.service.tenant("acme"), &world.service.broker);
    let is_refused = |host: &str| {
        for (path, kind, field) in [
            ("methods/m", "http", "url"),
            ("methods/m", "jwt", "issuer"),
            ("methods/m", "jwt", "jwks_url"),
            ("sinks/s", "webhook", "url"),
        ] {
            let mut fields = json!({"kind": kind, field: format!("http://{host}/")});
            if kind == "jwt" {
                fields = with_all_topics(fields);
            }
            acme.is_refused(path, fields, 400, FORBIDDEN);
        }
    };
    [
        "localhost",
        "0.0.0.0",
        "2130706433",
        "0x7f.1",
        "[::1]",
        "[::ffff:10.99.0.2]",
    ]
    .into_iter()
    .for_each(is_refused);
    world.point("later", PUBLIC);
    acme.put(
        "methods/backend",
        json!({"kind": "http", "url": "http://later.acme.example/"}),
    );
    acme.put(
        "sinks/hook",
        json!({"kind": "webhook", "url": "http://later.acme.example/", "types": ["SUBSCRIBED"]}),
    );
    let mut client = broker.connect(&login("first", "acme/bob", "secret"));
    client.subscribe("t", 0);
    until("the event is sent", || {
        acme.get("sinks/hook")["succeeded"] == 1
    });
    for address in [PRIVATE, LINK_LOCAL, NODE, "127.0.0.1"] {
        world.point("later", address);
        [address, "later.acme.example"]
            .into_iter()
            .for_each(is_refused);
        assert_eq!(
            broker.refuse(&login(address, "acme/bob", "secret")),
            UNAVAILABLE
        );
        acme.expect_error("methods/backend", FORBIDDEN);
    }
    client.subscribe("t", 0);
    until("the webhook is refused", || {
        acme.get("sinks/hook")["last_error"]
            .to_string()
            .contains(FORBIDDEN)
    });
    let issuer = format!("http://{PUBLIC}");
    acme.put(
        "methods/login",
        with_all_topics(json!({"kind": "jwt", "issuer": issuer})),
    );
    assert_eq!(
        broker.refuse(&login(
            "",
            "acme/bob",
            &token(SECRET, json!({"iss": issuer}))
        )),
        UNAVAILABLE
    );
    acme.expect_error("methods/login", FORBIDDEN);
    assert!(
        world.allowed.connections() > 0 && world.forbidden.iter().all(|it| it.connections() == 0)
    );
}

mod timed {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::*;

    const TENANTS: u64 = 1000;
    /// A node uses a sixteenth of its open files for the first requests of tenants.
    const FILES_MIN: u64 = (TENANTS + 10) * 16;

    /// Creates tenants whose service, key server or name server is silent.
    fn add_hanging(world: &World) {
        world.point("silent", PUBLIC);
        let tenants = (0..TENANTS).map(|number| {
            let method = match number % 3 {
                0 => json!({"kind": "http", "url": format!("http://{PUBLIC}:81/")}),
                1 => with_all_topics(
                    json!({"kind": "jwt", "jwks_url": format!("http://{PUBLIC}:81/")}),
                ),
                _ => json!({"kind": "http", "url": format!("http://silent.t{number}.example/")}),
            };
            (format!("t{number}"), json!({"methods": {"m": method}}))
        });
        (world.service.operator.post(
            "/v1/state/apply",
            &json!({"tenants": Map::from_iter(tenants)}),
        ))
        .ok();
        world.names.lock().expect("no panic").remove("silent");
    }

    /// The median and the longest of the logins in this time. Each one asks the name server and the service.
    fn logins(world: &World, time: Duration) -> [Duration; 2] {
        let (end, mut times) = (Instant::now() + time, Vec::new());
        while let began = Instant::now()
            && began < end
        {
            assert_eq!(
                code(
                    world.service.broker.tcp(),
                    &login("", "acme/bob", &fastrand::u64(..).to_string())
                ),
                0
            );
            times.push(began.elapsed());
            std::thread::sleep(Duration::from_millis(10));
        }
        times.sort();
        [times[times.len() / 2], times[times.len() - 1]]
    }

    #[test]
    fn a_thousand_providers_that_hang_delay_another_tenants_logins_by_at_most_100_ms() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        assert!(
            maximum.is_none_or(|files| files >= FILES_MIN),
            "this test needs a hard limit of {FILES_MIN} open files (ulimit -Hn)"
        );
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        )
        .unwrap();
        bifrust_pauses::unless_paused(Duration::from_millis(30), || {
            let world = World::start();
            world.point("good", PUBLIC);
            world.service.tenant("acme").put(
                "methods/m",
                json!({"kind": "http", "url": "http://good.acme.example/"}),
            );
            add_hanging(&world);
            let (alone, node) = (
                logins(&world, Duration::from_millis(500)),
                world.service.broker.tcp(),
            );
            let crowd = std::thread::spawn(move || {
                let token = token(SECRET, json!({}));
                let clients = (0..2 * TENANTS).map(|number| {
                    let mut client = Client::dial(node, Version::V5);
                    client.send(&login("", &format!("t{}/bob", number % TENANTS), &token).encode());
                    std::thread::sleep(Duration::from_millis(1));
                    client
                });
                Vec::from_iter(clients)
            });
            // Long enough for the time limits of the first requests, and the start of the next ones.
            let beside = logins(&world, Duration::from_secs(6));
            eprintln!(
                "median and longest login: {alone:?} alone, {beside:?} beside {TENANTS} tenants"
            );
            assert!(
                crowd
                    .join()
                    .unwrap()
                    .iter_mut()
                    .all(|it| it.expect_refusal().is_none())
            );
            (0..3).for_each(|it| {
                world
                    .service
                    .tenant(&format!("t{it}"))
                    .expect_error("methods/m", "within 3 s")
            });
            assert!(beside[1] <= alone[0] + Duration::from_millis(100));
        });
    }
}
