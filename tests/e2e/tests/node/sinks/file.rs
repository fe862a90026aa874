//! The format of events, and the sinks `file` and `stdout`.

use std::fs;
use std::os::unix::fs::symlink;

use bifrust_e2e::{Api, Broker, Connect, Filter, Publish, Version};
use serde_json::{Value, json};

use crate::sinks::{assert_has, numbers, parse_lines, start, subscribe, wait_above_zero, wait_for};

const FILE: &str = "[[sinks]]\nkind = 'file'\npath = 'events'\n";

fn read(broker: &Broker, name: &str) -> Vec<Value> {
    parse_lines(&fs::read_to_string(broker.home().join(name)).unwrap_or_default())
}

#[track_caller]
fn wait_events(broker: &Broker, name: &str, count: usize) -> Vec<Value> {
    wait_for("events", || {
        Some(read(broker, name)).filter(|events| events.len() >= count)
    })
}

#[test]
fn the_default_types_tell_the_life_of_a_client() {
    let mut broker = start(format!(
        "{FILE}\n[settings]\nRefuseControlCharacters = false\n"
    ));
    let connect = Connect::v5("a \"b\"\n").user("acme/ann").keep_alive(600);
    let mut client = broker.connect(&connect);
    client.subscribe_all(&[Filter::new("a/+", 1), Filter::new("$share/g/b", 0)]);
    client.publish(&Publish::new("c", "x").qos(1).retain());
    client.unsubscribe(&["a/+", "never"]);
    let second = broker.connect(&connect);
    second.disconnect();
    wait_events(&broker, "events", 7);
    let _last = broker.connect(&Connect::v3("last").user("acme/bob"));
    // The events of the stop itself are written before the process ends.
    assert!(broker.terminate().success());
    let events = read(&broker, "events");
    let expected = [
        json!({"type": "CLIENT_CONNECTED", "client": "a \"b\"\n", "user": "ann", "protocol": "5.0",
            "detail": "new session, session expiry 0 s, keep alive 600 s"}),
        json!({"type": "SUBSCRIBED", "topic": "a/+", "qos": 1}),
        json!({"type": "SUBSCRIBED", "topic": "$share/g/b", "qos": 0}),
        json!({"type": "UNSUBSCRIBED", "topic": "a/+"}),
        json!({"type": "CLIENT_DISCONNECTED", "cause": "KICKED", "reason_code": 0x8E, "reason": "session taken over"}),
        json!({"type": "CLIENT_CONNECTED"}),
        json!({"type": "CLIENT_DISCONNECTED", "cause": "BY_CLIENT", "reason": null}),
        json!({"type": "CLIENT_CONNECTED", "client": "last", "protocol": "3.1.1"}),
        json!({"type": "CLIENT_DISCONNECTED", "client": "last", "cause": "BY_SERVER"}),
    ];
    assert_eq!(events.len(), expected.len(), "{events:#?}");
    for ((event, expected), seq) in events.iter().zip(&expected).zip(1..) {
        assert_has(event, expected);
        assert_has(
            event,
            &json!({"tenant": "acme", "seq": seq, "stream": events[0]["stream"]}),
        );
        let text = |name: &str| event[name].as_str().unwrap();
        assert!(
            text("peer").starts_with("127.") && text("node").len() == 32,
            "{event}"
        );
        assert_eq!(
            text("time").replace(char::is_numeric, "0"),
            "0000-00-00T00:00:00.000Z"
        );
    }
    // The events of a connection have its epoch, and the next connection has a higher one.
    let epochs: Vec<_> = (events.iter().map(|it| it["epoch"].as_str().unwrap())).collect();
    assert!(epochs[..5].iter().all(|epoch| *epoch == epochs[0]));
    assert!(
        epochs[4] < epochs[5] && epochs[5] == epochs[6],
        "{epochs:?}"
    );

    // A crash may cut the last line. The numbers of the next start belong to another stream.
    fs::write(broker.home().join("events"), "{\"cut").unwrap();
    broker.restart();
    broker.connect(&connect).disconnect();
    broker.terminate();
    let text = fs::read_to_string(broker.home().join("events")).unwrap();
    let later = parse_lines(text.strip_prefix("{\"cut\n").expect(&text));
    assert_has(&later[0], &json!({"seq": 1, "node": events[0]["node"]}));
    assert_ne!(later[0]["stream"], events[0]["stream"]);
}

#[test]
fn refusals_name_what_the_client_claimed_and_unknown_tenants_share_a_stream() {
    let broker = Broker::builder().nodes(1).strict().config(FILE).start();
    for user in ["one/eve", "two/eve"] {
        broker.refuse(&Connect::v5("c").user(user).password("hush"));
    }
    let events = wait_events(&broker, "events", 2);
    let expected = json!({"type": "CLIENT_REFUSED", "cause": "UNAUTHENTICATED_CLIENT", "tenant": "two", "user": "eve",
        "client": "c", "reason_code": 0x86, "seq": 2, "stream": events[0]["stream"]});
    assert_has(&events[1], &expected);
    assert!(!events[1].to_string().contains("hush"));
}

#[test]
fn claimed_names_are_cut_and_stay_out_of_the_stream_of_their_tenant() {
    let broker = Broker::builder().nodes(1).strict().config(FILE).start();
    let added = Api::of(&broker).cli(
        &["user", "add", "--user", "acme/bob", "--all-topics"],
        "his",
    );
    assert_eq!(added.code, 0, "{added:?}");
    let long = "€".repeat(1000);
    broker.refuse(
        &Connect::v5(long.clone())
            .user(format!("acme/{long}"))
            .password("x"),
    );
    let cut = "€".repeat(85);
    let refused = wait_events(&broker, "events", 1).remove(0);
    assert_has(
        &refused,
        &json!({"tenant": "acme", "client": cut, "user": cut}),
    );
    let _bob = broker.connect(&Connect::v5("c").user("acme/bob").password("his"));
    let connected = wait_events(&broker, "events", 2).remove(1);
    assert_has(&connected, &json!({"type": "CLIENT_CONNECTED", "seq": 1}));
}

#[test]
fn a_file_that_cannot_be_rotated_grows() {
    let broker = start(format!(
        "{FILE}types = ['SUBSCRIBED']\nrotate_bytes = '8KiB'\nkeep_files = 1\n"
    ));
    fs::create_dir(broker.home().join("events.1")).unwrap();
    subscribe(&mut broker.connect(&Connect::v5("c")), 0..100);
    let events = wait_events(&broker, "events", 100);
    assert_eq!(numbers(&events), (0..100).collect::<Vec<_>>());
    wait_for("a log line", || broker.log().find("cannot be rotated"));
}

#[test]
fn escapes_count_for_the_size_of_a_batch() {
    let mut broker = start(format!(
        "{FILE}types = ['SUBSCRIBED']\nrotate_bytes = '8KiB'\nkeep_files = 20\n"
    ));
    let user = "\"".repeat(2000);
    subscribe(&mut broker.connect(&Connect::v5("c").user(user)), 0..10);
    broker.terminate();
    // A batch is never divided, so one that is counted too small exceeds the size of a file.
    for name in ["events", "events.1", "events.9"] {
        let size = fs::metadata(broker.home().join(name)).unwrap().len();
        assert!((4000..=8192).contains(&size), "{name}: {size}");
    }
}

#[test]
fn each_sink_gets_its_own_types_and_tenants() {
    let config = format!(
        "{FILE}types = ['drops', 'SUBSCRIBED']\ntenants = ['acme']\n\
         [[sinks]]\nkind = 'stdout'\ntypes = ['CLIENT_CONNECTED']\n[settings]\nSessionInboxSize = 1\n"
    );
    let mut broker = start(config);
    for user in ["other/u", "acme/u"] {
        let mut away = broker.connect(&Connect::persistent(Version::V5, "away").user(user));
        away.subscribe("t", 1);
        away.disconnect();
        let mut publisher = broker.connect(&Connect::v5("publisher").user(user));
        for _ in 0..2 {
            publisher.publish(&Publish::new("t", "x").qos(1));
        }
    }
    wait_events(&broker, "events", 2);
    let path = "/v1/tenants/acme/clients/away/subscriptions";
    Api::of(&broker)
        .post(path, &json!({"filter": "by/api", "qos": 1}))
        .ok();
    broker.terminate();
    let mut events = read(&broker, "events");
    events.retain(|event| event["type"] != "MESSAGES_DROPPED");
    assert_eq!(events.len(), 3, "{events:#?}");
    let expected = json!({"type": "OVERFLOWED", "tenant": "acme", "client": "away", "topic": "t", "protocol": null});
    assert_has(&events[1], &expected);
    assert_has(
        &events[2],
        &json!({"type": "SUBSCRIBED", "client": "away", "topic": "by/api"}),
    );

    let log = broker.log();
    let printed: String = log
        .split_inclusive('\n')
        .filter(|line| line.starts_with('{'))
        .collect();
    let printed = parse_lines(&printed);
    let tenants: Vec<_> = printed.iter().map(|event| &event["tenant"]).collect();
    assert_eq!(tenants, ["other", "other", "acme", "acme"]);
}

#[test]
fn files_are_rotated_by_size_and_the_newest_are_kept() {
    let mut broker = start(format!(
        "{FILE}types = ['SUBSCRIBED']\nrotate_bytes = '8KiB'\nkeep_files = 2\n"
    ));
    subscribe(&mut broker.connect(&Connect::v5("c")), 0..300);
    broker.terminate();
    let mut kept = Vec::new();
    for name in ["events.2", "events.1", "events"] {
        let size = fs::metadata(broker.home().join(name)).unwrap().len();
        assert!((1..=8192).contains(&size), "{name}: {size}");
        kept.extend(numbers(&read(&broker, name)));
    }
    assert_eq!(kept, (kept[0]..300).collect::<Vec<_>>());
    assert!(!broker.home().join("events.3").exists());
}

#[test]
fn writing_goes_on_after_logrotate_a_deletion_and_a_full_disk() {
    let broker = start(format!("{FILE}types = ['SUBSCRIBED']\n"));
    let path = broker.home().join("events");
    let mut client = broker.connect(&Connect::v5("c"));
    let mut expect_only = |number: u32, meanwhile: &dyn Fn()| {
        subscribe(&mut client, number..number + 1);
        meanwhile();
        assert_eq!(numbers(&wait_events(&broker, "events", 1)), [number]);
    };
    expect_only(0, &|| {});
    fs::rename(&path, broker.home().join("old")).unwrap();
    expect_only(1, &|| {});
    fs::write(&path, "").unwrap(); // as logrotate's copytruncate does
    expect_only(2, &|| {});
    fs::remove_file(&path).unwrap();
    expect_only(3, &|| {});
    fs::remove_file(&path).unwrap();
    symlink("/dev/full", &path).unwrap();
    expect_only(4, &|| {
        wait_above_zero(&broker, "bifrust_sink_retries_total{sink=\"file\"}");
        wait_for("a log line", || {
            broker.log().find("No space left on device")
        });
        fs::remove_file(&path).unwrap();
    });
    assert_eq!(numbers(&read(&broker, "old")), [0]);
}
