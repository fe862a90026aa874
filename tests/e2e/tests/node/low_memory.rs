//! A node near its memory ceiling refuses new work, serves its clients, and recovers by itself.

use std::time::Instant;

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Publish, Received, Version};

const CEILING_MIB: usize = 192;

/// `None` if the node closes the connection.
fn try_connect(broker: &Broker, id: &str) -> Option<Client> {
    let transport = Carrier::Tcp.try_dial(broker.tcp()).ok()?;
    let mut client = Client::over(transport, Version::V5);
    client
        .try_send(&Connect::v5(id).user("flood/u").keep_alive(0).encode())
        .ok()?;
    matches!(client.poll(Instant::now() + PATIENCE), Received::Packet(_)).then_some(client)
}

#[test]
fn twice_the_clients_that_fit_cause_refusals_until_they_leave() {
    Carrier::none_is_asked_for();
    // With this `memory_limit`, only the guard limits the memory of incomplete packets.
    let config = format!(
        "[limits]\nshards = 1\nmemory_limit = \"16GiB\"\nmemory_ceiling = \"{CEILING_MIB}MiB\"\n"
    );
    let broker = Broker::builder().nodes(1).config(config).start();
    let api = Api::of(&broker);
    let mut early = broker.connect(&Connect::persistent(Version::V5, "early").keep_alive(0));
    early.subscribe("t", 1);

    // An incomplete packet makes a client take 1 MB, so a few hundred sockets suffice.
    let packet = Publish::new("t", vec![0; 1_000_000]).encode(Version::V5);
    let join = |number: usize| {
        let mut client = try_connect(&broker, &number.to_string())?;
        client.send(&packet[..packet.len() - 1]);
        Some(client)
    };
    let mut flood: Vec<_> = (0..CEILING_MIB).filter_map(join).collect();
    broker.wait_metric("bifrust_memory_low", 1.0);
    assert_eq!(
        broker.metric("bifrust_memory_ceiling_bytes") as usize,
        CEILING_MIB << 20
    );
    let backup = api.send("POST", "/v1/backup", b"");
    assert!(backup.status == 503 && backup.text().contains("low on memory"));
    broker.wait_metric(r#"bifrust_health{state="degraded"}"#, 1.0);
    assert!(api.get("/v1/health").text().contains("low_memory"));
    flood.extend((CEILING_MIB..2 * CEILING_MIB).filter_map(join));
    let refused = broker.metric(r#"bifrust_memory_refusals_total{request="connection"}"#);
    assert_eq!(refused as usize + flood.len(), 2 * CEILING_MIB);
    assert!(refused > 150.0, "{refused}");

    assert_eq!(api.get("/readyz").status, 200);
    assert_eq!(early.publish(&Publish::new("t", "served").qos(1)), 0);
    assert_eq!(early.receive_texts(1), ["served"]);
    broker.wait_metric("bifrust_connections", (flood.len() + 1) as f64);

    drop(flood);
    broker.wait_metric("bifrust_memory_low", 0.0);
    broker.wait_metric(r#"bifrust_health{state="healthy"}"#, 1.0);
    broker.connect(&Connect::v5("late")).ping();
}

#[test]
fn without_any_limit_the_machine_gives_the_ceiling_and_0_turns_the_guard_off() {
    for (config, is_on) in [("", true), ("[limits]\nmemory_ceiling = 0\n", false)] {
        let broker = Broker::builder().nodes(1).config(config).start();
        let deadline = Instant::now() + PATIENCE;
        while (broker.metric("bifrust_memory_ceiling_bytes") > 0.0) != is_on {
            assert!(Instant::now() < deadline, "{config}");
        }
    }
}

#[test]
fn a_start_says_that_the_last_run_was_killed() {
    let mut broker = Broker::builder().nodes(1).start();
    let warnings = |broker: &Broker| broker.log().matches("it was killed").count();
    broker.terminate();
    broker.restart();
    assert_eq!(warnings(&broker), 0);
    broker.kill();
    broker.restart();
    assert_eq!(warnings(&broker), 1);
}
