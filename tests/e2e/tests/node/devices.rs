//! Small TLS devices, and clients with the habits of other brokers.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{run_cli, run_command};
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::secure::Secure;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Filter, Publish, Version, tools};
use tempfile::TempDir;

fn with_tls(cert: &Path, key: &Path) -> Broker {
    Carrier::none_is_asked_for(); // the tests set up their own TLS listener
    let config = format!("[listen]\ntls = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}");
    Broker::builder().nodes(1).config(config).start()
}

/// Waits for a line of the log that has all these texts.
fn wait_logged(broker: &Broker, texts: &[&str]) {
    let deadline = Instant::now() + PATIENCE;
    while !(broker.log().lines()).any(|line| texts.iter().all(|text| line.contains(text))) {
        assert!(Instant::now() < deadline, "{texts:?}\n{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn bearssl_with_a_small_buffer_gets_many_retained_messages() {
    let headers = ["/usr/include/bearssl.h", "/usr/include/bearssl"];
    tools::require(
        "libbearssl-dev",
        headers.iter().any(|path| Path::new(path).exists()),
    );
    tools::require_programs(&["cc", "openssl"]);
    let folder = TempDir::new().unwrap();
    let run = |program: &str, arguments: &str| {
        let mut command = Command::new(program);
        let output = run_command(command.args(arguments.split(' ')).current_dir(&folder), "");
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    };
    std::fs::write(
        folder.path().join("device.c"),
        include_str!("small-device.c"),
    )
    .unwrap();
    run("cc", "-std=gnu23 device.c -lbearssl -o device");
    run(
        "openssl",
        "req -x509 -newkey rsa:2048 -nodes -keyout s.key -out s.pem -subj /CN=localhost",
    );
    let modulus = run("openssl", "x509 -in s.pem -noout -modulus").replace("Modulus=", "");
    let broker = with_tls(&folder.path().join("s.pem"), &folder.path().join("s.key"));
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    for number in 10..30 {
        let message = Publish::new(format!("cmd/{number}"), "x".repeat(100));
        publisher.publish(&message.qos(1).retain());
    }
    let device = folder.path().join("device").display().to_string();
    for record in [512, 1024] {
        let told = run(
            &device,
            &format!(
                "127.0.0.1 {} {} {record}",
                broker.tls().port(),
                modulus.trim()
            ),
        );
        // CONNACK, SUBACK and the messages.
        assert_eq!(
            told,
            format!("{} bytes, still connected\n", 4 + 5 + 20 * 110)
        );
    }
}

#[test]
fn the_protocol_name_of_aws_is_accepted_and_failed_handshakes_are_logged_at_a_limited_rate() {
    let folder = TempDir::new().unwrap();
    let (cert, key) = Authority::of_servers()
        .of_localhost()
        .write(folder.path(), "s");
    let broker = with_tls(&cert, &key);
    let dial = || TcpStream::connect(broker.tls()).unwrap();
    drop(dial()); // A health check.
    let secure = Secure::open(dial(), &["x-amzn-mqtt-ca"]);
    assert_eq!(secure.alpn().as_deref(), Some("x-amzn-mqtt-ca"));
    assert_eq!(
        Client::over(Box::new(secure), Version::V3).greet(&Connect::new(Version::V3, "c")),
        0
    );
    assert!(
        !broker.log().contains("refused connection"),
        "{}",
        broker.log()
    );

    for first_bytes in [&b"\x16\x03\x01\x00"[..], b"\x10\x0c\0\x04MQTT"] {
        let mut stream = dial();
        stream.write_all(first_bytes).unwrap();
        let peer = format!("{}", stream.local_addr().unwrap());
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        wait_logged(&broker, &["refused connection", &peer, "TLS handshake: "]);
    }
    (0..100).for_each(|_| dial().write_all(b"no TLS").unwrap());
    broker.wait_metric("bifrust_connections_refused_total{reason=\"tls\"}", 101.0);
    assert!(broker.log().matches("TLS handshake: ").count() <= 60);
}

#[test]
fn after_an_import_the_user_name_is_the_client_id_as_in_mosquitto() {
    let folder = TempDir::new().unwrap();
    let conf = folder.path().join("mosquitto.conf");
    std::fs::write(&conf, "listener 1883 127.0.0.1\nuse_username_as_clientid true\nallow_anonymous true\nretry_interval 5").unwrap();
    let to = folder.path().join("new");
    let report = run_cli(
        &[
            "import",
            "mosquitto",
            conf.to_str().unwrap(),
            "--to",
            to.to_str().unwrap(),
        ],
        "",
    );
    let differences = report.stdout.split("Behaves differently").nth(1).unwrap();
    assert!(
        differences
            .split("\n\n")
            .next()
            .unwrap()
            .contains("retry_interval"),
        "{report:?}"
    );
    let imported = std::fs::read_to_string(to.join("bifrust.toml")).unwrap();
    let key = "username_as_client_id = true";
    assert!(imported.contains(key), "{imported}");

    let broker = Broker::builder().config(format!("[listen]\n{key}")).start();
    let device = |user: &str| Connect::v5("the same firmware").user(user);
    let [mut one, mut other] = ["one", "other"].map(|user| broker.connect(&device(user)));
    one.ping();
    let _again = broker.connect(&Connect::v5("another id").user("one"));
    one.expect_disconnect(0x8E);
    other.ping();
    assert_eq!(broker.refuse(&Connect::v5("no user")), 0x87);
}

#[test]
fn the_prefixes_of_emqx_are_plain_topics_that_the_log_and_explain_point_out() {
    let broker = Broker::builder().nodes(1).start();
    let mut client = broker.connect(&Connect::v5("c"));
    for topic in ["$queue/a", "$exclusive/a", "$delayed/5/a"] {
        client.subscribe(topic, 0);
        client.send_publish(&Publish::new(topic, "x"));
        assert_eq!(client.receive().topic, topic);
        wait_logged(&broker, &[topic, "has no meaning here"]);
    }
    for (topic, count) in [("a", 2), ("$delayed/5/a", 1)] {
        let explained =
            Api::of(&broker).cli(&["explain", "message", "--topic", topic, "--to", "c"], "");
        assert_eq!(
            explained.stdout.matches("has no meaning here").count(),
            count,
            "{explained:?}"
        );
    }
}

#[test]
fn with_emqx_prefixes_a_queue_is_a_shared_group_and_the_others_are_refused() {
    let broker = Broker::builder()
        .config("[listen]\nemqx_prefixes = true")
        .start();
    let [mut stays, mut leaves, mut publisher] =
        ["a", "b", "c"].map(|id| broker.connect(&Connect::v5(id)));
    stays.subscribe("$queue/jobs/#", 1);
    leaves.subscribe("$share/$queue/jobs/#", 1);
    assert_eq!(leaves.unsubscribe(&["$queue/jobs/#"]), [0]);
    assert_eq!(publisher.publish(&Publish::new("jobs/1", "x").qos(1)), 0);
    assert_eq!(stays.receive().topic, "jobs/1");
    assert_eq!(
        stays.subscribe_all(&[Filter::new("$exclusive/a", 0)]),
        [0x8F]
    );
    assert_eq!(
        publisher.publish(&Publish::new("$delayed/5/a", "x").qos(1)),
        0x90
    );
}

#[test]
fn a_tenant_for_which_there_is_no_room_is_not_told_to_try_again() {
    let broker = Broker::builder()
        .nodes(1)
        .config("[limits]\nmax_tenants = 1")
        .start();
    let _first = broker.connect(&Connect::v5("c").user("first/u"));
    for (version, code) in [(Version::V5, 0x97), (Version::V3, 5)] {
        assert_eq!(
            broker.refuse(&Connect::new(version, "c").user("second/u")),
            code
        );
    }
}

#[test]
fn a_packet_that_is_too_large_is_logged_with_its_setting() {
    let broker = Broker::builder()
        .nodes(1)
        .setting("MaxUserPayloadBytes", 2000)
        .setting("MaxLastWillBytes", 2000)
        .start();
    let mut client = broker.connect(&Connect::new(Version::V3, "large"));
    client.send_publish(&Publish::new("a", "x".repeat(3000)));
    wait_logged(&broker, &["refused packet", "large", "MaxUserPayloadBytes"]);
}
