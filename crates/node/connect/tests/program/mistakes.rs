//! An operator makes one mistake after another and corrects each, while devices send good and bad messages.
//!
//! Each mistake happens once, in a generated order. `BIFRUST_MISTAKES` asks for a longer series, and `BIFRUST_FIRST_SEED`
//! for another one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};
use parking_lot::Mutex;
use serde_json::Value;

use crate::connector::Connector;
use crate::servers::Postgres;
use crate::{api_keys, until, user_property};

pub(crate) enum Mistake<'a> {
    /// The connector runs with the first text of its config replaced by the second.
    InConfig(&'a str, &'a str),
    /// Called with true to make the mistake at a server, and with false to correct it.
    AtServer(Box<dyn Fn(bool) + 'a>),
}

/// Runs a command of `bifrust`. Users get the password of the connector's file `s3cret`.
fn run(broker: &Broker, command: &str) {
    let output = Api::of(broker).cli(&command.split(' ').collect::<Vec<_>>(), "s3cret");
    assert_eq!(output.code, 0, "{command}: {output:?}");
}

fn login(id: &str, user: &str) -> Connect {
    Connect::persistent(Version::V5, id)
        .user(user)
        .password("s3cret")
        .keep_alive(0)
}

fn queued(broker: &Broker, id: &str) -> u64 {
    let client = Api::of(broker)
        .get(&format!("/v1/tenants/default/clients/{id}"))
        .ok();
    ["queued_messages", "in_flight_messages"]
        .iter()
        .filter_map(|key| client[key].as_u64())
        .sum()
}

/// Publishes numbered messages. A good one has 1,200 bytes of JSON. A bad one has a topic that ends with `bad`, and a payload of 3,000 bytes that is no JSON.
struct Device {
    client: Client,
    random: fastrand::Rng,
    good: BTreeSet<String>,
    bad: BTreeSet<String>,
}

impl Device {
    fn publish(&mut self, count: usize, may_be_bad: bool) {
        for _ in 0..count {
            let number = self.good.len() + self.bad.len();
            let (topics, publish) = if may_be_bad && self.random.u8(..8) == 0 {
                (
                    &mut self.bad,
                    Publish::new(format!("t/{number}/bad"), vec![b'x'; 3000]),
                )
            } else {
                (
                    &mut self.good,
                    Publish::new(
                        format!("t/{number}"),
                        format!("{:1200}", r#"{"celsius": 20}"#),
                    ),
                )
            };
            topics.insert(publish.topic.clone());
            assert_eq!(self.client.publish(&publish.qos(1)), 0);
        }
    }
}

/// `target` has the table of the route `r`'s target. `arrived` returns the topics of all messages that the target has.
pub(crate) fn survive(
    target: &str,
    mistakes: Vec<Mistake<'_>>,
    mut arrived: impl FnMut() -> BTreeSet<String>,
) {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().expect("a number"))
    };
    let mut random = fastrand::Rng::with_seed(number("BIFRUST_FIRST_SEED").unwrap_or(0));
    let broker = Broker::builder().nodes(1).strict().start();
    let allow = |filter| {
        run(
            &broker,
            &format!(
                "user add --user connect --publish $connect/# --subscribe $connect/# --subscribe {filter}"
            ),
        )
    };
    allow("t/#");
    run(&broker, "user add --user device --all-topics");
    run(&broker, "tenant set default --setting MessageOrigin=true");
    let (api, _key) = api_keys(&broker, "default");
    let config = format!(
        "[source]\nurl = \"mqtt://{}\"\nuser = \"connect\"\npassword_file = \"s3cret\"\n{api}[routes.r]\ntopics = \"t/#\"\n{target}",
        broker.tcp()
    );
    let mut connector = Connector::start(&config, "1");
    connector.wait_ready();
    assert_eq!(connector.run("sessions").code, 0);
    let mut device = Device {
        client: broker.connect(&login("device", "device")),
        random: random.fork(),
        good: BTreeSet::new(),
        bad: BTreeSet::new(),
    };

    let mut mistakes = Vec::from_iter(mistakes);
    mistakes.push(Mistake::AtServer(Box::new(|is_made| {
        allow(if is_made { "other" } else { "t/#" })
    })));
    random.shuffle(&mut mistakes);
    for round in 0..number("BIFRUST_MISTAKES").map_or(mistakes.len(), |it| it as usize) {
        let mistake = mistakes
            .get(round)
            .unwrap_or_else(|| &mistakes[random.usize(..mistakes.len())]);
        let set = |connector: &mut Connector, is_made| match mistake {
            Mistake::AtServer(set) => set(is_made),
            Mistake::InConfig(right, wrong) => {
                connector.process.kill();
                *connector = Connector::start(
                    &config.replace(right, if is_made { wrong } else { right }),
                    "1",
                );
            }
        };
        set(&mut connector, true);
        device.publish(40, true);
        until("the connector reports the mistake", || {
            device.publish(1, true);
            let answer = connector.get("/readyz");
            let mut troubles = answer.lines().filter(|it| it.starts_with("route r"));
            troubles.any(|it| !it.ends_with("connecting") && !it.ends_with("not copied yet"))
        });
        set(&mut connector, false);
        device.publish(20, true);
        device.publish(1, false);
        until("the route has caught up", || {
            queued(&broker, "connect-r") == 0
        });
        connector.wait_ready();
    }

    let (before, letters) = (arrived(), queued(&broker, "connect-r.letters") as usize);
    let missing = device.good.difference(&before).count();
    // A mistake delays messages. Only the moments at which it begins or ends can cause a dead letter.
    assert!(
        missing <= device.good.len() / 10,
        "{missing} good messages are dead letters"
    );
    let replay = connector.run("replay r");
    assert!(
        replay.code == 1
            && replay
                .stderr
                .contains("stay in the session connect-r.letters"),
        "{replay:?}"
    );
    assert_eq!(arrived(), device.good);
    let mut keeper = broker.connect(&login("connect-r.letters", "connect"));
    while !device.bad.is_empty() {
        device
            .bad
            .remove(&user_property(&keeper.receive(), "bifrust-topic").expect("a dead letter"));
    }
    println!(
        "{} good messages, of which {missing} were among the {letters} dead letters",
        device.good.len()
    );
}

#[test]
fn mistakes_around_an_http_service_lose_nothing() {
    let (status, topics) = (
        Arc::new(AtomicU16::new(0)),
        Arc::new(Mutex::new(BTreeSet::new())),
    );
    let (of_server, arrived) = (status.clone(), topics.clone());
    let server = WebServer::start(move |request| {
        let batch: Vec<Value> = serde_json::from_slice(&request.body).expect("a JSON array");
        let topics: Vec<_> = batch
            .iter()
            .map(|it| it["topic"].as_str().unwrap().to_owned())
            .collect();
        Reply::empty(match of_server.load(Ordering::Relaxed) {
            _ if request.header("authorization").is_none() => 401,
            0 if topics.iter().any(|it| it.ends_with("bad")) => 409,
            0 => {
                arrived.lock().extend(topics);
                204
            }
            wrong => wrong,
        })
    });
    let answer = |wrong| {
        let status = &status;
        Mistake::AtServer(Box::new(move |is_made| {
            status.store(if is_made { wrong } else { 0 }, Ordering::Relaxed)
        }))
    };
    let mut mistakes = Vec::from([403, 404, 413, 500].map(answer));
    mistakes.push(Mistake::InConfig("token_file = \"s3cret\"", ""));
    let target = format!(
        "[routes.r.http]\nurl = \"{}\"\ntoken_file = \"s3cret\"\n",
        server.url("/")
    );
    survive(&target, mistakes, || topics.lock().clone());
}

#[test]
fn mistakes_around_postgresql_lose_nothing() {
    let postgres = Postgres::start();
    postgres.execute(
        "CREATE ROLE writer LOGIN PASSWORD 's3cret'; \
         CREATE TABLE messages (seq bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, id text UNIQUE, time timestamptz, topic text, \
             payload jsonb, qos smallint, retain boolean, client_id text, user_name text, properties jsonb); \
         INSERT INTO messages (seq) SELECT generate_series(-100000, -1); GRANT SELECT, INSERT ON messages TO writer",
    );
    let change = |wrong: &'static str, right: &'static str| {
        let postgres = &postgres;
        Mistake::AtServer(Box::new(move |is_made| {
            drop(postgres.execute(if is_made { wrong } else { right }))
        }))
    };
    let mistakes = vec![
        change(
            "REVOKE INSERT ON messages FROM writer",
            "GRANT INSERT ON messages TO writer",
        ),
        change(
            "ALTER TABLE messages RENAME TO old",
            "ALTER TABLE old RENAME TO messages",
        ),
        change(
            "ALTER TABLE messages ADD site text DEFAULT '' NOT NULL; ALTER TABLE messages ALTER site DROP DEFAULT",
            "ALTER TABLE messages DROP site",
        ),
        change(
            "ALTER TABLE messages ALTER seq SET MINVALUE -100000 RESTART -100000",
            "SELECT setval('messages_seq_seq', greatest(max(seq), 1)) FROM messages",
        ),
        Mistake::InConfig("writer@", "wirter@"),
    ];
    let target = format!(
        "[routes.r.postgres]\nurl = \"postgresql://writer@{}/postgres\"\ntable = \"messages\"\npassword_file = \"s3cret\"\n",
        postgres.address
    );
    let topics = || postgres.execute("SELECT topic FROM messages WHERE topic IS NOT NULL");
    survive(&target, mistakes, || {
        topics().lines().map(str::to_owned).collect()
    });
}

#[test]
fn mistakes_around_another_broker_lose_nothing() {
    let cloud = Broker::builder()
        .nodes(1)
        .strict()
        .setting("MaxLastWillBytes", 100)
        .start();
    let limit = |bytes| {
        run(
            &cloud,
            &format!("tenant set default --setting MaxUserPayloadBytes={bytes}"),
        )
    };
    let allow = |filter| run(&cloud, &format!("user add --user site --publish {filter}"));
    allow("t/#");
    limit(2000);
    run(&cloud, "user add --user reader --subscribe t/#");
    run(
        &cloud,
        "client create archive --user reader --subscribe t/# --max-messages 1000000",
    );
    let mistakes = vec![
        Mistake::AtServer(Box::new(|is_made| {
            allow(if is_made { "sites/7/#" } else { "t/#" })
        })),
        Mistake::AtServer(Box::new(|is_made| {
            limit(if is_made { 1024 } else { 2000 });
            // CONNACK tells the limit.
            Api::of(&cloud).post(
                "/v1/tenants/default/clients/edge/disconnect",
                &serde_json::json!({}),
            );
        })),
        Mistake::InConfig("user = \"site\"", "user = \"sight\""),
    ];
    let target = format!(
        "[routes.r.mqtt]\nurl = \"mqtt://{}\"\nclient_id = \"edge\"\nuser = \"site\"\npassword_file = \"s3cret\"\n",
        cloud.tcp()
    );
    let mut topics = BTreeSet::new();
    survive(&target, mistakes, || {
        let count = queued(&cloud, "archive");
        let mut reader = cloud.connect(&login("archive", "reader"));
        topics.extend((0..count).map(|_| reader.receive().topic));
        until("the acknowledgements are stored", || {
            queued(&cloud, "archive") == 0
        });
        topics.clone()
    });
}
