//! The example that embeds the broker, and each kind of provider that the builder takes.
#![allow(clippy::unwrap_used)] // helpers of tests

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use bifrust_e2e::{Client, Connect, Publish, Version};
use bifrust_model::{ClientInfo, Event, EventKind, Settings, Tenant, TenantName};
use bifrust_node::config::{Flags, Sources, Transport};
use bifrust_node::{Builder, RunningNode, StartError};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthRequest, Balancer, EventSet, EventSink, Granted,
    Quotas, Redirect, Refusal, Resource, Review, SettingsSource,
};

const WITHIN: Duration = Duration::from_secs(30);

fn code(address: SocketAddr, connect: &Connect) -> u8 {
    Client::dial(address, Version::V5).greet(connect)
}

#[test]
fn the_example_decides_who_connects_and_publishes() {
    assert!(include_str!("../../src/embed.rs").lines().count() < 50);
    let home = tempfile::tempdir().unwrap();
    let config = "data = 'data'\n[listen]\ntcp = '127.0.0.1:0'\n[api]\naddress = '127.0.0.1:0'\n";
    std::fs::write(home.path().join("bifrust.toml"), config).unwrap();
    let mut example = Command::new(env!("CARGO_BIN_EXE_embed"));
    example.arg("bifrust.toml").current_dir(home.path());
    // If this test fails, the pipe closes, which stops the example.
    let example = example.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut example = example.spawn().unwrap();
    let mut lines = BufReader::new(example.stdout.take().unwrap()).lines();
    let address: SocketAddr = lines.next().unwrap().unwrap().parse().unwrap();

    assert_eq!(code(address, &Connect::v5("nobody")), 0x86);
    let mut reader = Client::connect(address, &Connect::v5("r").user("red"));
    reader.subscribe("chat/#", 1);
    let mut writer = Client::connect(address, &Connect::v5("w").user("blue"));
    assert_eq!(
        writer.publish(&Publish::new("chat/red", "forged").qos(1)),
        0x87
    );
    assert_eq!(
        writer.publish(&Publish::new("chat/blue", "hello").qos(1)),
        0
    );
    assert_eq!(reader.receive().text(), "hello");

    drop(example.stdin.take());
    reader.expect_disconnect(0x8B);
    assert!(example.wait().unwrap().success());
}

/// A node in development mode in this process.
struct Embedded {
    address: SocketAddr,
    _node: RunningNode,
    _data: tempfile::TempDir,
}

fn embed(supply: impl FnOnce(Builder) -> Builder) -> Embedded {
    embed_with("", supply).unwrap()
}

fn embed_with(
    config: &str,
    supply: impl FnOnce(Builder) -> Builder,
) -> Result<Embedded, StartError> {
    let data = tempfile::tempdir().unwrap();
    let free = || Some("127.0.0.1:0".to_owned());
    let flags = Flags {
        data: Some(data.path().to_owned()),
        tcp: free(),
        ws: free(),
        api: free(),
        is_dev: true,
        ..Flags::default()
    };
    let sources = Sources {
        flags,
        file: Some(("bifrust.toml".into(), config.to_owned())),
        ..Sources::default()
    };
    let config = sources.load().unwrap().config;
    let node = supply(Builder::new(config)).start()?;
    Ok(Embedded {
        address: node.address(Transport::Tcp).unwrap(),
        _node: node,
        _data: data,
    })
}

/// Knows only the user `staff`, who may not use the topic `closed`, until its version changes.
#[derive(Default)]
struct Staff(AtomicU64);

impl Auth for Staff {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let is_known = request.credentials.user_name.as_deref() == Some("staff");
        let granted = is_known.then(|| Granted {
            tenant: TenantName::new("office").unwrap(),
            user: Some("staff".into()),
        });
        Answer::Now(Ok(granted.ok_or(Refusal::BadMethod)))
    }

    fn access(&self, _: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        Answer::Now(Ok(!matches!(
            action,
            Action::Publish {
                topic: "closed",
                ..
            }
        )))
    }

    fn version(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    fn review(&self, _: &Arc<ClientInfo>, _: u64) -> Review {
        Review::Revoked
    }
}

#[test]
fn a_named_provider_decides_for_its_own_clients_and_must_exist() {
    let (config, staff) = (
        "[listen]\nauth = ['staff', 'password']",
        Arc::new(Staff::default()),
    );
    let misnamed = embed_with(config, |it| it.named_auth("stuff", staff.clone()));
    let error = misnamed.err().unwrap().to_string();
    assert!(
        error.contains("no authenticator \"staff\"") && error.contains("stuff"),
        "{error}"
    );

    let node = embed_with(config, |it| it.named_auth("staff", staff.clone())).unwrap();
    let [mut own, mut passed_on] =
        ["staff", "guest"].map(|user| Client::connect(node.address, &Connect::v5(user).user(user)));
    let closed = Publish::new("closed", "x").qos(1);
    assert_eq!(own.publish(&closed), 0x87);
    staff.0.store(1, Ordering::SeqCst);
    own.expect_disconnect(0x87);
    assert!(passed_on.publish(&closed) < 0x80);
}

struct Connects(mpsc::Sender<Event>);

impl EventSink for Connects {
    fn interests(&self) -> EventSet {
        EventSet::NONE.with(EventKind::ClientConnected)
    }

    fn accept(&self, event: &Event) {
        let _ = self.0.send(event.clone());
    }
}

#[test]
fn each_event_sink_gets_the_events_that_it_wants() {
    let [(first, a), (second, b)] = [mpsc::channel(), mpsc::channel()];
    let node = embed(|it| it.event_sink(Connects(first)).event_sink(Connects(second)));
    assert_eq!(code(node.address, &Connect::v5("lamp")), 0);
    for events in [a, b] {
        let event = events.recv_timeout(WITHIN).unwrap();
        assert_eq!(event.kind, EventKind::ClientConnected);
        assert_eq!(event.client.unwrap().client.as_str(), "lamp");
    }
}

/// Version 0 forbids retained messages in the tenant `red`, version 1 allows them, and version 2 is invalid.
struct Plans(AtomicU64);

impl SettingsSource for Plans {
    fn settings(&self, tenant: &TenantName) -> Arc<Settings> {
        let version = self.version();
        Arc::new(Settings::default().with(|it| {
            it.retain_enabled = version == 1 || tenant.as_str() != "red";
            it.max_inflight = (version != 2).into();
        }))
    }

    fn version(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

#[test]
fn provided_settings_apply_and_changes_follow() {
    let plans = Arc::new(Plans(AtomicU64::new(0)));
    let node = embed(|builder| builder.settings(plans.clone()));
    let may_retain = |user: &str| {
        let mut client = Client::connect(node.address, &Connect::v5("c").user(user));
        client.send_publish(&Publish::new("t", "x").qos(1).retain());
        matches!(client.next_packet(), bifrust_e2e::Packet::Ack(ack) if ack.code < 0x80)
    };
    assert!(may_retain("blue/u"));
    // Invalid settings give way to those of the config, which allow retained messages.
    for (version, is_allowed) in [(0, false), (1, true), (0, false), (2, true)] {
        plans.0.store(version, Ordering::Release);
        let deadline = Instant::now() + WITHIN;
        while may_retain("red/u") != is_allowed {
            assert!(Instant::now() < deadline, "version {version} has no effect");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The resource that the tenant `red` has used up.
#[derive(Default)]
struct UsedUp(Mutex<Option<Resource>>);

impl Quotas for UsedUp {
    fn has(&self, tenant: &Tenant, resource: Resource) -> bool {
        tenant.name.as_str() != "red" || *self.0.lock().unwrap() != Some(resource)
    }
}

#[test]
fn a_quota_provider_refuses_each_of_its_resources() {
    let used_up = Arc::new(UsedUp::default());
    let node = embed(|builder| builder.quotas(used_up.clone()));
    let use_up = |resource| *used_up.0.lock().unwrap() = Some(resource);
    let stored = |id: &str, user: &str| Connect::persistent(Version::V5, id).resume().user(user);
    let retained = |topic: &str, text: &str| Publish::new(topic, text).qos(1).retain();
    assert_eq!(code(node.address, &stored("old", "red/u")), 0);
    let mut client = Client::connect(node.address, &Connect::v5("c").user("red/u"));
    assert!(client.publish(&retained("old", "1")) < 0x80);

    for (resource, refusal) in [
        (Resource::TotalConnections, 0x97),
        (
            Resource::TotalConnectPerSecond,
            bifrust_e2e::client::NO_CONNACK,
        ),
        (Resource::TotalPersistentSessions, 0x97),
    ] {
        use_up(resource);
        assert_eq!(code(node.address, &stored("new", "red/u")), refusal);
        assert_eq!(code(node.address, &stored("new", "blue/u")), 0);
    }
    assert_eq!(code(node.address, &stored("old", "red/u")), 0);
    assert_eq!(
        code(node.address, &Connect::v5("transient").user("red/u")),
        0
    );

    use_up(Resource::TotalRetainTopics);
    assert!(client.publish(&retained("old", "2")) < 0x80);
    assert_eq!(client.publish(&retained("new", "1")), 0x97);
    assert!(client.publish(&retained("old", "")) < 0x80);
}

/// Admits everybody, and panics when it is asked about a client or topic named `panic`.
struct Faulty;

impl Auth for Faulty {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let (tenant, user) = (TenantName::new("red").unwrap(), None);
        Answer::Later(Box::pin(async move {
            assert_ne!(request.client_id, "panic");
            Ok(Ok(Granted { tenant, user }))
        }))
    }

    fn access(&self, _: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        assert!(!matches!(action, Action::Publish { topic: "panic", .. }));
        Answer::Now(Ok(true))
    }

    fn version(&self) -> u64 {
        0
    }
}

impl EventSink for Faulty {
    fn interests(&self) -> EventSet {
        EventSet::NONE.with(EventKind::ClientConnected)
    }

    fn accept(&self, _: &Event) {
        panic!("a faulty sink");
    }
}

#[test]
fn a_provider_that_panics_denies_only_what_it_was_asked() {
    let node = embed(|builder| builder.auth(Arc::new(Faulty)).event_sink(Faulty));
    let mut other = Client::connect(node.address, &Connect::v5("other"));
    other.subscribe("#", 1);
    assert!(code(node.address, &Connect::v5("panic")) >= 0x80);
    let mut client = Client::connect(node.address, &Connect::v5("client"));
    assert_eq!(
        client.publish(&Publish::new("panic", "denied").qos(1)),
        0x87
    );
    assert_eq!(client.publish(&Publish::new("calm", "passed").qos(1)), 0);
    assert_eq!(other.receive().text(), "passed");
}

struct MoveOld;

impl Balancer for MoveOld {
    fn redirect(&self, client: &ClientInfo) -> Option<Redirect> {
        (client.client.as_str() == "old").then(|| Redirect {
            is_permanent: true,
            reference: Some("other.example:1883".to_owned()),
        })
    }
}

#[test]
fn a_balancer_sends_clients_to_another_server() {
    let node = embed(|builder| builder.balancer(Arc::new(MoveOld)));
    assert_eq!(code(node.address, &Connect::v5("old")), 0x9D);
    assert_eq!(code(node.address, &Connect::v5("new")), 0);
}
