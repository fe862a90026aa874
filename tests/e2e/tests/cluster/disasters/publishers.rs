//! Publishers keep trying while `bifrust cluster recover` or `--accept-data-loss` takes the routes back in time.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_e2e::{Packet, Received, Will};

use super::*;

const DECLARED: &str = "$share/declared/jobs/#";
const AUTOMATIC: &str = "$share/automatic/jobs/#";

/// How long a publisher waits for an answer before it connects again.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// How long a subscriber waits for its next message. A will may be sent only after 15 s.
const QUEUED_WITHIN: Duration = Duration::from_secs(30);

/// Time between two attempts of a publisher.
const PAUSE: Duration = Duration::from_millis(20);

/// Nodes 0, 1 and 2 store the routes, and nodes 0, 3 and 4 the sessions. Also returns their configs.
fn five_nodes() -> (Vec<Broker>, Vec<String>) {
    let at: Vec<_> = (0..5).map(|_| free_address()).collect();
    let config_of = |node: usize| {
        let roles: &[&str] = match node {
            0 => &["mqtt", "store"],
            1 | 2 => &["mqtt", "routes"],
            _ => &["mqtt", "sessions", "retained"],
        };
        let section = config(at[node], &at, Some(5), KEY);
        format!("{section}roles = {roles:?}\n")
    };
    let configs: Vec<_> = (0..5).map(config_of).collect();
    let mut nodes: Vec<_> = configs.iter().map(|it| begin(it.clone(), None)).collect();
    nodes.iter_mut().for_each(Broker::wait_ready);
    let ids: Vec<_> = nodes.iter().map(id).collect();
    let is_placed = |range: &serde_json::Value| {
        let stores = match range["service"].as_str() {
            Some("dist" | "registry") => [0, 1, 2],
            _ => [0, 3, 4],
        };
        let voters = range["voters"].as_array().expect("a list");
        voters.len() == 3 && stores.iter().all(|it| voters.contains(&json!(ids[*it])))
    };
    until(&nodes[0], "each node stores what its roles say", || {
        Api::of(&nodes[0]).list("/v1/ranges").iter().all(is_placed)
    });
    (nodes, configs)
}

/// Sends a packet, and returns the answer if one comes.
fn exchange(client: &mut Client, packet: &[u8]) -> Option<Packet> {
    client.try_send(packet).ok()?;
    match client.poll(Instant::now() + ANSWER_WITHIN) {
        Received::Packet(answer) => Some(answer),
        Received::Closed | Received::TimedOut => None,
    }
}

/// Publishes over MQTT, on the connection of the last message if that was acknowledged.
fn mqtt_publisher(address: SocketAddr) -> impl FnMut(&str) -> bool {
    let connect = move |name: &str| {
        let transport = Carrier::under_test().try_dial(address).ok()?;
        let mut client = Client::over(transport, Version::V5);
        let connack = exchange(&mut client, &Connect::v5(name).encode())?;
        matches!(connack, Packet::Connack { code: 0, .. }).then_some(client)
    };
    let mut connected = None;
    move |text| {
        let message = Publish::new("jobs/print", text).qos(1).id(1);
        let client = connected.take().or_else(|| connect(text));
        connected = client.and_then(|mut client| {
            let answer = exchange(&mut client, &message.encode(Version::V5))?;
            matches!(answer, Packet::Ack(ack) if ack.code < 0x80).then_some(client)
        });
        connected.is_some()
    }
}

fn api_publisher(api: Api) -> impl FnMut(&str) -> bool {
    move |text| {
        let message = json!({"topic": "jobs/print", "payload": text, "qos": 1}).to_string();
        let answer = api.try_send("POST", "/v1/tenants/dev/messages", message.as_bytes());
        answer.is_ok_and(|answer| answer.status < 300)
    }
}

/// Publishes until a message is acknowledged after the recovery. Returns the texts of all acknowledged messages.
fn keep_trying(
    name: &str,
    mut publish: impl FnMut(&str) -> bool,
    is_recovered: &AtomicBool,
) -> Vec<String> {
    let deadline = Instant::now() + 3 * START_WITHIN;
    let mut acknowledged = Vec::new();
    for number in 0_u32.. {
        assert!(Instant::now() < deadline, "{name} is not served again");
        let (is_last, text) = (
            is_recovered.load(Ordering::Relaxed),
            format!("{name}-{number}"),
        );
        if publish(&text) {
            acknowledged.push(text);
            if is_last {
                break;
            }
        }
        thread::sleep(PAUSE);
    }
    acknowledged
}

/// The texts that the client does not get.
fn missed_by(mut client: Client, mut texts: BTreeSet<String>) -> BTreeSet<String> {
    while !texts.is_empty()
        && let Received::Packet(Packet::Publish(message)) =
            client.poll(Instant::now() + QUEUED_WITHIN)
    {
        client.acknowledge(&message);
        texts.remove(&message.text());
    }
    texts
}

fn member() -> Connect {
    Connect::persistent(Version::V5, "member")
}

/// Stores routes that only nodes 1 and 2 have, kills these, and starts node 0 again.
fn lose_routes(nodes: &mut [Broker]) {
    catch_up(&nodes[0]);
    nodes[0].kill();
    until(&nodes[3], "the four others serve", || {
        Api::of(&nodes[3]).cli(&["status", "--ranges"], "").code == 0
    });
    for (connect, filter) in [(worker(), "jobs/#"), (member(), AUTOMATIC)] {
        let mut client = nodes[3].connect(&connect);
        client.subscribe(filter, 1);
        client.disconnect();
    }
    succeeds(Api::of(&nodes[3]).cli(&["group", "declare", DECLARED, "--tenant", "dev"], ""));
    nodes[1..3].iter_mut().for_each(Broker::kill);
    nodes[0].begin_restart();
}

/// The texts of the messages that nodes 3 and 4 acknowledge while `go_back` runs, and just afterwards.
fn acknowledged_during(nodes: &[Broker], go_back: impl FnOnce()) -> BTreeSet<String> {
    let is_recovered = &AtomicBool::new(false);
    let (here, there, api) = (nodes[3].tcp(), nodes[4].tcp(), Api::of(&nodes[4]));
    thread::scope(|scope| {
        let publishers = [
            scope.spawn(move || keep_trying("here", mqtt_publisher(here), is_recovered)),
            scope.spawn(move || keep_trying("there", mqtt_publisher(there), is_recovered)),
            scope.spawn(move || keep_trying("api", api_publisher(api), is_recovered)),
        ];
        go_back();
        is_recovered.store(true, Ordering::Relaxed);
        let texts = publishers.map(|it| it.join().expect("it is served again"));
        texts.into_iter().flatten().collect()
    })
}

fn expect_all(node: &Broker, texts: &BTreeSet<String>) {
    let mut newcomer = node.connect(&Connect::v5("newcomer"));
    newcomer.subscribe(DECLARED, 1);
    let missed = [
        missed_by(newcomer, texts.clone()),
        missed_by(node.connect(&worker()), texts.clone()),
        missed_by(node.connect(&member()), texts.clone()),
    ];
    assert!(
        missed.iter().all(BTreeSet::is_empty),
        "of {} messages, the declared group, the session and the automatic queue lack {missed:?}",
        texts.len()
    );
}

#[test]
fn no_node_acknowledges_a_message_that_misses_the_routes_which_a_recovery_has_lost() {
    let (mut nodes, _) = five_nodes();
    let leaving = Connect::v5("leaving").will(Will::new("jobs/will", "will").qos(1));
    let _leaving = nodes[4].connect(&leaving.keep_alive(0));
    lose_routes(&mut nodes);
    until(&nodes[3], "the routes can be recovered", || {
        recover(&nodes[3], &["--dry-run"]).code == 0
    });
    let mut texts = acknowledged_during(&nodes, || {
        succeeds(recover(&nodes[3], &["--yes"]));
    });
    texts.insert("will".to_owned());
    expect_all(&nodes[3], &texts);
}

#[test]
fn no_node_acknowledges_a_message_that_misses_the_routes_of_an_accepted_loss() {
    let (mut nodes, configs) = five_nodes();
    lose_routes(&mut nodes);
    // The first write with this client id is its route.
    let path = nodes[1].data().join("engine/0.jnl");
    let journal = fs::read(&path).expect("a journal");
    let at = journal.windows(6).position(|bytes| bytes == b"worker");
    let file = fs::File::options().write(true).open(path);
    (file.expect("a journal"))
        .write_all_at(b"W", at.expect("the route") as u64)
        .expect("written");
    let damaged = Broker::builder().api(free_address()).config(&configs[1]);
    let mut damaged = (damaged.data(nodes[1].data()))
        .setting("MaxSessionExpirySeconds", u32::MAX)
        .arg("--accept-data-loss")
        .begin();
    let texts = acknowledged_during(&nodes, || damaged.wait_ready());
    assert!(damaged.log().contains("goes on without its damaged data"));
    expect_all(&nodes[3], &texts);
}
