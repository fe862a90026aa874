//! `bifrust group`: consumer groups with a queue of their own.

mod declaring;
mod joining;
mod messages;
mod showing;

use std::process::ExitCode;

use bifrust_api::types::Group;
use clap::{Args, Subcommand};
use hyper::Method;

use self::messages::{Peek, Purge, Rewind, SetAside, counted};
use super::client::segment;
use super::confirm::Confirm;
use super::{Answer, Client, Common, InTenant, Output, Unread};
use crate::escape::printable;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust group declare '$share/workers/jobs/#' --user worker --max-deliveries 5 --keep 24h --tenant acme
  bifrust group allow '$share/workers/jobs/#' --role workers --tenant acme
  bifrust group list --tenant acme
  bifrust group show '$share/workers/jobs/#' --tenant acme
  bifrust group set-aside '$share/workers/jobs/#' --tenant acme
  bifrust group requeue '$share/workers/jobs/#' --tenant acme
  bifrust group rewind '$share/workers/jobs/#' --to 15m --dry-run --tenant acme")]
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
    /// In a group that is declared already, what you leave out keeps its value. Members must subscribe with QoS 1 or 2.
    Declare {
        #[command(flatten)]
        group: Named,
        #[command(flatten)]
        flags: declaring::Flags,
    },
    /// List the groups that are declared or have a persistent member, with what waits in their queues
    List,
    /// Show a group's queue, declaration and members
    Show(Named),
    /// Say who may join a group, and with which QoS
    ///
    /// The rule is a condition in addition to the topic rules. The group need not be declared. Each list that you give
    /// replaces the earlier one, and what you leave out stays.
    Allow(joining::Allow),
    /// List the rules for who may join
    Rules,
    /// List the oldest waiting messages, or print the payload of one
    Peek(Peek),
    /// Stop giving out messages; the queue goes on storing them
    Pause(Named),
    /// Give out messages again
    Resume(Named),
    /// Deliver the messages from a time on again; the group needs --keep
    Rewind(Rewind),
    /// List the messages that have failed, or print the payload of one
    SetAside(SetAside),
    /// Put set-aside messages back at the end of the queue
    Requeue {
        #[command(flatten)]
        group: Named,
        /// The id of one message [default: all]
        id: Option<String>,
    },
    /// Delete the waiting and withheld messages; lent ones stay
    Purge(Purge),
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

/// The groups of one tenant.
struct Groups<'a> {
    client: Client,
    output: &'a Output,
    tenant: String,
}

impl Groups<'_> {
    /// The path of a group, followed by `rest`.
    fn path(&self, group: &Named, rest: &str) -> String {
        format!(
            "tenants/{}/groups/{}{rest}",
            self.tenant,
            segment(&group.filter)
        )
    }

    fn get(&self, group: &Named) -> anyhow::Result<Group> {
        self.client.get(&self.path(group, ""), &[])
    }

    /// Reads the group only if a person has to be asked.
    fn ask(
        &self,
        confirm: &Confirm,
        group: &Named,
        question: impl Fn(&Group) -> String,
    ) -> anyhow::Result<()> {
        if !confirm.is_needed() {
            return Ok(());
        }
        confirm.ask(&printable(&question(&self.get(group)?)))
    }

    fn declare(&self, group: &Named, flags: &declaring::Flags) -> anyhow::Result<()> {
        let (path, fields) = (self.path(group, ""), flags.fields()?);
        // First, so that no other client can take a message of the new queue.
        let has_stored_rule = self.admit(group, &flags.user, &flags.role)?;
        let declared = self.client.send(Method::PUT, &path, &[], &fields);
        if declared.is_err() && has_stored_rule {
            eprintln!("the rule for who may join is stored; `bifrust group allow` changes it");
        }
        showing::show(self.output, &declared?)
    }

    fn set_paused(&self, group: &Named, verb: &str) -> anyhow::Result<()> {
        let answer: Answer<Group> = self.client.send(
            Method::POST,
            &self.path(group, &format!("/{verb}")),
            &[],
            &(),
        )?;
        self.output.done(
            &answer,
            &format!(
                "{verb}d the group {} with {} waiting",
                group.filter,
                counted(answer.waiting)
            ),
        )
    }

    fn delete(&self, group: &Named, confirm: &Confirm) -> anyhow::Result<()> {
        let contents = |it: &Group| {
            let history = it
                .history
                .as_ref()
                .map(|it| format!(" and a history of {}", counted(it.messages)));
            counted(it.waiting + it.lent + it.withheld + it.set_aside)
                + &history.unwrap_or_default()
        };
        self.ask(confirm, group, |it| {
            format!("Delete the group {} with {}?", it.filter, contents(it))
        })?;
        let before = self.get(group)?;
        let answer: Unread = self.client.delete(&self.path(group, ""), &[])?;
        self.output.done(
            &answer,
            &format!(
                "deleted the group {} with {}",
                group.filter,
                contents(&before)
            ),
        )?;
        if before.join_rule.is_some() {
            eprintln!(
                "its rule for who may join stays; `bifrust group allow --anyone` removes the rule"
            );
        }
        Ok(())
    }
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let groups = Groups {
        tenant: arguments.tenant.name(&client)?,
        client,
        output,
    };
    match &arguments.command {
        Command::Declare { group, flags } => groups.declare(group, flags),
        Command::List => groups.list(),
        Command::Show(group) => {
            showing::show(output, &groups.client.get(&groups.path(group, ""), &[])?)
        }
        Command::Allow(allow) => groups.allow(allow),
        Command::Rules => groups.list_rules(),
        Command::Peek(peek) => groups.peek(peek),
        Command::Pause(group) => groups.set_paused(group, "pause"),
        Command::Resume(group) => groups.set_paused(group, "resume"),
        Command::Rewind(rewind) => groups.rewind(rewind),
        Command::SetAside(set_aside) => groups.set_aside(set_aside),
        Command::Requeue { group, id } => groups.requeue(group, id.as_deref()),
        Command::Purge(purge) => groups.purge(purge),
        Command::Delete { group, confirm } => groups.delete(group, confirm),
    }?;
    Ok(ExitCode::SUCCESS)
}
