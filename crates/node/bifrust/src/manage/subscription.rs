//! `bifrust subscription`: the subscriptions of the clients of a running broker.

use std::num::NonZeroUsize;
use std::process::ExitCode;

use bifrust_api::types::{NewSubscription, Subscription};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, value_parser};

use super::clients::{Whose, list_of_cluster, path_of};
use super::output::Column;
use super::{Common, InTenant, Unread, columns};

const COLUMNS: &[Column<Subscription>] = columns!(|it: Subscription|
    "CLIENT" => it.client_id,
    "FILTER" => it.filter,
    "QOS" => it.qos,
    "NO LOCAL" => it.no_local,
    "RETAIN AS PUBLISHED" => it.retain_as_published,
    "ID" => it.subscription_id,
    "DORMANT" => it.dormant,
);

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust subscription list --tenant acme
  bifrust subscription list --topic sensors/17/temperature --tenant acme
  bifrust subscription add sensor-17 'config/#' --qos 1 --tenant acme
  bifrust subscription remove sensor-17 'config/#' --tenant acme")]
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
    /// List the subscriptions of a client or of a tenant
    ///
    /// Exit code 1 if a node did not answer, so that the list is incomplete.
    List {
        /// Only those of this client
        #[arg(value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["user", "prefix", "topic"])]
        client_id: Option<String>,
        #[command(flatten)]
        whose: Whose,
        /// Only those that match this topic, including shared ones: who gets its messages
        #[arg(long)]
        topic: Option<String>,
        /// Maximum number of subscriptions [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<NonZeroUsize>,
    },
    /// Subscribe for a client that is connected or has a persistent session; its topic rules apply
    Add(Add),
    /// Unsubscribe for a client that is connected or has a persistent session
    Remove(Named),
}

#[derive(Args, Debug)]
struct Named {
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
    /// The topic filter, with $share/GROUP/ for a shared subscription
    filter: String,
}

#[derive(Args, Debug)]
struct Add {
    #[command(flatten)]
    named: Named,
    /// Maximum QoS of the messages
    #[arg(short, long, default_value_t = 0, value_parser = value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Do not send the client its own messages
    #[arg(long)]
    no_local: bool,
    /// Keep the RETAIN flag of the publisher
    #[arg(long)]
    retain_as_published: bool,
    /// Send retained messages: 0 always, 1 if the subscription is new, 2 never
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = value_parser!(u8).range(0..=2))]
    retain_handling: u8,
    /// The subscription identifier that an MQTT 5 client gets with the messages
    #[arg(long, value_name = "N")]
    subscription_id: Option<u32>,
    /// Send each message with its origin; needs the tenant's setting MessageOrigin
    #[arg(long)]
    origin: bool,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let path = |client_id: Option<&str>| {
        let owner = match client_id {
            Some(client_id) => path_of(&client, &arguments.tenant, client_id),
            None => arguments.tenant.path(&client),
        };
        owner.map(|owner| format!("{owner}/subscriptions"))
    };
    match &arguments.command {
        Command::List {
            client_id,
            whose,
            topic,
            limit,
        } => {
            let (path, limit) = (path(client_id.as_deref())?, limit.map(NonZeroUsize::get));
            let mut query = whose.query();
            query.push(("topic", topic.as_deref()));
            let (items, code) = list_of_cluster::<Subscription>(&client, &path, &query, limit)?;
            output.table(&items, COLUMNS, "no subscriptions")?;
            return Ok(code);
        }
        Command::Add(add) => {
            let Named { client_id, filter } = &add.named;
            let new = NewSubscription {
                filter: filter.clone(),
                qos: add.qos,
                no_local: add.no_local,
                retain_as_published: add.retain_as_published,
                retain_handling: add.retain_handling,
                subscription_id: add.subscription_id,
                origin: add.origin,
            };
            let answer: Unread = client.post(&path(Some(client_id))?, &new)?;
            output.done(
                &answer,
                &format!("subscribed client {client_id} to {filter}"),
            )?;
        }
        Command::Remove(Named { client_id, filter }) => {
            let answer: Unread =
                client.delete(&path(Some(client_id))?, &[("filter", Some(filter))])?;
            output.done(
                &answer,
                &format!("unsubscribed client {client_id} from {filter}"),
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
