//! Rows, and how they are run.

use std::any::Any;
use std::cell::Cell;
use std::env;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::Broker;
use bifrust_e2e::broker::{Builder, run_cli};
use bifrust_e2e::websocket::{Upgrade, WebSocket};
use tempfile::TempDir;

use crate::peer::Peer;

/// Number of rows that run at the same time.
const WORKERS: usize = 8;

/// A function that tests statements of a standard.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its path, as `connect::a_second_connect_is_the_last`.
    pub name: &'static str,
    /// The tested statements, as `3.1.0-2`.
    pub shows: &'static [&'static str],
    /// Why the row cannot pass yet.
    pub pending: Option<&'static str>,
    /// Panics if the broker does not conform.
    pub run: fn(&Scene<'_>),
}

/// A table of rows: the function, the statements that it tests, and why it cannot pass yet.
#[macro_export]
macro_rules! rows {
    ($($run:ident: $($number:literal),+ $(=> pending $why:literal)?;)+) => {
        /// The rows of this file.
        pub const ROWS: &[$crate::Row] = &[$($crate::Row {
            name: stringify!($run),
            shows: &[$($number),+],
            pending: $crate::rows!(@pending $($why)?),
            run: $run,
        }),+];
    };
    (@pending) => { None };
    (@pending $why:literal) => { Some($why) };
}

/// All rows of these files.
pub fn rows_of(files: &[(&str, &[Row])]) -> Vec<Row> {
    files.iter().flat_map(|(_, rows)| *rows).copied().collect()
}

/// High limits, so that the broker's timeouts do not end connections of rows on a slow machine.
const LIMITS: &str = "[limits]\nconnect_timeout_seconds = 300\npublish_timeout_seconds = 300\n";

/// Tenants with special settings.
const TENANTS: &str = r#"
[tenants.qos0.settings]
MaximumQoS = 0

[tenants.qos1.settings]
MaximumQoS = 1

[tenants.noretain.settings]
RetainEnabled = false

[tenants.nowildcard.settings]
WildcardSubscriptionEnabled = false

[tenants.noid.settings]
SubscriptionIdentifierEnabled = false

[tenants.noshare.settings]
SharedSubscriptionEnabled = false

[tenants.smallwill.settings]
MaxLastWillBytes = 16

[tenants.receive2.settings]
ReceivingMaximum = 2

[tenants.small.settings]
MaxUserPayloadBytes = 1024
MaxLastWillBytes = 512

[tenants.keepalive.settings]
MaxKeepAliveSeconds = 1

[tenants.alias5.settings]
MaxTopicAlias = 5

[tenants.noalias.settings]
MaxTopicAlias = 0
"#;

/// The brokers of a run.
#[derive(Default)]
pub struct Suite {
    fault: Option<u8>,
    nodes: Option<usize>,
    open: OnceLock<Broker>,
    guarded: OnceLock<Guarded>,
}

struct Guarded {
    broker: Broker,
    _folder: TempDir,
}

impl Suite {
    /// Brokers with a planted fault.
    pub fn faulty(fault: u8) -> Self {
        Self {
            fault: Some(fault),
            ..Self::default()
        }
    }

    /// Brokers of this number of nodes each, on which the connections of a row are spread.
    fn of_nodes(nodes: usize) -> Self {
        Self {
            nodes: Some(nodes),
            ..Self::default()
        }
    }

    fn builder(&self) -> Builder {
        let builder = match self.fault {
            Some(fault) => Broker::builder().env("BIFRUST_TEST_FAULT", fault.to_string()),
            None => Broker::builder(),
        };
        match self.nodes {
            Some(nodes) => builder.nodes(nodes),
            None => builder,
        }
    }

    /// Maximum time for an expected packet. Many planted faults are detected only when it is over.
    fn patience(&self) -> Duration {
        Duration::from_secs(if self.fault.is_some() { 10 } else { 60 })
    }

    /// The broker that accepts all clients.
    pub fn open(&self) -> &Broker {
        self.open
            .get_or_init(|| self.builder().config(format!("{LIMITS}{TENANTS}")).start())
    }

    /// Runs rows, several at a time; returns those that fail.
    pub fn run(&self, rows: &[Row]) -> Vec<Failure> {
        let next = AtomicUsize::new(0);
        let failures = Mutex::new(Vec::new());
        self.open();
        thread::scope(|scope| {
            for _ in 0..WORKERS {
                scope.spawn(|| {
                    while let Some(row) = rows.get(next.fetch_add(1, Ordering::Relaxed)) {
                        if let Err(why) = self.try_row(row) {
                            let failure = Failure {
                                name: row.name,
                                shows: row.shows,
                                why,
                            };
                            failures.lock().expect("no panic holds it").push(failure);
                        }
                    }
                });
            }
        });
        let mut failures = failures.into_inner().expect("no panic holds it");
        failures.sort_by_key(|failure| failure.name);
        failures
    }

    /// Runs one row; returns its message if it fails.
    pub fn try_row(&self, row: &Row) -> Result<(), String> {
        let scene = Scene {
            suite: self,
            tenant: tenant_of(row.name),
        };
        catch_quietly(|| (row.run)(&scene)).map_err(|panic| text(&*panic))
    }
}

/// Catches a panic without printing it, because the report has the messages of failed rows. The panic hook belongs to
/// the whole process, so it must go on printing the panics of other tests.
fn catch_quietly(run: impl FnOnce()) -> thread::Result<()> {
    thread_local!(static IS_QUIET: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_QUIET.get() {
                print(panic);
            }
        }));
    });
    IS_QUIET.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(run));
    IS_QUIET.set(false);
    outcome
}

fn text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_default()
}

fn tenant_of(name: &str) -> String {
    name.chars()
        .filter(|c| c.is_ascii_alphanumeric())
        .take(60)
        .collect()
}

/// A row that has failed.
#[derive(Debug)]
pub struct Failure {
    /// Its name.
    pub name: &'static str,
    /// The statements that it tests.
    pub shows: &'static [&'static str],
    /// The expected and the received bytes.
    pub why: String,
}

/// Runs rows on new brokers. Fails with all rows that fail, and with pending ones that pass.
/// `CONFORMANCE_ROW` selects the rows with this text in their name.
pub fn check(rows: &[Row]) {
    check_with(&Suite::default(), rows);
}

/// The same with brokers of this number of nodes each.
pub fn check_on_nodes(nodes: usize, rows: &[Row]) {
    check_with(&Suite::of_nodes(nodes), rows);
}

fn check_with(suite: &Suite, rows: &[Row]) {
    let only = env::var("CONFORMANCE_ROW").unwrap_or_default();
    let rows: Vec<Row> = rows
        .iter()
        .filter(|row| row.name.contains(&only))
        .copied()
        .collect();
    assert!(!rows.is_empty(), "no row has {only:?} in its name");
    let failures = suite.run(&rows);
    let mut report = String::new();
    for row in &rows {
        let failure = failures.iter().find(|failure| failure.name == row.name);
        match (failure, row.pending) {
            (Some(failure), None) => {
                report.push_str(&format!(
                    "\n  {} {:?}: {}",
                    row.name, row.shows, failure.why
                ));
            }
            (None, Some(why)) => {
                report.push_str(&format!(
                    "\n  {} holds now; it was pending: {why}",
                    row.name
                ));
            }
            _ => {}
        }
    }
    assert!(report.is_empty(), "{report}");
}

/// The environment of a row: its own tenant on a shared broker.
pub struct Scene<'a> {
    suite: &'a Suite,
    tenant: String,
}

impl<'a> Scene<'a> {
    /// The same broker with another tenant.
    pub fn at(&self, tenant: &str) -> Self {
        Self {
            suite: self.suite,
            tenant: tenant.to_owned(),
        }
    }

    /// For a row that has to act before an interval of the broker is over. Calls `prepare` with an interval in seconds
    /// and a new tenant, and doubles the interval until `prepare` has taken less time than that. Returns the last
    /// scene, interval and result. A panic of `prepare` fails the row.
    pub fn within_interval<T>(&self, prepare: impl Fn(&Self, u32) -> T) -> (Self, u32, T) {
        for seconds in [1, 2, 4, 8, 16, 32, 64] {
            let scene = self.at(&format!("{}{seconds}", self.tenant));
            let begun = Instant::now();
            let prepared = prepare(&scene, seconds);
            if begun.elapsed() < Duration::from_secs(seconds.into()) {
                return (scene, seconds, prepared);
            }
        }
        panic!("the broker needs more than a minute for a few packets");
    }

    fn user(&self) -> String {
        format!("{}/u", self.tenant)
    }

    /// Opens a connection and sends nothing.
    pub fn dial(&self) -> Peer {
        Peer::dial(self.suite.open().tcp(), &self.user(), self.suite.patience())
    }

    /// Opens a connection and sends a first packet.
    pub fn send(&self, text: &str) -> Peer {
        let mut peer = self.dial();
        peer.send(text);
        peer
    }

    /// A 3.1.1 client whose session ends with its connection.
    pub fn v4(&self, id: &str) -> Peer {
        let mut peer = self.send(&format!("10 [<MQTT> 04 82 0000 <{id}> <@>]"));
        peer.expect("20 [00 00]");
        peer
    }

    /// A 3.1.1 client with a persistent session; `present` is the session flag of CONNACK.
    pub fn v4_kept(&self, id: &str, present: u8) -> Peer {
        let mut peer = self.send(&format!("10 [<MQTT> 04 80 0000 <{id}> <@>]"));
        peer.expect(&format!("20 [{present:02x} 00]"));
        peer
    }

    /// A 5.0 client whose session ends with its connection.
    pub fn v5(&self, id: &str) -> Peer {
        self.v5_with(id, "")
    }

    /// Like `v5`, with CONNECT properties.
    pub fn v5_with(&self, id: &str, properties: &str) -> Peer {
        let mut peer = self.send(&format!("10 [<MQTT> 05 82 0000 [{properties}] <{id}> <@>]"));
        peer.expect("20 [00 00 *]");
        peer
    }

    /// A 5.0 client with Clean Start 0 and a session that is kept for an hour.
    pub fn v5_kept(&self, id: &str, present: u8) -> Peer {
        self.v5_kept_with(id, present, "")
    }

    /// Like `v5_kept`, with more CONNECT properties.
    pub fn v5_kept_with(&self, id: &str, present: u8, properties: &str) -> Peer {
        let text = format!("10 [<MQTT> 05 80 0000 [11 00000e10 {properties}] <{id}> <@>]");
        let mut peer = self.send(&text);
        peer.expect(&format!("20 [{present:02x} 00 *]"));
        peer
    }

    /// Requests a WebSocket upgrade with these sub-protocols.
    pub fn upgrade(&self, protocols: &str) -> (WebSocket, Upgrade) {
        WebSocket::open(self.suite.open().ws(), "/mqtt", Some(protocols))
    }

    /// A connection over a WebSocket.
    pub fn over(&self, socket: WebSocket) -> Peer {
        Peer::over(Box::new(socket), &self.user(), self.suite.patience())
    }

    /// A connection to a broker whose users may publish to `ok/#` and subscribe to `ok/#` only;
    /// they log in as `t/u` with the password `p`.
    pub fn guarded(&self) -> Peer {
        let guarded = self
            .suite
            .guarded
            .get_or_init(|| guarded(self.suite.builder()));
        Peer::dial(guarded.broker.tcp(), "t/u", self.suite.patience())
    }
}

/// Starts a broker whose only user has topic rules.
fn guarded(builder: Builder) -> Guarded {
    let folder = TempDir::with_prefix("bifrust-conformance-").expect("a folder");
    let file = folder.path().join("users.toml");
    let name = file.display().to_string();
    let args = [
        "user", "add", "--file", &name, "--tenant", "t", "--user", "u", "--scram",
    ];
    let rules = ["--publish", "ok/#", "--subscribe", "ok/#"];
    let output = run_cli(&[&args[..], &rules].concat(), "p\n");
    assert_eq!(output.code, 0, "{output:?}");
    let config = format!("{LIMITS}[auth]\nfile = {name:?}\n");
    Guarded {
        broker: builder.strict().config(config).start(),
        _folder: folder,
    }
}
