//! A message is acknowledged only when the synchronous standby has its row.

use bifrust_e2e::{Connect, Publish};

use crate::connector::Connector;
use crate::servers::Postgres;
use crate::{source, until};

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

#[test]
fn a_repeated_batch_without_new_rows_waits_for_the_standby() {
    let (broker, primary) = (source(), Postgres::start());
    // The second role lacks the function with which the connector normally writes to the WAL.
    primary.execute(
        "CREATE USER usual PASSWORD 's3cret'; CREATE USER limited PASSWORD 's3cret';
         DO $$ DECLARE emit regprocedure; BEGIN
             FOR emit IN SELECT oid FROM pg_proc WHERE proname = 'pg_logical_emit_message' LOOP
                 EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC; GRANT ALL ON FUNCTION %1$s TO usual', emit);
             END LOOP;
         END $$;
         CREATE TABLE usual (id text UNIQUE, time timestamptz, topic text, payload bytea, qos smallint, retain boolean,
             client_id text, user_name text, properties jsonb);
         CREATE TABLE limited (LIKE usual INCLUDING ALL);
         GRANT INSERT, SELECT (id) ON usual, limited TO usual, limited",
    );
    let routes = ["usual", "limited"].map(|name| {
        format!(
            "[routes.{name}]\ntopics = \"t\"\n[routes.{name}.postgres]\ntable = \"{name}\"\n\
             url = \"postgresql://{name}@{}/postgres\"\npassword_file = \"s3cret\"\n",
            primary.address
        )
    });
    let connector = Connector::ready(broker.tcp(), &routes.concat());
    primary.execute("ALTER SYSTEM SET synchronous_standby_names = '*'");
    primary.execute("SELECT pg_reload_conf()");
    // The setting is in force once the checkpointer has read it, and it does so before a checkpoint.
    until("the setting is loaded", || {
        primary.execute("SHOW synchronous_standby_names").trim() == "*"
    });
    primary.execute("CHECKPOINT");
    broker
        .connect(&Connect::v5("device"))
        .publish(&Publish::new("t", "x").qos(1));

    let delivered = || connector.metric("result=\"delivered\"");
    let wait_for_two_commits_besides = |earlier: &str| {
        let query = format!(
            "SELECT count(DISTINCT usename) {WAITING} AND backend_xid::text::bigint NOT IN ({earlier})"
        );
        until("both routes wait for the standby", || {
            assert_eq!(delivered(), 0.0);
            primary.execute(&query).trim() == "2"
        });
    };
    wait_for_two_commits_besides("0");
    // A commit whose wait is cancelled reports success, and its rows become visible.
    let cancelled = primary.execute(&format!(
        "SELECT string_agg(backend_xid::text, ',') FILTER (WHERE pg_cancel_backend(pid)) {WAITING}"
    ));
    wait_for_two_commits_besides(&cancelled);
    let rows = "SELECT (SELECT count(*) FROM usual), (SELECT count(*) FROM limited)";
    assert_eq!((primary.execute(rows).trim(), delivered()), ("1|1", 0.0));

    let standby = primary.standby();
    connector.wait_for("delivered", 2);
    assert_eq!(primary.execute(rows).trim(), "1|1");
    until("the standby has replayed the rows", || {
        standby.execute(rows).trim() == "1|1"
    });
}
