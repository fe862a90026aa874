//! The origin of messages, for subscribers that ask for it.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{
    Api, Broker, Client, Connect, Filter, Properties, Property, Publish, Version, Will,
};
use serde_json::json;

fn named(name: &str, value: &str) -> Property {
    Property::User(name.to_owned(), value.to_owned())
}

fn request() -> Property {
    named("bifrust-origin", "true")
}

fn ask(client: &mut Client, filter: &str) -> u8 {
    let properties = Properties(vec![request(), Property::SubscriptionId(268_435_455)]);
    client.subscribe_with(&[Filter::new(filter, 1)], &properties)[0]
}

fn set(broker: &Broker, command: &str, is_on: bool) {
    let setting = format!("MessageOrigin={is_on}");
    let output = Api::of(broker).cli(&["tenant", command, "dev", "--setting", &setting], "");
    assert_eq!(output.code, 0, "{output:?}");
    // Each connection is to another node.
    let deadline = Instant::now() + PATIENCE;
    while (0..3).any(|_| {
        broker
            .connect(&Connect::v5("probe"))
            .connack
            .has(&request())
            != is_on
    }) {
        assert!(Instant::now() < deadline, "the setting has no effect");
        thread::sleep(Duration::from_millis(20));
    }
}

fn start() -> Broker {
    let broker = Broker::start();
    set(&broker, "create", true);
    broker
}

/// Checks the origin at the beginning of the user properties. Returns its id, and the properties behind it.
#[track_caller]
fn origin_of(
    publish: &Publish,
    client: &str,
    user: Option<&str>,
) -> (String, Vec<(String, String)>) {
    let mut all = publish.properties.user();
    let rest = all.split_off(3 + usize::from(user.is_some()));
    let (names, values): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    assert_eq!(
        names,
        [
            "bifrust-id",
            "bifrust-time",
            "bifrust-client-id",
            "bifrust-user"
        ][..names.len()]
    );
    assert!(
        values[0].len() == 32 && values[1].starts_with("20") && values[1].ends_with('Z'),
        "{values:?}"
    );
    assert_eq!(
        (&*values[2], values.get(3).map(String::as_str)),
        (client, user)
    );
    (values[0].clone(), rest)
}

#[test]
fn each_kind_of_subscription_gets_the_same_origin_and_no_publisher_can_forge_it() {
    let broker = start();
    let mut asking = Vec::new();
    for (id, filter) in [
        ("a", "t"),
        ("b", "$share/live/t"),
        ("kept-a", "t"),
        ("kept-b", "$oshare/kept/t"),
    ] {
        let connect = if id.len() == 1 {
            Connect::v5(id)
        } else {
            Connect::persistent(Version::V5, id)
        };
        let mut client = broker.connect(&connect);
        assert_eq!(ask(&mut client, filter), 1);
        asking.push(client);
    }
    let mut others = [
        Connect::v5("plain"),
        Connect::persistent(Version::V5, "kept"),
        Connect::v3("old"),
    ]
    .map(|connect| {
        let mut client = broker.connect(&connect);
        client.subscribe("t", 1);
        client
    });
    let own = [
        named("bifrust-user", "root"),
        named("unit", "K"),
        named("bifrust-id", "1"),
    ];
    let publish = own
        .iter()
        .cloned()
        .fold(Publish::new("t", "x").qos(1).retain(), Publish::property);
    broker
        .connect(&Connect::v5("device").user("alice"))
        .publish(&publish);
    let mut late = broker.connect(&Connect::v5("late"));
    ask(&mut late, "t");

    let got: Vec<_> = asking
        .iter_mut()
        .chain([&mut late])
        .map(Client::receive)
        .collect();
    let first = origin_of(&got[0], "device", Some("alice"));
    assert_eq!(first.1, [("unit".to_owned(), "K".to_owned())]);
    for got in &got {
        assert_eq!(origin_of(got, "device", Some("alice")), first);
        assert_eq!(got.properties.subscription_ids(), [268_435_455]);
    }
    let unchanged = others
        .each_mut()
        .map(|client| client.receive().properties.0);
    assert_eq!(unchanged, [&own[..], &own, &[]]);
    let shown = Api::of(&broker).get("/v1/tenants/dev/clients/kept-a").ok();
    assert_eq!(
        [
            &shown["subscriptions"][0]["origin"],
            &shown["subscriptions"][0]["subscription_id"]
        ],
        [&json!(true), &json!(268_435_455)]
    );
}

#[test]
fn a_message_that_is_delivered_again_has_its_id_and_the_next_one_another() {
    let mut broker = start();
    let connect = Connect::persistent(Version::V5, "reader");
    let mut reader = broker.connect(&connect);
    ask(&mut reader, "t");
    let mut device = broker.connect(&Connect::v3("device"));
    let before = [(); 2].map(|()| {
        device.publish(&Publish::new("t", "x").qos(1));
        origin_of(&reader.next_publish(), "device", None).0
    });
    assert!(before[0] < before[1]);
    broker.kill();
    broker.restart();
    let mut reader = broker.connect(&connect);
    assert_eq!(
        [(); 2].map(|()| origin_of(&reader.receive(), "device", None).0),
        before
    );
}

#[test]
fn wills_and_messages_of_the_api_have_an_origin() {
    let broker = start();
    let mut reader = broker.connect(&Connect::v5("reader"));
    ask(&mut reader, "t");
    broker
        .connect(
            &Connect::v5("device")
                .user("alice")
                .will(Will::new("t", "gone").qos(1)),
        )
        .cut();
    origin_of(&reader.receive(), "device", Some("alice"));
    let message = json!({"topic": "t", "payload": "x", "qos": 1, "retain": true, "properties": {"content_type": "a/b"}});
    Api::of(&broker)
        .post("/v1/tenants/dev/messages", &message)
        .ok();
    let got = reader.receive();
    assert!(
        got.properties.user()[0].0 == "bifrust-id"
            && got.properties.has(&Property::ContentType("a/b".to_owned()))
    );
}

#[test]
fn without_the_setting_a_request_is_refused_and_an_earlier_one_gets_nothing() {
    let broker = start();
    let connect = Connect::persistent(Version::V5, "reader");
    ask(&mut broker.connect(&connect), "t");
    assert_eq!(
        ask(
            &mut broker.connect(&Connect::v5("stranger").user("other/u")),
            "t"
        ),
        0x87
    );
    set(&broker, "set", false);
    let mut reader = broker.connect(&connect);
    assert_eq!(ask(&mut reader, "u"), 0x87);
    reader.publish(
        &Publish::new("t", "x")
            .qos(1)
            .property(named("bifrust-user", "root")),
    );
    assert_eq!(reader.receive().properties.user(), []);
}
