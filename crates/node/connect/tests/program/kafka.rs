//! Routes to Kafka and from it. One node of Kafka serves all scenarios, because its start takes most of the time.
//! Each scenario has its own broker, Kafka topics and result, so that a failure hides no other.

mod client;
mod failover;
mod inward;
mod scenarios;
mod server;

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Broker, Connect, Property, Publish, localhost};

use self::client::Client;
use self::scenarios::scenarios;
pub(crate) use self::server::Kafka;
use crate::connector::Connector;
use crate::mistakes::{Mistake, survive};
use crate::servers::write_certificates;
use crate::{dead_letters, hostile_messages, manage, source, user_property};

struct System {
    broker: Broker,
    kafka: Arc<Kafka>,
    /// Kafka's port for TLS and SASL.
    secure: SocketAddr,
    client: Client,
}

fn start_kafka(secure: SocketAddr) -> Kafka {
    Kafka::start(|folder, plain, controller| {
        write_certificates(folder);
        format!(
            "listeners=PLAINTEXT://{plain},CONTROLLER://{controller},SASL_SSL://{secure}\n\
             advertised.listeners=PLAINTEXT://{plain},SASL_SSL://localhost:{}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL\n\
             sasl.enabled.mechanisms=SCRAM-SHA-512,OAUTHBEARER\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
             listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule \
             required unsecuredLoginStringClaim_sub=\"kafka\";\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\nmessage.max.bytes=100000\n",
            secure.port(),
            folder.join("server.both").display()
        )
    })
}

impl System {
    /// A route without TLS, with further keys of its table `kafka`.
    fn route(&self, name: &str, topics: &str, topic: &str, keys: &str) -> String {
        format!(
            "[routes.{name}]\ntopics = [{topics}]\n[routes.{name}.kafka]\nservers = [\"{}\"]\ntopic = \"{topic}\"\n{keys}\n",
            self.kafka.address
        )
    }

    /// The keys for the port with TLS and SASL.
    fn secure_keys(&self) -> String {
        let authority = self.kafka.process.folder().join("ca.pem");
        format!(
            "servers = [\"localhost:{}\"]\nca_file = {authority:?}",
            self.secure.port()
        )
    }
}

#[test]
fn messages_pass_to_kafka_and_back() {
    let mut all = scenarios![
        records_arrive_unchanged_over_tls_and_sasl_and_one_that_is_too_large_becomes_a_dead_letter,
        batches_are_compressed_and_keep_their_limit,
        tokens_come_from_a_file_that_is_read_again_or_from_an_endpoint,
        a_record_has_the_time_of_the_first_origin_if_the_route_asks_for_that,
        inward::records_become_messages_or_dead_letters,
        inward::an_offset_is_committed_only_after_puback,
        inward::a_message_survives_the_way_through_kafka_and_does_not_circle,
        inward::a_topic_that_is_created_again_is_read_from_its_beginning,
        inward::only_a_new_route_skips_the_waiting_records,
        inward::a_group_has_no_lag_after_transactions,
        inward::the_age_counts_from_the_log_append_time,
        failover::nothing_is_lost_while_connectors_and_leaders_are_killed,
    ];
    if std::env::var_os("BIFRUST_MISTAKES").is_some() {
        all.extend(scenarios![mistakes_lose_nothing]);
    }
    let secure = localhost::reserve();
    let kafka = Arc::new(start_kafka(secure));
    // This waits for the start, so that a Kafka that does not start is one failure instead of twelve.
    Client::new(&[kafka.address]).create("tokens", 1, 1);
    let failed = scenarios::run(&all, || System {
        broker: source(),
        kafka: kafka.clone(),
        secure,
        client: Client::new(&[kafka.address]),
    });
    assert!(failed.is_empty(), "these scenarios failed: {failed:#?}");
}

fn mistakes_lose_nothing(system: &System) {
    system.client.create_limited("right", 3000);
    system.client.create_limited("narrow", 1000);
    let target = format!(
        "[routes.r.kafka]\n{}\ntopic = \"right\"\nsasl = \"scram-sha-512\"\nuser = \"connect\" # at Kafka\npassword_file = \"s3cret\"\n",
        system.secure_keys()
    );
    let mistakes = vec![
        Mistake::InConfig("\"right\"", "\"narrow\""),
        Mistake::InConfig("\"connect\" # at Kafka", "\"stranger\""),
        Mistake::InConfig("scram-sha-512", "plain"),
    ];
    let topic = |record: server::Record| String::from_utf8(record.key).expect("a topic");
    survive(&target, mistakes, || {
        system
            .kafka
            .records("right")
            .into_iter()
            .map(topic)
            .collect()
    });
}

fn records_arrive_unchanged_over_tls_and_sasl_and_one_that_is_too_large_becomes_a_dead_letter(
    system: &System,
) {
    let System { broker, kafka, .. } = system;
    manage(broker, "client create connect-log --subscribe t/# --origin");
    let (mut device, mut undertaker) =
        (broker.connect(&Connect::v5("device")), dead_letters(broker));
    let kept = hostile_messages();
    let large = Publish::new(&kept[0].topic, vec![0; 200_000]).qos(1);
    for publish in kept[..2].iter().chain([&large]).chain(&kept[2..]) {
        let publish = publish
            .clone()
            .property(Property::User("unit".to_owned(), "K".to_owned()));
        device.publish(&publish.property(Property::CorrelationData(vec![0, 255])));
    }
    let route = |user: &str| {
        format!(
            "[source]\nurl = \"mqtt://{}\"\n[routes.log]\ntopics = [\"t/#\"]\n[routes.log.kafka]\n{}\n\
             topic = \"messages\"\nsasl = \"scram-sha-512\"\nuser = \"{user}\"\npassword_file = \"s3cret\"\n",
            broker.tcp(),
            system.secure_keys()
        )
    };
    Connector::start(&route("stranger"), "1").wait_trouble("uthentication");
    let connector = Connector::start(&route("connect"), "1");
    connector.wait_for("delivered", kept.len());
    assert!(
        user_property(&undertaker.receive(), "bifrust-reason")
            .expect("a reason")
            .contains("MessageTooLarge")
    );

    let records = kafka.records("messages");
    let mut got: Vec<_> = records
        .iter()
        .map(|it| (&it.key[..], &it.value[..]))
        .collect();
    let mut sent: Vec<_> = kept
        .iter()
        .map(|it| (it.topic.as_bytes(), &it.payload[..]))
        .collect();
    got.sort_unstable();
    sent.sort_unstable();
    assert_eq!(got, sent);
    for record in records {
        let (names, values): (Vec<_>, Vec<_>) = record.headers.into_iter().unzip();
        assert_eq!(
            names,
            [
                "bifrust-id",
                "bifrust-time",
                "bifrust-client-id",
                "unit",
                "mqtt-correlation-data"
            ]
        );
        assert_eq!(values[2..], [&b"device"[..], b"K", &[0, 255]]);
    }
}

fn batches_are_compressed_and_keep_their_limit(system: &System) {
    let mut routes = system.route("small", "\"z/#\"", "small", "batch_bytes = 2000");
    for codec in ["gzip", "snappy", "lz4"] {
        routes += &system.route(
            codec,
            "\"z/#\"",
            "packed",
            &format!("compression = \"{codec}\""),
        );
    }
    for route in ["small", "gzip", "snappy", "lz4"] {
        manage(
            &system.broker,
            &format!("client create connect-{route} --subscribe z/#"),
        );
    }
    system.client.create("small", 1, 1);
    system.client.create("packed", 1, 1);
    let mut device = system.broker.connect(&Connect::v5("device"));
    let payloads: Vec<_> = (0..20).map(|number| vec![number; 300]).collect();
    for payload in &payloads {
        device.publish(&Publish::new("z/1", payload).qos(1));
    }
    Connector::ready(system.broker.tcp(), &routes).wait_for("delivered", 4 * payloads.len());

    let small = system.kafka.batches("small");
    assert!(
        small.iter().all(|it| it.size <= 2000 && it.codec == 0),
        "{small:?}"
    );
    let mut codecs: Vec<_> = system
        .kafka
        .batches("packed")
        .iter()
        .map(|it| it.codec)
        .collect();
    codecs.sort_unstable();
    codecs.dedup();
    assert_eq!(codecs, [1, 2, 3]);
    let mut values: Vec<_> = system
        .kafka
        .records("packed")
        .into_iter()
        .map(|it| it.value)
        .collect();
    values.sort_unstable();
    values.dedup();
    assert_eq!(values, payloads);
}

fn a_record_has_the_time_of_the_first_origin_if_the_route_asks_for_that(system: &System) {
    let route = |name| {
        system.client.create(name, 1, 1);
        manage(
            &system.broker,
            &format!("client create connect-{name} --subscribe f/# --origin"),
        );
        system.route(name, "\"f/#\"", name, "").replacen(
            "topics",
            &format!("origin = \"{name}\"\ntopics"),
            1,
        )
    };
    let config = format!(
        "bridge_users = \"*\"\n{}{}",
        route("first"),
        route("source")
    );
    let connector = Connector::ready(system.broker.tcp(), &config);
    // Kafka would delete a record that is older than a week.
    let time = SystemTime::now() - Duration::from_secs(3600);
    let text = bifrust_text::time::format_millis(time);
    let publish = Publish::new("f/1", "a")
        .qos(1)
        .property(Property::User(
            "bifrust-first-id".to_owned(),
            "1".to_owned(),
        ))
        .property(Property::User("bifrust-first-time".to_owned(), text));
    system
        .broker
        .connect(&Connect::v5("bridge"))
        .publish(&publish);
    connector.wait_for("delivered", 2);
    let millis = time
        .duration_since(UNIX_EPOCH)
        .expect("after 1970")
        .as_millis() as u64;
    let [first, source] = ["first", "source"].map(|it| system.kafka.batches(it)[0].timestamp);
    assert!(
        first == millis && source > millis + 3_000_000,
        "{first} {source}"
    );
}

/// A token without a signature, which Kafka takes unless it is told where the keys are.
fn token(end: u64) -> String {
    let parts = [
        "{\"alg\":\"none\"}".to_owned(),
        format!("{{\"sub\":\"connect\",\"exp\":{end}}}"),
    ];
    parts.map(|it| URL_SAFE_NO_PAD.encode(it) + ".").concat()
}

fn tokens_come_from_a_file_that_is_read_again_or_from_an_endpoint(system: &System) {
    const FAR: u64 = 1 << 33;
    let endpoint = WebServer::start(|request| {
        let credentials = format!("Basic {}", STANDARD.encode("my%3Aid:s3cret"));
        if request.header("authorization") != Some(&credentials)
            || request.body != b"grant_type=client_credentials&scope=a%20b"
        {
            return Reply::Status(401, br#"{"error":"invalid_client"}"#.to_vec());
        }
        let answer = serde_json::json!({"access_token": token(FAR), "expires_in": 3600});
        Reply::Status(200, answer.to_string().into_bytes())
    });
    let start = |oauth: &str| {
        let config = format!(
            "[source]\nurl = \"mqtt://{}\"\n[routes.oauth]\ntopics = [\"o/#\"]\n[routes.oauth.kafka]\n{}\n\
             topic = \"tokens\"\nsasl = \"oauthbearer\"\n[routes.oauth.kafka.oauth]\n{oauth}\n",
            system.broker.tcp(),
            system.secure_keys()
        );
        Connector::start(&config, "1")
    };
    let file = system.kafka.process.folder().join("token");
    fs::write(&file, token(1)).expect("written");
    let connector = start(&format!(
        "token_file = {file:?}\nextensions = {{ logicalCluster = \"a\" }}"
    ));
    connector.wait_trouble("invalid_token");
    fs::write(&file, token(FAR)).expect("written");
    connector.wait_ready();
    drop(connector);

    let credentials = |id| {
        let url = endpoint.url("/token");
        format!(
            "token_url = \"{url}\"\nclient_id = \"{id}\"\nclient_secret_file = \"s3cret\"\nscope = \"a b\""
        )
    };
    start(&credentials("stranger")).wait_trouble("invalid_client");
    let connector = start(&credentials("my:id"));
    connector.wait_ready();
    system
        .broker
        .connect(&Connect::v5("device"))
        .publish(&Publish::new("o/1", "a").qos(1));
    connector.wait_for("delivered", 1);
}
