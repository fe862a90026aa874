//! Tables that the operator has made. One server and one connector serve all cases, each with a route of its own.

use std::fs;

use bifrust_e2e::page::Page;
use bifrust_e2e::{Client, Connect, Property, Publish};

use crate::connector::Connector;
use crate::servers::Postgres;
use crate::{dead_letters, source, until, user_property};

const TABLES: &str = "
    CREATE TABLE altered (seq serial PRIMARY KEY, id text UNIQUE, time timestamptz, topic text, payload bytea,
        qos smallint, retain boolean, client_id text, user_name text, properties jsonb);
    CREATE DOMAIN short AS varchar(4);
    CREATE DOMAIN word AS short NOT NULL;
    CREATE TABLE guarded (LIKE altered INCLUDING ALL);
    ALTER TABLE guarded ALTER payload TYPE word, ENABLE ROW LEVEL SECURITY;
    CREATE POLICY all_but_one ON guarded USING (true) WITH CHECK (payload <> 'rls');
    CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF NEW.payload = 'own' THEN RAISE 'no' USING ERRCODE = '53000'; END IF;
        IF NEW.payload = 'bug' THEN PERFORM missing(); END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION guard();
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'closed'; END $$;
    CREATE USER connect PASSWORD 's3cret';
    GRANT INSERT, SELECT (id) ON altered, guarded TO connect;
    GRANT USAGE ON altered_seq_seq TO connect";

struct System {
    postgres: Postgres,
    connector: Connector,
    device: Client,
    undertaker: Client,
    delivered: usize,
}

impl System {
    fn send(&mut self, topic: &str, payload: &[u8]) {
        self.device.publish(&Publish::new(topic, payload).qos(1));
    }

    #[track_caller]
    fn wait_delivered(&mut self, more: usize) {
        self.delivered += more;
        self.connector.wait_for("delivered", self.delivered);
    }

    #[track_caller]
    fn expect_delivery(&mut self, topic: &str, payload: &[u8]) {
        self.send(topic, payload);
        self.wait_delivered(1);
    }

    #[track_caller]
    fn expect_dead_letter(&mut self, topic: &str, payload: &[u8], sqlstate: &str) {
        let letters = |it: &Self| it.connector.metric("result=\"dead_letter\"");
        let before = letters(self);
        self.send(topic, payload);
        until(sqlstate, || letters(self) > before);
        let letter = self.undertaker.receive();
        let reason = user_property(&letter, "bifrust-reason").expect("a reason");
        assert!(
            letter.payload == payload && reason.contains(sqlstate),
            "{reason}"
        );
    }

    fn payloads(&self, table: &str) -> String {
        let query = format!("SELECT string_agg(payload::text, ' ' ORDER BY seq) FROM {table}");
        self.postgres.execute(&query).trim().to_owned()
    }
}

#[test]
fn tables_of_the_operator_get_each_message_once_and_in_their_own_types() {
    let (broker, postgres) = (source(), Postgres::start());
    let recipe = Page::read("docs/integrating/connect-postgresql.md").blocks("sql");
    let [table, query] = &recipe[..] else {
        panic!("{recipe:?}");
    };
    postgres.execute(TABLES);
    postgres.execute(table);
    // The certificate does not name this host.
    let (folder, port) = (postgres.process.folder(), postgres.address.port());
    let url = format!(
        "postgres://connect:s3cret@db.invalid:{port}/postgres?hostaddr=127.0.0.1&sslmode=verify-ca\
         &sslrootcert={}/ca.pem&channel_binding=require&pgbouncer=true&options=-c%20timezone%3DUTC\n",
        folder.display()
    );
    let url_file = folder.join("url");
    let route = |name: &str| {
        format!(
            "[routes.{name}]\ntopics = \"{name}/#\"\npostgres = {{ url_file = {url_file:?}, table = \"{name}\" }}\n"
        )
    };
    fs::write(&url_file, url.replace("verify-ca", "require")).unwrap();
    let config = format!("source.url = \"mqtt://{}\"\n", broker.tcp()) + &route("altered");
    Connector::start(&config, "1").wait_trouble("not valid for name");
    fs::write(&url_file, url).unwrap();
    let routes = ["readings", "guarded", "altered"].map(route).concat();
    let mut system = System {
        connector: Connector::ready(broker.tcp(), &format!("bridge_users = \"*\"\n{routes}")),
        postgres,
        device: broker.connect(&Connect::v5("device").keep_alive(0)),
        undertaker: dead_letters(&broker),
        delivered: 0,
    };
    the_recipe_of_the_docs_makes_typed_columns(&mut system, query);
    a_message_that_comes_again_with_another_time_is_one_row(&mut system);
    whatever_a_value_can_cause_is_a_refusal(&mut system);
    a_payload_column_may_change_its_type(&mut system);
    a_mistake_that_hits_every_row_holds_the_messages(&mut system);
}

fn the_recipe_of_the_docs_makes_typed_columns(system: &mut System, query: &str) {
    system.expect_delivery("readings/hall", br#"{"celsius": 19.5, "battery": 80}"#);
    system.expect_dead_letter("readings/hall", br#"{"celsius": "warm"}"#, "22P02");
    system.expect_dead_letter("readings/hall", b"", "22P02");
    system.expect_delivery("readings/hall", br#"{"celsius": 20.5}"#);
    assert_eq!(system.postgres.execute(query), "hall|20|80\n");
}

fn a_message_that_comes_again_with_another_time_is_one_row(system: &mut System) {
    let bridged = |id: &str| {
        let first_id = Property::User("bifrust-first-id".to_owned(), id.to_owned());
        Publish::new("readings/edge", "{}")
            .qos(1)
            .property(first_id)
    };
    system.device.publish(&bridged("a"));
    system.wait_delivered(1);
    let earlier = "UPDATE readings SET time = time - interval '1 day' WHERE id = 'a'";
    system.postgres.execute(earlier);
    for id in ["a", "b", "b", "b"] {
        system.device.publish(&bridged(id));
    }
    system.wait_delivered(4);
    let ids = "SELECT id FROM readings WHERE room = 'edge' ORDER BY id";
    assert_eq!(system.postgres.execute(ids), "a\nb\n");
}

fn whatever_a_value_can_cause_is_a_refusal(system: &mut System) {
    system.expect_delivery("guarded", "19°".as_bytes());
    for (payload, sqlstate) in [
        (&b"too long"[..], "22001"),
        (b"\xff", "22021"),
        (b"a\0", "22021"),
        (b"rls", "42501"),
        (b"own", "53000"),
        (b"bug", "42883"),
    ] {
        system.expect_dead_letter("guarded", payload, sqlstate);
    }
    assert_eq!(system.payloads("guarded"), "19°");
}

fn a_payload_column_may_change_its_type(system: &mut System) {
    system.expect_delivery("altered", b"1");
    for (change, payload) in [
        ("text USING convert_from(payload, 'UTF8')", "19"),
        ("json USING payload::json", "[2,3]"),
    ] {
        let alter = format!("ALTER TABLE altered ALTER payload TYPE {change}");
        system.postgres.execute(&alter);
        system.expect_delivery("altered", payload.as_bytes());
    }
    assert_eq!(system.payloads("altered"), "1 19 [2,3]");
}

fn a_mistake_that_hits_every_row_holds_the_messages(system: &mut System) {
    system.postgres.execute("TRUNCATE altered");
    for (mistake, sqlstate, correction) in [
        (
            "CREATE CONSTRAINT TRIGGER closed AFTER INSERT ON altered INITIALLY DEFERRED
                 FOR EACH ROW EXECUTE FUNCTION refuse()",
            "P0001",
            "DROP TRIGGER closed ON altered",
        ),
        (
            "ALTER TABLE altered ADD site text NOT NULL DEFAULT ''; ALTER TABLE altered ALTER site DROP DEFAULT",
            "23502",
            "ALTER TABLE altered DROP site",
        ),
        // Like a stale sequence, but one that the attempts cannot use up.
        (
            "UPDATE altered SET seq = 0 WHERE seq = (SELECT min(seq) FROM altered);
             ALTER TABLE altered ALTER seq SET DEFAULT 0",
            "23505",
            "ALTER TABLE altered ALTER seq SET DEFAULT nextval('altered_seq_seq')",
        ),
    ] {
        system.postgres.execute(mistake);
        system.send("altered", b"4");
        system.connector.wait_trouble(sqlstate);
        system.postgres.execute(correction);
        system.wait_delivered(1);
    }
    assert_eq!(system.payloads("altered"), "4 4 4");
}
