//! The memory and time that the requests and responses of the API take.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker};
use serde_json::json;

const MIB: usize = 1 << 20;

/// The requests of all tenants get 32 MiB, and those of one tenant 16 MiB.
fn start() -> Broker {
    let builder = Broker::builder()
        .nodes(1)
        .config("[limits]\nmemory_limit = \"128MiB\"\n");
    builder.setting("MaxUserPayloadBytes", 4 * MIB).start()
}

fn peak_mib(broker: &Broker) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("it runs");
    let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
    let kib = line.and_then(|it| it.trim_end_matches("kB").trim().parse::<usize>().ok());
    kib.expect("a number") >> 10
}

/// Sends the header of a request, and reads only the beginning of the node's first response.
fn begin(broker: &Broker, request: &str, key: &str, length: usize) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(broker.api()).expect("the API accepts");
    stream
        .set_read_timeout(Some(PATIENCE))
        .expect("a time limit");
    let head = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\nExpect: 100-continue\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("it is open");
    let mut line = [0; "HTTP/1.1 100".len()];
    stream.read_exact(&mut line).expect("an answer");
    (stream, String::from_utf8_lossy(&line[9..]).into_owned())
}

#[test]
fn users_with_too_many_rules_are_refused_with_little_memory() {
    let broker = start();
    let local = Api::of(&broker);
    let api = local.with_key(&local.create_key("admin", Some("acme")));
    let before = peak_mib(&broker);
    for (rules, requests, status, words) in [
        (1_000_000, 30, 413, "larger than 1048576 bytes"),
        (250_000, 10, 413, "too many JSON values"),
        (40_000, 1, 400, "fewer or shorter rules"),
    ] {
        let body = format!(
            r#"{{"password": "p", "publish": [{}"a"]}}"#,
            r#""a","#.repeat(rules)
        );
        let put = || api.send("PUT", "/v1/tenants/acme/users/u", body.as_bytes());
        let answers: Vec<_> = std::thread::scope(|scope| {
            let all: Vec<_> = (0..requests).map(|_| scope.spawn(put)).collect();
            all.into_iter().map(|it| it.join().unwrap()).collect()
        });
        let grown = peak_mib(&broker) - before;
        assert!(grown < 64, "{rules} rules took {grown} MiB");
        // On a slow machine, some requests may have waited too long for room.
        let refused: Vec<_> = answers.iter().filter(|it| it.status != 429).collect();
        assert!(!refused.is_empty());
        assert!(refused.iter().all(|it| it.problem(status).contains(words)));
    }
}

#[test]
fn slow_uploads_and_unread_responses_hold_up_only_their_own_tenant() {
    let broker = start();
    let local = Api::of(&broker);
    let [writer, reader, other] =
        ["writer", "reader", "other"].map(|it| local.create_key("admin", Some(it)));
    let publish = |tenant: &str| format!("/v1/tenants/{tenant}/messages");
    let upload =
        |tenant, key, bytes| begin(&broker, &format!("POST {}", publish(tenant)), key, bytes);
    // JSON needs six bytes for each of these.
    let retainer = local
        .with_header("tenant_id", "reader")
        .with_header("topic", "t");
    let stored =
        retainer
            .with_header("qos", "0")
            .send("POST", "/bifromq/retain", &vec![0; 2 * MIB]);
    assert_eq!(stored.status, 200);
    let held = [
        begin(
            &broker,
            "GET /v1/tenants/reader/retained/message?topic=t",
            &reader,
            0,
        ),
        upload("reader", &reader, MIB),
        upload("writer", &writer, 4 * MIB),
        upload("writer", &writer, MIB),
    ];
    assert_eq!(
        held.each_ref().map(|it| &it.1),
        ["200", "100", "100", "100"]
    );
    std::thread::scope(|scope| {
        let more = scope.spawn(|| upload("reader", &reader, MIB).1);
        assert_eq!(
            [upload("writer", &writer, MIB).1, more.join().unwrap()],
            ["429"; 2]
        );
    });
    let large = json!({"topic": "t"}).to_string() + &" ".repeat(MIB);
    let displaced = || broker.metric("bifrust_api_connections_displaced_total");
    local.send("POST", &publish("other"), large.as_bytes()).ok();
    assert_eq!(displaced(), 0.0);
    (local
        .with_key(&other)
        .send("POST", &publish("other"), large.as_bytes()))
    .ok();
    assert!(displaced() > 0.0);
}

#[test]
fn a_probe_does_not_wait_for_all_large_pages_of_a_tenant() {
    let broker = start();
    let local = Api::of(&broker);
    let key = local.create_key("viewer", Some("acme"));
    let user = json!({"password": "p", "publish": vec!["a"; 10_000]});
    for name in ["a", "b"] {
        local
            .put(&format!("/v1/tenants/acme/users/{name}"), &user)
            .ok();
    }
    let request = format!(
        "GET /v1/tenants/acme/users HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\n\r\n"
    );
    let readers = [(); 40].map(|()| {
        let mut stream = TcpStream::connect(broker.api()).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    });
    assert_eq!(local.over_tcp().get("/healthz").status, 200);
    let answered = readers
        .iter()
        .filter(|it| it.peek(&mut [0]).is_ok())
        .count();
    assert!(answered < 25, "the probe waited for {answered} pages");
}
