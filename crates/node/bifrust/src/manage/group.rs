//! `bifrust group`: consumer groups with a queue of their own.

use std::io::{self, Write as _};
use std::num::NonZeroUsize;
use std::process::ExitCode;

use bifrust_api::types::{
    Group, GroupFields, GroupMember, GroupOrder, MovedMessages, SetAsideMessage, WholePayload,
};
use clap::{Args, Subcommand};
use hyper::Method;

use super::client::segment;
use super::confirm::Confirm;
use super::output::Column;
use super::retained::print_payload;
use super::{Answer, Client, Common, InTenant, Output, Unread, columns};
use crate::escape::printable;

const COLUMNS: &[Column<Group>] = columns!(|it: Group|
    "GROUP" => it.filter,
    "DECLARED" => it.declared,
    "WAITING" => it.waiting,
    "LENT" => it.lent,
    "WITHHELD" => it.withheld,
    "SET ASIDE" => it.set_aside,
    "BYTES" => it.bytes,
    "OLDEST (S)" => it.oldest_age_seconds,
    "MEMBERS" => it.connected_members,
);

const LINES: &[Column<Group>] = columns!(|it: Group|
    "group" => it.filter,
    "declared" => it.declared,
    "waiting messages" => it.waiting,
    "lent messages" => it.lent,
    "withheld messages" => it.withheld,
    "set-aside messages" => it.set_aside,
    "bytes" => it.bytes,
    "oldest message in s" => it.oldest_age_seconds,
    "limit of messages" => it.declaration.max_messages,
    "limit of bytes" => it.declaration.max_bytes,
    "refuses publishers when full" => it.declaration.refuse_publishers,
    "order" => it.declaration.order,
    "partitions" => it.declaration.partitions,
    "in flight per member" => it.declaration.max_inflight.filter(|limit| *limit > 0),
    "failed deliveries per message" => it.declaration.max_deliveries.filter(|limit| *limit > 0),
    "connected members" => it.connected_members,
);

const MEMBERS: &[Column<GroupMember>] = columns!(|it: GroupMember|
    "MEMBER" => it.client_id,
    "CONNECTED" => it.node.is_some(),
    "LENT" => it.lent,
);

const SET_ASIDE: &[Column<SetAsideMessage>] = columns!(|it: SetAsideMessage|
    "ID" => it.id,
    "TOPIC" => it.message.topic,
    "DELIVERIES" => it.deliveries,
    "BYTES" => it.message.payload_bytes,
    "PUBLISHED" => it.message.published_at,
    "BY" => it.message.publisher,
);

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust group declare '$share/workers/jobs/#' --max-deliveries 5 --tenant acme
  bifrust group list --tenant acme
  bifrust group show '$share/workers/jobs/#' --tenant acme
  bifrust group set-aside '$share/workers/jobs/#' --tenant acme
  bifrust group requeue '$share/workers/jobs/#' --tenant acme")]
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
    /// Give a group a queue that keeps messages even without members, or change its declaration
    ///
    /// In a group that is declared already, what you leave out keeps its value.
    Declare {
        #[command(flatten)]
        group: Named,
        #[command(flatten)]
        flags: Flags,
    },
    /// List the groups that are declared or have a persistent member, with what waits in their queues
    List,
    /// Show a group's queue, declaration and members
    Show(Named),
    /// List the messages that were delivered too often, or print the payload of one
    SetAside {
        #[command(flatten)]
        group: Named,
        /// The id of a message in the list
        id: Option<String>,
        /// Maximum number of messages [default: all]
        #[arg(long, value_name = "N", conflicts_with = "id")]
        limit: Option<NonZeroUsize>,
    },
    /// Put set-aside messages back at the end of the queue
    Requeue {
        #[command(flatten)]
        group: Named,
        /// The id of one message [default: all]
        id: Option<String>,
    },
    /// Delete the waiting and withheld messages; lent ones stay
    Purge {
        #[command(flatten)]
        group: Named,
        /// Delete the set-aside messages instead
        #[arg(long)]
        set_aside: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Delete a group's queue and declaration, with all its messages; its members stay subscribed
    Delete {
        #[command(flatten)]
        group: Named,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args, Debug)]
struct Named {
    /// The filter exactly as members subscribe to it, such as '$share/workers/jobs/#'
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    filter: String,
}

#[derive(Args, Debug)]
struct Flags {
    /// Messages that the queue holds [default: 1000000]
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Bytes that the queue holds, such as 65536 or 4GB [default: 1GiB]
    #[arg(long, value_name = "N", value_parser = super::bytes)]
    max_bytes: Option<u64>,
    /// While the queue is full, refuse publishers instead of dropping their messages; =false turns this off
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    refuse_publishers: Option<bool>,
    /// Which messages stay in order; cannot be changed [default: none for $share, publisher for $oshare]
    #[arg(long, value_parser = ["none", "publisher", "topic"])]
    order: Option<String>,
    /// Parts of the queue that different nodes can lead; can only grow, and only without an order [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    partitions: Option<u8>,
    /// Unacknowledged messages of one member; 0 leaves this to its Receive Maximum [default: 0]
    #[arg(long, value_name = "N")]
    max_inflight: Option<u16>,
    /// Set a QoS 1 message aside once it was the oldest unacknowledged one of this many ended connections; 0 means never [default: 0]
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
}

impl Flags {
    fn fields(&self) -> serde_json::Result<GroupFields> {
        Ok(GroupFields {
            max_messages: self.max_messages,
            max_bytes: self.max_bytes,
            refuse_publishers: self.refuse_publishers,
            order: serde_json::from_value::<Option<GroupOrder>>(self.order.clone().into())?,
            partitions: self.partitions,
            max_inflight: self.max_inflight,
            max_deliveries: self.max_deliveries,
        })
    }
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let tenant = arguments.tenant.name(&client)?;
    let groups = format!("tenants/{tenant}/groups");
    let path = |group: &Named| format!("{groups}/{}", segment(&group.filter));
    match &arguments.command {
        Command::Declare { group, flags } => show(
            output,
            &client.send(Method::PUT, &path(group), &[], &flags.fields()?)?,
        )?,
        Command::List => {
            let items: Vec<Answer<Group>> = client.list(&groups, &[], None)?;
            output.table(
                &items,
                COLUMNS,
                &format!("the tenant {tenant} has no group with a queue"),
            )?;
        }
        Command::Show(group) => show(output, &client.get(&path(group), &[])?)?,
        Command::SetAside {
            group,
            id: None,
            limit,
        } => {
            let items: Vec<Answer<SetAsideMessage>> = client.list(
                &format!("{}/set-aside", path(group)),
                &[],
                limit.map(NonZeroUsize::get),
            )?;
            output.table(&items, SET_ASIDE, "no message is set aside")?;
        }
        Command::SetAside {
            group,
            id: Some(id),
            ..
        } => {
            let whole: Answer<WholePayload> =
                client.get(&format!("{}/set-aside/{}", path(group), segment(id)), &[])?;
            match output.is_json() {
                true => output.done(&whole, "")?,
                false => print_payload(&whole.payload, whole.payload_encoding)?,
            }
        }
        Command::Requeue { group, id } => {
            let moved: Answer<MovedMessages> = client.send(
                Method::POST,
                &format!("{}/requeue", path(group)),
                &[("id", id.as_deref())],
                &(),
            )?;
            output.done(&moved, &format!("requeued {}", messages(moved.messages)))?;
        }
        Command::Purge {
            group,
            set_aside,
            confirm,
        } => {
            let count = |it: &Group| {
                if *set_aside {
                    it.set_aside
                } else {
                    it.waiting + it.withheld
                }
            };
            ask(&client, confirm, &path(group), |it| {
                format!("Delete {} of {}?", messages(count(it)), it.filter)
            })?;
            let query = [("set_aside", set_aside.then_some("true"))];
            let moved: Answer<MovedMessages> =
                client.send(Method::POST, &format!("{}/purge", path(group)), &query, &())?;
            output.done(&moved, &format!("deleted {}", messages(moved.messages)))?;
            if !*set_aside {
                note_lent(&client, &path(group));
            }
        }
        Command::Delete { group, confirm } => {
            let count = |it: &Group| messages(it.waiting + it.lent + it.withheld + it.set_aside);
            ask(&client, confirm, &path(group), |it| {
                format!("Delete the group {} with {}?", it.filter, count(it))
            })?;
            let before: Group = client.get(&path(group), &[])?;
            let answer: Unread = client.delete(&path(group), &[])?;
            output.done(
                &answer,
                &format!("deleted the group {} with {}", group.filter, count(&before)),
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Says what a purge has left. The purge has succeeded even if the group cannot be read.
fn note_lent(client: &Client, path: &str) {
    let lent = client.get::<Group>(path, &[]).map_or(0, |it| it.lent);
    if lent > 0 {
        eprintln!(
            "not deleted: {} lent to members. To delete lent messages, stop the consumers, run `bifrust client kick ID \
             --end-session` for each member that `bifrust group show` still lists, and purge again",
            messages(lent)
        );
    }
}

fn show(output: &Output, group: &Answer<Group>) -> anyhow::Result<()> {
    for warning in &group.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    if output.is_json() {
        return output.done(group, "");
    }
    output.lines(&**group, LINES)?;
    if group.members.is_empty() {
        return Ok(());
    }
    writeln!(io::stdout())?;
    output.table(&group.members, MEMBERS, "")
}

fn ask(
    client: &Client,
    confirm: &Confirm,
    path: &str,
    question: impl Fn(&Group) -> String,
) -> anyhow::Result<()> {
    if !confirm.is_needed() {
        return Ok(());
    }
    confirm.ask(&printable(&question(&client.get(path, &[])?)))
}

fn messages(count: u64) -> String {
    format!("{count} message{}", if count == 1 { "" } else { "s" })
}
