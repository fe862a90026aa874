//! `bifrust client`: the connected clients and persistent sessions of a running broker.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::process::ExitCode;

use bifrust_api::types::{
    self, BusyClient, ClientDetails, Disconnect, MessageOfClient, NewSession, NewSubscription,
    QueuedMessageList, SessionLimits,
};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::Method;
use serde::de::DeserializeOwned;

use super::client::Query;
use super::{Answer, Client, Common, InTenant, Output, Unread, columns, segment};
use crate::escape::printable;
use crate::node_names::{short_label, with_names};

/// Number of slow subscribers or busy clients that are listed unless `--limit` is given.
const RANKED_SHOWN: usize = 20;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust client list --tenant acme --search pump
  bifrust client list --tenant acme --address 10.1.0.0/16
  bifrust client list --slow --all-tenants
  bifrust client list --busiest --tenant acme
  bifrust client queue backend --tenant acme
  bifrust client show sensor-17 --tenant acme
  bifrust client kick sensor-17 --tenant acme --end-session
  bifrust client create archive --subscribe 'sensors/#'
  bifrust client limit dashboard --max-messages 1000 --drop-oldest")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    tenant: InTenant,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the connected clients of all nodes, and the persistent sessions
    ///
    /// Exit code 1 if a node did not answer, so that the list is incomplete.
    List(List),
    /// Show a client with its session, will, queue and subscriptions
    Show {
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        client_id: String,
    },
    /// List the first messages that wait for a client, or remove one
    Queue {
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        client_id: String,
        /// Remove the message with this id for good, for example because it disconnects the client
        #[arg(long, value_name = "ID")]
        remove: Option<String>,
    },
    /// Disconnect a client; its will is sent, and it may connect again
    Kick(Kick),
    /// Create a persistent session, so that messages wait before its client first connects
    ///
    /// A new session refuses publishers while it is full. If the user has the session already, it keeps its queue, and gets the subscriptions and limits.
    Create(Create),
    /// Replace the limits of a persistent session; without flags, it is like one that a client has created
    Limit {
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        client_id: String,
        #[command(flatten)]
        limits: Limits,
    },
}

#[derive(Args, Debug)]
struct Create {
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
    /// The user that the client will connect as [default: none]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A topic filter for a subscription of QoS 1 that keeps RETAIN; may be given more than once
    #[arg(long, value_name = "FILTER")]
    subscribe: Vec<String>,
    /// Send each message with its origin; needs the tenant's setting MessageOrigin
    #[arg(long, requires = "subscribe")]
    origin: bool,
    /// How long the session waits for its client, such as 3600 or 30d [default: the tenant's MaxSessionExpirySeconds]
    #[arg(long, value_name = "SECONDS", value_parser = super::seconds::<u32>)]
    expiry: Option<u32>,
    #[command(flatten)]
    limits: Limits,
}

impl Create {
    fn session(&self) -> NewSession {
        let subscription = |filter: &String| NewSubscription {
            filter: filter.clone(),
            qos: 1,
            no_local: false,
            retain_as_published: true,
            retain_handling: 0,
            subscription_id: None,
            origin: self.origin,
        };
        NewSession {
            user: self.user.clone(),
            session_expiry_seconds: self.expiry,
            subscriptions: self.subscribe.iter().map(subscription).collect(),
            limits: Some(self.limits.of_session()).filter(|it| *it != SessionLimits::default()),
        }
    }
}

#[derive(Args, Debug)]
struct Limits {
    /// Messages that the queue holds [default: the tenant's SessionInboxSize]
    #[arg(long, value_name = "N")]
    max_messages: Option<u32>,
    /// Bytes that the queue holds, such as 65536 or 4MB [default: the tenant's SessionInboxBytes]
    #[arg(long, value_name = "N", value_parser = super::bytes)]
    max_bytes: Option<u64>,
    /// While the queue is full, refuse publishers instead of dropping their messages for this session
    #[arg(long)]
    refuse_publishers: bool,
    /// While the queue is full, drop new messages for this session
    #[arg(long, conflicts_with = "refuse_publishers")]
    drop_new: bool,
    /// While the queue is full, drop its oldest message instead of the new one
    #[arg(long, conflicts_with_all = ["refuse_publishers", "drop_new"])]
    drop_oldest: bool,
}

impl Limits {
    fn of_session(&self) -> SessionLimits {
        let is_chosen = self.refuse_publishers || self.drop_new || self.drop_oldest;
        SessionLimits {
            queued_messages: self.max_messages,
            queued_bytes: self.max_bytes,
            refuse_publishers: is_chosen.then_some(self.refuse_publishers),
            drop_oldest: (self.drop_new || self.drop_oldest).then_some(self.drop_oldest),
        }
    }
}

/// The flags that select clients by their user and id.
#[derive(Args, Debug)]
pub(super) struct Whose {
    /// Only clients of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only clients whose id starts with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

impl Whose {
    pub(super) fn query(&self) -> Vec<(&'static str, Option<&str>)> {
        let (user, prefix) = (self.user.as_deref(), self.prefix.as_deref());
        vec![("user", user), ("prefix", prefix)]
    }
}

#[derive(Args, Debug)]
struct List {
    /// The clients of all tenants
    #[arg(long)]
    all_tenants: bool,
    #[command(flatten)]
    whose: Whose,
    /// Only clients whose id contains this text, in any letter case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Only clients that are connected from this address: IP, IP:PORT, or a network such as 10.1.0.0/16
    #[arg(long, conflicts_with = "disconnected")]
    address: Option<String>,
    /// Only connected clients
    #[arg(long)]
    connected: bool,
    /// Only persistent sessions without a connection
    #[arg(long, conflicts_with_all = ["connected", "node"])]
    disconnected: bool,
    /// Only clients that are connected to this node: its name, or the first digits of its id
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only connected clients for which messages wait, the longest queues first
    #[arg(long, conflicts_with_all = ["disconnected", "node"])]
    slow: bool,
    /// Watch the connected clients for 2 s, and list those that send the most
    #[arg(long, value_name = "BY", num_args = 0..=1, default_missing_value = "messages")]
    #[arg(value_parser = ["messages", "bytes"], conflicts_with_all = ["disconnected", "node", "slow"])]
    busiest: Option<String>,
    /// Maximum number of clients [default: all; 20 with --slow or --busiest]
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
}

#[derive(Args, Debug)]
struct Kick {
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
    /// Also delete its session with the subscriptions and queued messages; the client need not be connected
    #[arg(long)]
    end_session: bool,
    /// Tell an MQTT 5 client to use this server instead
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "end_session")]
    server_reference: Option<String>,
    /// Tell the client to use that server from now on
    #[arg(long, requires = "server_reference")]
    permanent: bool,
}

fn create(client: &Client, path: &str, flags: &Create) -> anyhow::Result<Unread> {
    let answer = client.send(
        Method::PUT,
        &format!("{path}/session"),
        &[],
        &flags.session(),
    )?;
    if let Some(asked) = flags.expiry
        && let Ok(stored) = client.get::<ClientDetails>(path, &[])
        && let expiry = stored.client.session_expiry_seconds
        && expiry != asked
    {
        let why = if expiry > asked {
            "the command shortens no expiry, and MinSessionExpirySeconds applies"
        } else {
            "raise the tenant's MaxSessionExpirySeconds, and repeat the command while the client is away"
        };
        eprintln!("warning: the session expiry is {expiry} s instead of {asked} s; {why}");
    }
    Ok(answer)
}

/// `client limit` replaces all limits of a session, so a forgotten flag can cost messages.
fn warn_of_lower_limits(before: &ClientDetails, new: SessionLimits) {
    let old = before.limits;
    if new == SessionLimits::default() && old.is_some_and(|it| it.refuse_publishers == Some(true)) {
        eprintln!(
            "warning: the session no longer refuses publishers, so it drops messages when it is full; to undo that, \
             repeat the command with --refuse-publishers"
        );
    }
    let messages = |limits: SessionLimits| limits.queued_messages.map(u64::from);
    for (unit, queued, old, new) in [
        (
            "messages",
            before.client.queued_messages,
            old.and_then(messages),
            messages(new),
        ),
        (
            "bytes",
            before.queued_bytes,
            old.and_then(|it| it.queued_bytes),
            new.queued_bytes,
        ),
    ] {
        match (old, new) {
            (Some(old), None) => eprintln!(
                "warning: the session now has its tenant's limit of {unit}; to undo that, repeat the command with --max-{unit} {old}"
            ),
            (_, Some(new)) if new <= queued => eprintln!(
                "warning: the queue already has {queued} {unit}, so it is full now; to make room, raise --max-{unit}"
            ),
            _ => {}
        }
    }
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let tenant = &arguments.tenant;
    match &arguments.command {
        Command::List(flags) => return list(&client, output, tenant, flags),
        Command::Show { client_id } => {
            client.learn_node_names();
            show(
                output,
                &client.get(&path_of(&client, tenant, client_id)?, &[])?,
            )?;
        }
        Command::Queue { client_id, remove } => {
            let path = format!("{}/queue", path_of(&client, tenant, client_id)?);
            if let Some(id) = remove {
                let answer: Unread = client.delete(&path, &[("id", Some(id))])?;
                output.done(
                    &answer,
                    &format!("removed message {id} from the queue of client {client_id}"),
                )?;
            } else {
                show_queue(output, &client.get(&path, &[])?)?;
            }
        }
        Command::Create(flags) => {
            tenant.check_user(flags.user.as_deref())?;
            let id = &flags.client_id;
            let answer = create(&client, &path_of(&client, tenant, id)?, flags)?;
            output.done(&answer, &format!("the session of client {id} is stored"))?;
        }
        Command::Limit { client_id, limits } => {
            let path = path_of(&client, tenant, client_id)?;
            let before: Option<ClientDetails> = client.get(&path, &[]).ok(); // The next request reports any error.
            let answer: Unread = client.send(
                Method::PUT,
                &format!("{path}/limits"),
                &[],
                &limits.of_session(),
            )?;
            if let Some(before) = &before {
                warn_of_lower_limits(before, limits.of_session());
            }
            output.done(&answer, &format!("set the limits of client {client_id}"))?;
        }
        Command::Kick(flags) => {
            let (id, path) = (
                &flags.client_id,
                path_of(&client, tenant, &flags.client_id)?,
            );
            if flags.end_session {
                let answer: Unread = client.delete(&path, &[])?;
                output.done(&answer, &format!("ended the session of client {id}"))?;
            } else {
                let how = Disconnect {
                    server_reference: flags.server_reference.clone(),
                    permanent: flags.permanent,
                };
                let answer: Unread = client.post(&format!("{path}/disconnect"), &how)?;
                output.done(&answer, &format!("disconnected client {id}"))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The beginning of the paths of a client's operations.
pub(super) fn path_of(client: &Client, tenant: &InTenant, id: &str) -> anyhow::Result<String> {
    Ok(format!("{}/clients/{}", tenant.path(client)?, segment(id)))
}

/// Reads a list to which all nodes contribute. Warns of nodes that did not answer; the exit code is 1 then.
pub(super) fn list_of_cluster<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    query: Query<'_>,
    limit: Option<usize>,
) -> anyhow::Result<(Vec<Answer<T>>, ExitCode)> {
    let (mut items, mut missing) = (Vec::new(), BTreeSet::new());
    client.pages(path, query, limit, |page| {
        items.extend(page.items);
        missing.extend(
            (page.missing_nodes.iter()).map(|it| (printable(&it.node), printable(&it.reason))),
        );
    })?;
    if !missing.is_empty() {
        client.learn_node_names();
    }
    for (node, reason) in &missing {
        let node = with_names(node);
        eprintln!("warning: the list is incomplete: node {node} {reason}");
    }
    Ok((items, u8::from(!missing.is_empty()).into()))
}

fn list(
    client: &Client,
    output: &Output,
    tenant: &InTenant,
    flags: &List,
) -> anyhow::Result<ExitCode> {
    let (mut query, mut limit) = (flags.whose.query(), flags.limit.map(NonZeroUsize::get));
    query.push(("search", flags.search.as_deref()));
    query.push(("address", flags.address.as_deref()));
    let (topic, none) = if flags.slow {
        limit = limit.or(Some(RANKED_SHOWN));
        ("slow-subscribers", "no messages wait for connected clients")
    } else if flags.busiest.is_some() {
        limit = limit.or(Some(RANKED_SHOWN));
        query.push(("by", flags.busiest.as_deref()));
        ("busiest-clients", "no client has sent anything")
    } else {
        let connected = flags.connected.then_some("true");
        let connected = connected.or_else(|| flags.disconnected.then_some("false"));
        query.extend([("connected", connected), ("node", flags.node.as_deref())]);
        let is_search = flags.search.is_some() || flags.address.is_some();
        (
            "clients",
            if is_search {
                "no matching clients"
            } else {
                "no clients"
            },
        )
    };
    let (path, none) = if flags.all_tenants {
        // The flags may stand on both sides of the verb, where clap does not see their conflict.
        anyhow::ensure!(
            tenant.tenant.is_none(),
            "use either --tenant or --all-tenants"
        );
        (topic.to_owned(), none.to_owned())
    } else {
        let name = tenant.name(client)?;
        (
            format!("tenants/{name}/{topic}"),
            format!("{none} in the tenant {name}"),
        )
    };
    let first_column = usize::from(!flags.all_tenants);
    if flags.busiest.is_some() {
        let (clients, code) = list_of_cluster::<BusyClient>(client, &path, &query, limit)?;
        let columns = columns!(|it: BusyClient|
            "TENANT" => it.client.tenant,
            "CLIENT" => it.client.client_id,
            "USER" => it.client.user,
            "ADDRESS" => it.client.address,
            "MESSAGES/S" => it.messages_per_second,
            "BYTES/S" => it.bytes_per_second,
        );
        output.table(&clients, &columns[first_column..], &none)?;
        return Ok(code);
    }
    let (clients, code) = list_of_cluster::<types::Client>(client, &path, &query, limit)?;
    client.learn_node_names();
    let columns = columns!(|it: types::Client|
        "TENANT" => it.tenant,
        "CLIENT" => it.client_id,
        "USER" => it.user,
        "CONNECTED" => it.connected,
        "PERSISTENT" => it.persistent,
        "ADDRESS" => it.address,
        "NODE" => it.node.as_ref().map(short_label),
        "QUEUED" => it.queued_messages,
        "IN FLIGHT" => it.in_flight_messages,
    );
    output.table(&clients, &columns[first_column..], &none)?;
    Ok(code)
}

fn show_queue(output: &Output, queue: &QueuedMessageList) -> anyhow::Result<()> {
    let columns = columns!(|it: MessageOfClient|
        "ID" => it.id,
        "TOPIC" => it.message.topic,
        "QOS" => it.message.qos,
        "BYTES" => it.message.payload_bytes,
        "PUBLISHER" => it.message.publisher,
        "PUBLISHED AT" => it.message.published_at,
    );
    output.table(&queue.items, columns, "no messages wait for the client")
}

fn show(output: &Output, client: &Answer<ClientDetails>) -> anyhow::Result<()> {
    if output.is_json() {
        return output.done(client, "");
    }
    let lines = columns!(|it: ClientDetails|
        "client" => it.client.client_id,
        "tenant" => it.client.tenant,
        "user" => it.client.user,
        "connected" => it.client.connected,
        "node" => it.client.node,
        "node name" => it.client.node.as_deref().and_then(bifrust_api::node_names::name_of),
        "address" => it.client.address,
        "listener" => it.client.listener,
        "MQTT version" => it.client.protocol,
        "keep alive in s" => it.client.keep_alive_seconds,
        "connected at" => it.client.connected_at,
        "disconnected at" => it.client.disconnected_at,
        "last disconnect" => it.last_disconnect.as_ref().map(|last| &last.text),
        "last disconnect at" => it.last_disconnect.as_ref().map(|last| &last.at),
        "last address" => it.last_disconnect.as_ref().and_then(|last| last.address.as_ref()),
        "last node" => it.last_disconnect.as_ref().map(|last| short_label(&last.node)),
        "persistent" => it.client.persistent,
        "session expiry in s" => it.client.session_expiry_seconds,
        "expires at" => it.client.expires_at,
        "oldest message in s" => it.oldest_message_age_seconds,
        "queued messages" => it.client.queued_messages,
        "queued bytes" => it.queued_bytes,
        "limit of messages" => it.limits.and_then(|limits| limits.queued_messages),
        "limit of bytes" => it.limits.and_then(|limits| limits.queued_bytes),
        "refuses publishers when full" => it.limits.and_then(|limits| limits.refuse_publishers),
        "drops the oldest when full" => it.limits.and_then(|limits| limits.drop_oldest),
        "has lost messages since" => it.client.marked_at,
        "messages in flight" => it.client.in_flight_messages,
        "will topic" => it.will.as_ref().map(|will| &will.topic),
        "will QoS" => it.will.as_ref().map(|will| will.qos),
        "will retained" => it.will.as_ref().map(|will| will.retain),
        "will delay in s" => it.will.as_ref().map(|will| will.delay_seconds),
        "subscriptions" => subscriptions(it),
    );
    output.lines(&**client, lines)
}

fn subscriptions(client: &ClientDetails) -> Vec<String> {
    let shown = (client.subscriptions.iter()).map(|it| {
        let state = if it.dormant { ", dormant" } else { "" };
        format!("{} (QoS {}{state})", it.filter, it.qos)
    });
    let more = "and more, which `bifrust subscription list` shows".to_owned();
    shown
        .chain(client.more_subscriptions.then_some(more))
        .collect()
}
