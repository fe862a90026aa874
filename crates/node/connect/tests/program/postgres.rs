//! Routes to PostgreSQL.

mod standby;
mod tables;

use bifrust_e2e::{Connect, Property, Publish};
use serde_json::json;

use crate::connector::Connector;
use crate::servers::{Postgres, decoded};
use crate::{
    api_keys, dead_letters, hostile_messages, manage, permissive, source, until, user_property,
};

#[test]
fn rows_are_unchanged_and_unique_and_only_a_wrong_row_becomes_a_dead_letter() {
    let (broker, postgres) = (source(), Postgres::start());
    postgres.execute("CREATE USER connect PASSWORD 's3cret' SUPERUSER");
    let route = format!(
        "bridge_users = \"alice\"\n[routes.db]\ntopics = [\"t/#\"]\n[routes.db.postgres]\ntable = \"public.messages\"\ncreate_table = true\n\
         url = \"postgresql://connect@localhost:{}/postgres?sslmode=verify-full\"\npassword_file = \"s3cret\"\n",
        postgres.address.port()
    );
    let config = format!("[source]\nurl = \"mqtt://{}\"\n{route}", broker.tcp());
    Connector::start(&config, "1").wait_trouble("UnknownIssuer");
    let connector = Connector::ready(
        broker.tcp(),
        &format!(
            "{route}ca_file = {:?}",
            postgres.process.folder().join("ca.pem")
        ),
    );
    let (mut device, mut undertaker) = (
        broker.connect(&Connect::v5("device").user("alice")),
        dead_letters(&broker),
    );

    postgres.execute(
        "ALTER TABLE messages ADD site text DEFAULT current_setting('synchronous_commit'), ADD CHECK (topic <> 't/bad')",
    );
    let named = |name: &str, value: &str| Property::User(name.to_owned(), value.to_owned());
    let bridged = Publish::new("t/bridged", "x")
        .qos(1)
        .property(named("bifrust-first-id", "7"))
        .property(named("'\"", "\\\n"));
    let forged = Publish::new("t/forged", "x")
        .qos(1)
        .property(named("bifrust-id", "7"))
        .property(named("bifrust-user", "root"));
    let mut kept = hostile_messages();
    kept.extend([bridged.clone(), forged]);
    for publish in [Publish::new("t/bad", "x").qos(1)]
        .iter()
        .chain(&kept)
        .chain([&bridged])
    {
        device.publish(publish);
    }

    connector.wait_for("delivered", kept.len() + 1);
    let rows = postgres.rows();
    assert_eq!(rows.len(), kept.len());
    for (row, sent) in rows.iter().zip(&kept) {
        assert_eq!(
            (
                row["topic"].as_str().unwrap(),
                &decoded(row["payload"].as_str().unwrap())
            ),
            (&*sent.topic, &sent.payload)
        );
        assert_eq!(
            [&row["client_id"], &row["user_name"], &row["site"]],
            ["device", "alice", "on"]
        );
    }
    let row = &rows[rows.len() - 2];
    assert_eq!(
        (&row["id"], &row["properties"]["user_properties"][1]),
        (&json!("7"), &json!({"name": "'\"", "value": "\\\n"}))
    );
    assert!(
        user_property(&undertaker.receive(), "bifrust-reason")
            .unwrap()
            .contains("23514")
    );
    connector.wait_for("dead_letter", 1);
}

#[test]
fn without_ids_a_route_names_the_missing_step_and_its_messages_wait() {
    let (broker, postgres) = (permissive().start(), Postgres::start());
    manage(&broker, "tenant create dev");
    manage(&broker, "client create connect-strict --subscribe t/#");
    let publish = Publish::new("t/a", "waiting").qos(1);
    broker.connect(&Connect::v5("device")).publish(&publish);
    let (api, _key) = api_keys(&broker, "dev");
    let start = |name: &str, keys: &str| {
        let config = format!(
            "[source]\nurl = \"mqtt://{}\"\n{api}[routes.{name}]\ntopics = \"t/#\"\n[routes.{name}.postgres]\n\
             url = \"postgresql://postgres@{}\"\ntable = \"messages\"\ncreate_table = true\n{keys}",
            broker.tcp(),
            postgres.address
        );
        Connector::start(&config, "1")
    };
    let connector = start("strict", "");
    let mut readiness = String::new();
    until("the route is ready or says why not", || {
        readiness = connector.get("/readyz");
        readiness.starts_with("HTTP/1.1 200") || readiness.contains("MessageOrigin=true")
    });
    assert!(readiness.starts_with("HTTP/1.1 503"), "{readiness}");
    let sessions = connector.run("sessions");
    assert!(
        sessions.code != 0 && format!("{sessions:?}").contains("MessageOrigin=true"),
        "{sessions:?}"
    );
    assert_eq!(postgres.rows().len(), 0);
    start("lax", "allow_duplicates = true").wait_ready();

    manage(&broker, "tenant set dev --setting MessageOrigin=true");
    connector.wait_for("delivered", 1);
    assert_eq!(postgres.rows().len(), 1);
}

#[test]
fn by_default_no_publisher_chooses_the_id_of_its_row() {
    let (broker, postgres) = (source(), Postgres::start());
    let config = format!(
        "[routes.db]\ntopics = \"t/#\"\n\
         postgres = {{ url = \"postgresql://postgres@{}\", table = \"messages\", create_table = true }}\n",
        postgres.address
    );
    let connector = Connector::ready(broker.tcp(), &config);
    let mut device = broker.connect(&Connect::v5("device").user("alice"));
    for payload in ["first", "second"] {
        let first_id = Property::User("bifrust-first-id".to_owned(), "7".to_owned());
        device.publish(&Publish::new("t/a", payload).qos(1).property(first_id));
    }
    connector.wait_for("delivered", 2);
    assert_eq!(postgres.rows().len(), 2, "a row was skipped as a duplicate");
}

#[test]
fn a_publisher_can_neither_suppress_a_row_nor_block_the_route_with_a_value_that_no_index_takes() {
    let (broker, postgres) = (source(), Postgres::start());
    let config = format!(
        "bridge_users = \"bridge\"\n[routes.db]\ntopics = \"t/#\"\n\
         postgres = {{ url = \"postgresql://postgres@{}\", table = \"messages\", create_table = true }}\n",
        postgres.address
    );
    let _undertaker = dead_letters(&broker);
    let connector = Connector::ready(broker.tcp(), &config);
    postgres.execute("CREATE INDEX ON messages (payload)");
    let noise: Vec<_> = std::iter::repeat_with(|| fastrand::u8(..))
        .take(20_000)
        .collect();
    for (user, payload) in [("alice", noise), ("alice", vec![1]), ("bridge", vec![2])] {
        let first_id = Property::User("bifrust-first-id".to_owned(), "7".to_owned());
        let publish = Publish::new("t/a", payload).qos(1).property(first_id);
        broker
            .connect(&Connect::v5(user).user(user))
            .publish(&publish);
    }
    connector.wait_for("delivered", 2);
    connector.wait_for("dead_letter", 1);
    let rows = postgres.rows();
    let found: Vec<_> = rows
        .iter()
        .map(|row| (row["user_name"].as_str(), row["id"] == "7"))
        .collect();
    assert_eq!(found, [(Some("alice"), false), (Some("bridge"), true)]);
}
