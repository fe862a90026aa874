//! Routes to Kafka.

use bifrust_e2e::{Connect, Property, Publish, localhost};

use crate::connector::Connector;
use crate::servers::{Kafka, write_certificates};
use crate::{dead_letters, hostile_messages, manage, source, user_property};

#[test]
fn records_arrive_unchanged_over_tls_and_sasl_and_one_that_is_too_large_becomes_a_dead_letter() {
    let (broker, secure) = (source(), localhost::reserve());
    let kafka = Kafka::start(|folder, plain, controller| {
        write_certificates(folder);
        format!(
            "listeners=PLAINTEXT://{plain},CONTROLLER://{controller},SASL_SSL://{secure}\n\
             advertised.listeners=PLAINTEXT://{plain},SASL_SSL://localhost:{}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL\n\
             sasl.enabled.mechanisms=SCRAM-SHA-512\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\nmessage.max.bytes=100000\n",
            secure.port(),
            folder.join("server.both").display()
        )
    });
    manage(
        &broker,
        "client create connect-log --subscribe t/# --origin",
    );
    let (mut device, mut undertaker) = (
        broker.connect(&Connect::v5("device")),
        dead_letters(&broker),
    );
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
            "[source]\nurl = \"mqtt://{}\"\n[routes.log]\ntopics = [\"t/#\"]\n[routes.log.kafka]\nservers = [\"localhost:{}\"]\n\
             topic = \"messages\"\nca_file = {:?}\nsasl = \"scram-sha-512\"\nuser = \"{user}\"\npassword_file = \"s3cret\"\n",
            broker.tcp(),
            secure.port(),
            kafka.process.folder().join("ca.pem")
        )
    };
    Connector::start(&route("stranger"), "1").wait_trouble("uthentication");
    let connector = Connector::start(&route("connect"), "1");
    connector.wait_for("delivered", kept.len());
    assert!(
        user_property(&undertaker.receive(), "bifrust-reason")
            .unwrap()
            .contains("MessageTooLarge")
    );

    let records = kafka.records();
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
