//! Checks that the reference pages for operators match the program. `BIFRUST_BLESS=1` rewrites
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::{Api, Broker, Carrier, api, nodes};
use bifrust_model::EventKind;
use bifrust_registry::Quota;

const CONFIG_HEAD: &str = "\
# Config keys

<!-- generated: BIFRUST_BLESS=1 ./verify test reference:: -->

A node reads `/etc/bifrust/bifrust.toml` if it is there, or the file that `--config` or `BIFRUST_CONFIG` names. A key `section.name` is `name` in the
section `[section]`; `[[listeners]]`, `[[sinks]]` and `[[oidc.rules]]` may be repeated. Relative paths start at the folder of the file.
Environment variables override the file: `BIFRUST__SECTION__NAME` for `section.name`; an empty one counts as not set. Flags override both.

| Command | What |
|---|---|
| `bifrust config check FILE` | finds mistakes |
| `bifrust config show` | prints the values in force and where each comes from |
| `bifrust config keys` | prints this list |
| `bifrust doctor` | checks whether a node with these values can run well on this machine |
| `kill -HUP PID` | a running node reads `[settings]` and `[tenants.NAME.settings]` again |

`bifrust start` exits with 2 if the config is wrong, 3 if another process uses the data folder, 4 if a port is taken, and 5 after the node was evicted from its cluster.

The keys below `settings` apply to every tenant. `[tenants.NAME.settings]` changes them for one tenant, and [the registry](../tenants-and-security/tenants.md#settings-and-quotas) overrides both.
Settings that BifroMQ also has keep their names from BifroMQ.

## Sizes and durations

A key that is a size or a duration takes a number in the unit of its description, or a text with a unit: `MaxUserPayloadBytes = \"4MB\"`, or
`BIFRUST__SETTINGS__MAXSESSIONEXPIRYSECONDS=30d`. The keys of the connector take the same units.

| Kind | Units | Examples |
|---|---|---|
| size, or bytes per second | `B`, `KB`, `MB`, `GB`, `TB`. Each is 1,024 times the one before, so `MB` is the same as `MiB` | `64KB`, `1.5GiB` |
| duration | `ms`, `s`, `m`, `h`, `d`, `w` | `500ms`, `1h30m`, `30d` |

A value is never rounded: `500ms` is an error for a key that counts seconds. Keys that count messages or clients take no unit.
";

const CONFIG_TAIL: &str = "
## Retired keys

A retired key changes nothing. A config that has one still loads if the value describes what the broker always does. With another value, the node does not start. The same values hold for a retired setting in the API and in state files; a stored tenant or plan may have either. Keep `auth.deny_without_rules` until the [upgrade](../operating/upgrades.md) from 0.5.0 has ended. `bifrust init` ignores the flag `--deny-without-rules`, and `bifrust group declare` the flag `--set-aside-refused`.

| Key | Value that loads | Upgrade step for another value |
|---|---|---|
| `api.legacy_routes` | `false` | /cluster, /backup and /restore no longer answer without a key; use the commands of this release, or the routes under /v1 with an API key |
| `auth.deny_without_rules` | `true` | a client may use only the topics that a rule allows; give rules to the users that `bifrust doctor` names |
| `listen.close_when_unavailable` | `true` | a refusal that passes by itself closes the connection without CONNACK; let clients connect again after a closed connection |
| `settings.DenyUnnamedDirection` | `true` | a direction without topic rules allows no topic; give rules for both directions to the clients that need them |
| `settings.LimitGroupInflight` | `true` | MaxInflight limits every client without Receive Maximum; let a member that needs more messages at once send a Receive Maximum |
| `settings.CopyPerSubscriptionId` | `true` | each subscription identifier gets its own copy of a message; give overlapping subscriptions the same identifier, or none, if the client needs one copy |
";

const METRICS_HEAD: &str = "\
# Metrics

<!-- generated: BIFRUST_BLESS=1 ./verify test reference:: -->

`/metrics` on the HTTP port has all metrics in Prometheus' text format. Cluster and link metrics exist only with a
`[cluster]` section, TLS metrics only with a certificate, `bifrust_group_*` only with a group that has a queue, metrics with the label `method` only with [named authenticators](../tenants-and-security/auth-chains.md), `bifrust_oidc_*` only with `[oidc]`, and sink metrics only with an
[event sink](../integrating/event-sinks.md) or [OTLP](../integrating/otlp.md), which sends the same metrics to an OpenTelemetry collector. `/healthz` answers 200 while the process
runs, `/readyz` while it serves clients.

`sys.tenant` names one tenant whose clients find figures of all tenants below `$SYS/broker/`, under mosquitto's names: `version`, `uptime`,
`clients/connected`, `messages/received` and `messages/sent`. The last two count PUBLISH packets. In a cluster, they are sums over all nodes that have
this key. Other tenants find nothing there.

Metrics with the label `tenant` show this node's part, and are up to a second old; add up all nodes. They name at most 20 tenants: those with the
largest shares of the node's connections, traffic and stored bytes, chosen anew each minute. All others are added up as `other`. Usage is counted in the
series that shows the tenant at that moment, so `other` never falls. [Metering](../tenants-and-security/metering.md) has exact figures of every tenant,
and [each tenant has its own metrics endpoint](../tenants-and-security/metering.md#metrics-of-a-tenant).

Histograms have buckets from 0.1 ms to 3 s, and round each value up to 0.1 ms. Each connection shard times its first message of each QoS every 250 ms,
and then one in 1,024. The delivery time includes the wait for a client that is away, and the difference between the clocks of two nodes.
It ends before the write to the socket. In a steady stream of messages to many receivers, that write can wait up to 20 ms; the time includes this wait
only for some of the messages.

| Metric | Type | Labels | What it counts |
|---|---|---|---|
";

const OPERATIONS_HEAD: &str = "\
# Operations of the API

<!-- generated: BIFRUST_BLESS=1 ./verify test reference:: -->

Each operation with the lowest role that may call it, and whether a key of one tenant may call it for that tenant. `/docs` on a node's HTTP
port has all parameters and types. [The API](../integrating/api.md) explains keys, errors and paging, and how the operations under `/bifromq` differ from BifroMQ's.
";

const QUOTAS_HEAD: &str = "\
# Quotas

<!-- generated: BIFRUST_BLESS=1 ./verify test reference:: -->

A quota limits what one tenant may use. Set quotas for one tenant or in a [plan](plans.md), and compare them with the tenant's current usage:

```console
$ bifrust tenant set acme --quota TotalConnections=1000 --quota TotalInboundBytesPerSecond=1MB
$ bifrust usage --tenant acme
```

A quota that is not set does not limit the tenant, unless the table says otherwise. A change applies to connected clients within a second.
`TotalUsers` can also [raise a tenant's room](tenants.md#limits) in the registry.

Totals apply to the whole cluster, and rates apply to each node. A rate allows a burst of one second's worth. The first 21 quotas have the same names as in BifroMQ.

When the broker refuses or pauses a client because of a quota, it reports the event `OUT_OF_TENANT_RESOURCE` with the quota's name, and counts it in `bifrust_quota_exceeded_total`.
When a quota delays or refuses the tenant's events, the broker only counts that.
The counter covers all tenants. The event names the tenant, and `bifrust explain client` shows a client's refusals.

| Quota | Unit | What counts | When it is exceeded |
|---|---|---|---|
";

const QUOTAS_END: &str = "
MQTT 3 has fewer reason codes, so its clients get 0x03 in CONNACK and 0x80 in SUBACK. The broker does not answer their refused PUBLISH, and closes the connection after
`limits.publish_timeout_seconds`.

## What still works at a limit

Lowering a limit removes nothing and disconnects nobody. At or above a limit, a client can still replace its own connection, resume its persistent session,
repeat a subscription, and clear a retained message. It can also replace a retained message with one that is not larger, unless a persistent session would have to store
the new message while the tenant's queues are at their quota.

A quota never makes a subscriber miss an acknowledged message, except [a message that clears a retained one](#how-far-a-total-can-be-exceeded). Where BifroMQ skips subscribers or refuses an UNSUBSCRIBE, BifRust *pauses* the client.
The broker does not read from a paused client until the tenant is within its rate again, for at most a minute at a time. A rate of 0 therefore slows clients down, but does not stop them
entirely. The broker charges a message after handling it, so the message that causes a pause can be far above the rate.

The broker does not pause a client that only acknowledges messages. If a paused publisher also subscribes, the broker reads none of its acknowledgements,
so that client's own queue may fill up. During a long pause, the broker sends PINGRESP without a request, so that the client keeps its connection.

## Rates and reconnects

A client cannot raise a rate by reconnecting. This holds for the quotas, and for the settings `MsgPubPerSec`, `InBoundBandWidth` and `OutBoundBandWidth`.

| Moment | Rule |
|---|---|
| a client connects | Its first PUBLISH waits until the rates allow it. For `TotalInboundMessagesPerSecond` it waits at most 2 s, unless [short-lived connections](#fleets-and-short-lived-connections) exceed that quota. CONNACK, and a SUBSCRIBE before that PUBLISH, do not wait for the quotas. For the three settings, the node still counts what earlier connections with this client id have used on it. A node remembers this usage for at least its last 3,500 limited clients |
| a paused client closes its connection | The broker goes on reading the connection at the allowed rate. If a write to the client fails, the broker closes the connection 10 s later at the latest, and sends the will |
| the broker closes a paused connection, as in a takeover | The broker handles the publishes that have arrived at once, up to 10 s of the rate in advance. It drops the rest without an acknowledgement, and counts and reports them as `refused`. A node that stops or is drained does not drop publishes because of a rate |
| the broker closes a paused connection while the tenant is more than 10 s above a quota | The broker still handles the first waiting publish if the tenant's reserve allows it. The reserve holds 60 messages of up to 1 KiB, and grows by one each second |
| a will is sent | The will counts as a message, and is never delayed or dropped. A will that its client cancels by returning does not count |

A pause lasts at most a minute, so each connection can still publish once a minute. Set `TotalConnections` and `TotalConnectPerSecond` together with the rates.

### Fleets and short-lived connections

After a network failure, each device of a fleet causes a will and a first PUBLISH. These two messages use at most 2 s of `TotalInboundMessagesPerSecond` in advance,
however large the fleet is. Later publishes count in full, so devices that send a backlog when they connect are paused as usual.

A connection that ends within 60 s is short-lived. Each node limits the short-lived connections of a tenant as follows:

| What is counted | Limit | Above the limit |
|---|---|---|
| their first publishes that the quota had no room for | `TotalInboundMessagesPerSecond` | The first PUBLISH of a new connection waits, for up to a minute |
| their wills, once the Will Delay Interval has passed | `TotalInboundMessagesPerSecond`, and 30 s of it in advance | A CONNECT with a will is closed without CONNACK |

A tenant that reconnects all the time can therefore reach up to three times the quota. A delayed will also counts here if its client returns on another node, or if
the delayed wills of short-lived connections already amount to 30 s of the quota or to 16,384.

## How far a total can be exceeded

A tenant can exceed a total in these cases, so leave some margin if you rely on a quota:

| Case | The tenant can exceed the total by |
|---|---|
| a cluster | what the tenant adds within 1.5 s, because each node needs that long to learn the figures of the others. Capacity becomes free with the same delay |
| a node that has not answered for 3 s | what the tenant uses on that node. During those 3 s, the node's clients still count, even if the node has stopped |
| a start, or a new leader of a range | what the tenant adds until the stored rows have been counted, which takes as long as reading them |
| `TotalPersistentSessionSpaceBytes` | messages that were accepted before the limit was reached. The broker also cannot refuse wills, messages that clear a retained one, retained messages for new subscriptions, and queued QoS 0 messages. At the limit, it stores these only in queues that hold at most 64 KiB. For other sessions, it drops and reports them, as it does when a queue is full |
| `TotalSessionMemoryBytes` | the growth of connected sessions, which `SessionInboxBytes` bounds. The broker [estimates this memory](../reference/limits.md#memory-of-sessions), and a part of the estimate is up to 2 s old |

The limits of retained topics and bytes also hold for wills. [Messages of the API](../operating/managing-messages.md) count like those of clients. Where a client
would pause or get 0x97, the API answers 429. [What a tenant can use](plans.md#what-a-tenant-can-use) lists the limits of all operations and objects.
";

const EVENTS_HEAD: &str = "\
# Events

<!-- generated: BIFRUST_BLESS=1 ./verify test reference:: -->

A node reports what happens to its clients and their messages as events. They have BifroMQ's names where BifroMQ has them.

| Where | What it has |
|---|---|
| `bifrust_events_total{type=\"...\"}` in the [metrics](metrics.md) | the number of each type |
| [event sinks](../integrating/event-sinks.md) | the chosen types as JSON: in a file, on standard output, by webhook or below `$events/`. Sinks add four types that sum up the others, such as `CLIENT_DISCONNECTED`, and on request six [delivery events](../integrating/event-sinks.md#delivery-events) |
| the log, with `log.connections = true` | each event with tenant, client, topic and reason code |
| [`bifrust explain` and `bifrust trace`](../operating/troubleshooting.md) | the events of one client or topic, from all nodes |

| Type | What happened |
|---|---|
";

#[test]
fn the_page_of_config_keys_is_up_to_date() {
    let broker = Broker::start();
    let output = broker.run_cli(&["config", "keys"]);
    assert_eq!(output.code, 0, "{output:?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    // Sections are in the order of their first keys.
    let mut sections: Vec<(&str, String)> = Vec::new();
    for pair in lines.chunks(2) {
        let [key, told] = pair else {
            panic!("a key without a description: {pair:?}");
        };
        let (name, _) = key.split_once('.').unwrap_or(("Top level", key));
        let told = told.trim();
        let (what, default) = match told.strip_suffix(']').and_then(|it| it.rsplit_once(" [")) {
            // A list after "as" is an example, not a default.
            Some((what, default)) if !what.ends_with(", as") => (what, default),
            _ => (told, ""),
        };
        let row = format!("| `{key}` | {} | {} |\n", cell(what), cell(default));
        match sections.iter_mut().find(|(section, _)| *section == name) {
            Some((_, rows)) => rows.push_str(&row),
            None => sections.push((name, row)),
        }
    }
    let mut page = CONFIG_HEAD.to_owned();
    for (name, rows) in sections {
        let _ = write!(
            page,
            "\n## {name}\n\n| Key | What | Default |\n|---|---|---|\n{rows}"
        );
    }
    compare("docs/reference/config.md", &(page + CONFIG_TAIL));
}

#[test]
fn the_page_of_metrics_is_up_to_date() {
    Carrier::none_is_asked_for(); // the metrics are the same on all transports
    let address = nodes::free_address();
    let folder = tempfile::tempdir().expect("a folder");
    let (cert, key) = Authority::of_servers()
        .of_localhost()
        .write(folder.path(), "server");
    let recipient = bifrust_e2e::s3::new_age_key(&folder.path().join("backup.key"));
    let config = nodes::config(address, &[], Some(1), nodes::KEY);
    let config = config
        + "[auth.http.web]\nurl = \"http://localhost\"\n[auth.jwt.tokens]\nsecret = \"no client has a token with this secret\"\n"
        + "publish = []\nsubscribe = []\n"
        + "[[sinks]]\nkind = 'topic'\n"
        + &format!(
            "[backup]\nschedule = '@daily'\ntarget = {:?}\nrecipients = ['{recipient}']\n",
            folder.path()
        )
        + &format!(
            "[oidc]\nissuer = 'http://{}'\nclient_id = 'console'\n",
            nodes::free_address()
        )
        + "[[oidc.rules]]\nvalue = 'staff'\nrole = 'viewer'\nall_tenants = true\n"
        + &format!("[listen]\ntls = '127.0.0.1:0'\ncert = {cert:?}\nkey = {key:?}\n");
    let broker = Broker::builder().config(config).start();
    let api = broker.api().to_string();
    for command in [
        "tenant create acme",
        "group declare $share/g/t --tenant acme",
    ] {
        let done = broker.run_cli(&Vec::from_iter(command.split(' ').chain(["--api", &api])));
        assert_eq!(done.code, 0, "{done:?}");
    }
    let mut member = broker.connect(&bifrust_e2e::Connect::v5("member").user("acme/user"));
    member.subscribe("$share/g/t", 1);
    broker.wait_metric(
        r#"bifrust_group_members{tenant="acme",group="$share/g/t"}"#,
        1.0,
    );
    let text = broker.ask_api("GET", "/metrics");
    let mut page = METRICS_HEAD.to_owned();
    let labels = labels(&text);
    let mut types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    for head in text.lines().filter_map(|line| line.strip_prefix("# HELP ")) {
        let (name, help) = head.split_once(' ').expect("a name and a help text");
        let (same, kind) = (types.next().and_then(|it| it.split_once(' '))).expect("its type");
        assert_eq!(name, same);
        let labels: Vec<String> = labels.get(name).into_iter().flatten().cloned().collect();
        let _ = writeln!(
            page,
            "| `{name}` | {kind} | {} | {} |",
            labels.join(", "),
            cell(help)
        );
    }
    compare("docs/reference/metrics.md", &page);
}

#[test]
fn the_page_of_events_is_up_to_date() {
    let mut page = EVENTS_HEAD.to_owned();
    for kind in EventKind::ALL {
        let _ = writeln!(page, "| `{}` | {} |", kind.name(), cell(kind.help()));
    }
    compare("docs/reference/events.md", &page);
}

/// A test that triggers an event names its kind, to wait for it or to count it. `tests/reports/bad-input.md` has the events that
/// its test has counted.
#[test]
fn a_test_names_each_kind_of_event() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut tests = fs::read_to_string(root.join("tests/reports/bad-input.md")).expect("the page");
    let mut folders = [
        "tests/e2e/tests",
        "crates/edge/mqtt/tests",
        "crates/service/inbox/src/client/tests",
    ]
    .map(|folder| root.join(folder))
    .to_vec();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder of tests") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                tests.push_str(&fs::read_to_string(path).expect("a file of tests"));
            }
        }
    }
    let is_named = |kind: &EventKind| {
        let name = kind.name();
        // Reason codes have some of the same names, but no quotes or table around them.
        let forms = [
            format!("\"{name}\""),
            format!("\"{name}\\\""),
            format!("| {name} |"),
            format!("EventKind::{kind:?}"),
        ];
        forms.iter().any(|form| tests.contains(form))
    };
    let missing: Vec<_> = EventKind::ALL.iter().filter(|it| !is_named(it)).collect();
    assert!(missing.is_empty(), "no test triggers {missing:?}");
}

#[test]
fn the_page_of_operations_is_up_to_date() {
    let broker = Broker::builder().nodes(1).start();
    let document = Api::of(&broker).get("/openapi.json").ok();
    let mut by_tag = BTreeMap::<_, String>::new();
    for (method, path, operation) in api::operations(&document) {
        let text = |value: &serde_json::Value| cell(value.as_str().expect("a text"));
        let description = text(&operation["description"]);
        let scope = if description.ends_with("may not call it.") {
            "no"
        } else {
            "yes"
        };
        let (role, summary) = (
            text(&operation["security"][0]["key"][0]),
            text(&operation["summary"]),
        );
        let tag = text(&operation["tags"][0]);
        let rows = by_tag.entry((tag == "bifromq", tag)).or_default();
        let _ = writeln!(rows, "| `{method} {path}` | {summary} | {role} | {scope} |");
    }
    let mut page = OPERATIONS_HEAD.to_owned();
    for ((_, tag), rows) in by_tag {
        let _ = write!(
            page,
            "\n## {tag}\n\n| Operation | What | Role | Key of a tenant |\n|---|---|---|---|\n{rows}"
        );
    }
    compare("docs/reference/api-operations.md", &page);
}

#[test]
fn the_page_of_quotas_is_up_to_date() {
    let mut page = QUOTAS_HEAD.to_owned();
    for quota in Quota::ALL {
        let (unit, help, answer) = (quota.unit().name(), quota.help(), when_exceeded(*quota));
        let _ = writeln!(page, "| `{quota}` | {unit} | {help} | {answer} |");
    }
    compare("docs/tenants-and-security/quotas.md", &(page + QUOTAS_END));
}

fn when_exceeded(quota: Quota) -> &'static str {
    use Quota::*;
    match quota {
        TotalConnections | TotalSessionMemoryBytes => "CONNACK 0x97",
        TotalConnectPerSecond => "The connection is closed without CONNACK",
        TotalPersistentSessions => "CONNACK 0x97 for a new persistent session",
        TotalPersistentSessionSpaceBytes => {
            "CONNACK 0x97 for a new persistent session, unless the tenant has a group with a queue. PUBACK or PUBREC 0x97 for a \
             message that a session would store; no subscriber gets it"
        }
        TotalSharedSubscriptions
        | TotalTransientSubscriptions
        | TotalPersistentSubscriptions
        | TotalTransientSubscribePerSecond
        | TotalPersistentSubscribePerSecond
        | TotalRetainMatchPerSeconds => "SUBACK 0x97 for the filter, which is not added",
        TotalInboundBytesPerSecond
        | TotalTransientUnsubscribePerSecond
        | TotalPersistentUnsubscribePerSecond => "the client pauses",
        TotalTransientFanOutBytesPerSeconds
        | TotalPersistentFanOutBytesPerSeconds
        | TotalRetainedMessagesPerSeconds
        | TotalInboundMessagesPerSecond
        | TotalRetainedBytesPerSecond => "the publisher pauses",
        TotalRetainMessageSpaceBytes | TotalRetainTopics => {
            "PUBACK or PUBREC 0x97; no subscriber gets the message. A will or a message of QoS 0 is delivered, but \
             not retained"
        }
        TotalRetainMatchBytesPerSecond => "further retained messages are sent later",
        TotalUsers | TotalKeys => "the API answers 409",
        TotalApiBytesPerSecond => {
            "the API answers 429, except to POST, DELETE, changes of bans, authorities, roles and users, and reads of up to 1 KiB"
        }
        TotalWebhookBytesPerSecond => {
            "events wait. If it is not set, webhooks have the limit of `TotalTransientFanOutBytesPerSeconds`, and count apart from subscribers"
        }
        TotalHosts | TotalAuthorities | TotalMethods | TotalSinks | TotalBans | TotalRoles => {
            "the API answers 409; [there is a limit even if none is set](objects.md)"
        }
    }
}

/// The label names of each metric.
fn labels(text: &str) -> BTreeMap<&str, BTreeSet<String>> {
    let mut found: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, rest)) = line.split_once('{') else {
            continue;
        };
        let family = name.strip_suffix("_bucket").unwrap_or(name);
        for part in rest.split("=\"") {
            let label = part.rsplit(['"', ',', ' ']).next().unwrap_or_default();
            let is_name = label
                .chars()
                .all(|char| char.is_ascii_lowercase() || char == '_');
            if !label.is_empty() && is_name && label != "le" {
                found
                    .entry(family)
                    .or_default()
                    .insert(format!("`{label}`"));
            }
        }
    }
    found
}

/// Escapes a text for a cell of a table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;")
}

fn compare(name: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(name);
    if std::env::var_os("BIFRUST_BLESS").is_some() {
        fs::write(&path, page).expect("the page is written");
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == page,
        "{name} is out of date: BIFRUST_BLESS=1 ./verify test reference::"
    );
}
