//! The commands that read, repeat and delete the messages of a group.

use std::num::NonZeroUsize;

use bifrust_api::types::{
    Group, MovedMessages, Rewound, SetAsideMessage, WaitingMessage, WaitingMessageList,
    WholePayload,
};
use bifrust_text::time::parse_duration;
use clap::Args;
use hyper::Method;

use super::{Groups, Named};
use crate::escape::printable;
use crate::manage::confirm::Confirm;
use crate::manage::output::Column;
use crate::manage::retained::print_payload;
use crate::manage::{Answer, columns, segment};

const WAITING: &[Column<WaitingMessage>] = columns!(|it: WaitingMessage|
    "ID" => it.id,
    "TOPIC" => it.message.topic,
    "QOS" => it.message.qos,
    "BYTES" => it.message.payload_bytes,
    "PUBLISHED" => it.message.published_at,
    "BY" => it.message.publisher,
    "FAILURES" => it.deliveries,
    "WITHHELD" => it.withheld,
);

const SET_ASIDE: &[Column<SetAsideMessage>] = columns!(|it: SetAsideMessage|
    "ID" => it.id,
    "TOPIC" => it.message.topic,
    "DELIVERIES" => it.deliveries,
    "BYTES" => it.message.payload_bytes,
    "PUBLISHED" => it.message.published_at,
    "BY" => it.message.publisher,
    "REASON" => it.reason_code.map(|code| format!("refused 0x{code:02X}")).or_else(|| it.reason.clone()),
    "MEMBER" => it.member,
    "SET ASIDE" => it.set_aside_at,
);

#[derive(Args, Debug)]
pub(super) struct Peek {
    #[command(flatten)]
    group: Named,
    /// The id of a message in the list
    id: Option<String>,
    /// Maximum number of messages, up to 100 [default: 20]
    #[arg(long, value_name = "N", conflicts_with = "id")]
    limit: Option<NonZeroUsize>,
}

#[derive(Args, Debug)]
pub(super) struct SetAside {
    #[command(flatten)]
    group: Named,
    /// The id of a message in the list
    id: Option<String>,
    /// Maximum number of messages [default: all]
    #[arg(long, value_name = "N", conflicts_with = "id")]
    limit: Option<NonZeroUsize>,
}

#[derive(Args, Debug)]
pub(super) struct Rewind {
    #[command(flatten)]
    group: Named,
    /// A time of publishing such as 2030-01-31T12:00:00Z, an age such as 15m, or start for the whole history
    #[arg(long, value_name = "TIME")]
    to: String,
    /// Change nothing, and count the messages
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Args, Debug)]
pub(super) struct Purge {
    #[command(flatten)]
    group: Named,
    /// Delete the set-aside messages instead
    #[arg(long)]
    set_aside: bool,
    /// Only those that were published before a time such as 2030-01-31T12:00:00Z, or are older than an age such as 15m
    #[arg(long, value_name = "TIME", conflicts_with = "set_aside")]
    before: Option<String>,
    /// Also delete the group's whole history, so that no rewind brings anything back
    #[arg(long)]
    forget: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) fn counted(messages: u64) -> String {
    format!("{messages} message{}", if messages == 1 { "" } else { "s" })
}

impl Purge {
    fn question(&self, group: &Group) -> String {
        let messages = match &self.before {
            _ if self.set_aside => counted(group.set_aside),
            Some(time) => format!(
                "those of the {} from before {time}",
                counted(group.waiting + group.withheld)
            ),
            None => counted(group.waiting + group.withheld),
        };
        let history = group
            .history
            .as_ref()
            .filter(|_| self.forget)
            .map(|it| format!(", and its history of {}", counted(it.messages)));
        let undo = self.undo(group).map(|it| format!(" ({it})"));
        format!(
            "Delete {messages} of {}{}?",
            group.filter,
            history.or(undo).unwrap_or_default()
        )
    }

    /// What a rewind can bring back after the purge. `group` is from before it.
    fn undo(&self, group: &Group) -> Option<String> {
        let history = group
            .history
            .as_ref()
            .filter(|_| !self.forget && !self.set_aside)?;
        let parts = group.partitions.len().max(1) as u64;
        let fullest = group
            .partitions
            .iter()
            .map(|it| it.bytes)
            .max()
            .unwrap_or(group.bytes);
        let history_age = bifrust_text::time::parse(&history.since)
            .ok()
            .and_then(|it| it.elapsed().ok());
        Some(if fullest > history.max_bytes / parts {
            format!(
                "a rewind brings back only the newest messages, because --keep-bytes allows {} bytes for each partition",
                history.max_bytes / parts
            )
        } else if history_age.is_some_and(|it| it.as_secs() + 1 < group.oldest_age_seconds) {
            format!(
                "a rewind brings back only the messages from {} on, when the history begins",
                history.since
            )
        } else {
            format!(
                "`bifrust group rewind` brings back the messages from {} on",
                history.since
            )
        })
    }
}

impl Groups<'_> {
    fn print_whole(&self, path: &str, id: &str) -> anyhow::Result<()> {
        let whole: Answer<WholePayload> =
            self.client.get(&format!("{path}/{}", segment(id)), &[])?;
        match self.output.is_json() {
            true => self.output.done(&whole, ""),
            false => print_payload(&whole.payload, whole.payload_encoding),
        }
    }

    pub(super) fn peek(&self, Peek { group, id, limit }: &Peek) -> anyhow::Result<()> {
        let (path, limit) = (
            self.path(group, "/messages"),
            limit.map(|it| it.to_string()),
        );
        if let Some(id) = id {
            return self.print_whole(&path, id);
        }
        let list: WaitingMessageList = self.client.get(&path, &[("limit", limit.as_deref())])?;
        self.output.table(&list.items, WAITING, "no message waits")
    }

    pub(super) fn set_aside(&self, SetAside { group, id, limit }: &SetAside) -> anyhow::Result<()> {
        let path = self.path(group, "/set-aside");
        if let Some(id) = id {
            return self.print_whole(&path, id);
        }
        let items: Vec<Answer<SetAsideMessage>> =
            self.client.list(&path, &[], limit.map(NonZeroUsize::get))?;
        self.output
            .table(&items, SET_ASIDE, "no message is set aside")
    }

    pub(super) fn requeue(&self, group: &Named, id: Option<&str>) -> anyhow::Result<()> {
        let moved: Answer<MovedMessages> = self.client.send(
            Method::POST,
            &self.path(group, "/requeue"),
            &[("id", id)],
            &(),
        )?;
        self.output
            .done(&moved, &format!("requeued {}", counted(moved.messages)))
    }

    pub(super) fn rewind(
        &self,
        Rewind {
            group,
            to,
            dry_run,
            confirm,
        }: &Rewind,
    ) -> anyhow::Result<()> {
        let send = |to: &str, dry_run: bool| -> anyhow::Result<Answer<Rewound>> {
            let query = [("to", Some(to)), ("dry_run", dry_run.then_some("true"))];
            self.client
                .send(Method::POST, &self.path(group, "/rewind"), &query, &())
        };
        let mut to = to.clone();
        if *dry_run || confirm.is_needed() {
            let found = send(&to, true)?;
            let what = format!(
                "{} of {} from {} on",
                counted(found.messages),
                group.filter,
                found.to
            );
            if *dry_run {
                return self.output.done(
                    &found,
                    &format!("dry run: a rewind would deliver {what} again"),
                );
            }
            confirm.ask(&printable(&format!("Deliver {what} again?")))?;
            // An age would name a later time once the person has answered.
            if parse_duration(&to).is_ok() {
                to.clone_from(&found.to);
            }
        }
        let rewound = send(&to, false)?;
        self.output.done(
            &rewound,
            &format!(
                "rewound to {}: {} again",
                rewound.to,
                counted(rewound.messages)
            ),
        )
    }

    pub(super) fn purge(&self, purge: &Purge) -> anyhow::Result<()> {
        let group = &purge.group;
        self.ask(&purge.confirm, group, |it| purge.question(it))?;
        // Without the group, the purge has the better error.
        let undo = self.get(group).ok().and_then(|it| purge.undo(&it));
        let (operation, query) = match &purge.before {
            Some(time) => ("/purge-before", ("time", Some(time.as_str()))),
            None => ("/purge", ("set_aside", purge.set_aside.then_some("true"))),
        };
        let moved: Answer<MovedMessages> =
            self.client
                .send(Method::POST, &self.path(group, operation), &[query], &())?;
        self.output
            .done(&moved, &format!("deleted {}", counted(moved.messages)))?;
        if purge.forget {
            let forgotten: MovedMessages =
                self.client.delete(&self.path(group, "/history"), &[])?;
            eprintln!("deleted the history of {}", counted(forgotten.messages));
        }
        // The purge has succeeded even if the group cannot be read.
        if let Some(after) = self.get(group).ok().filter(|_| !purge.set_aside) {
            note_rest(&after, purge);
        }
        undo.into_iter().for_each(|it| eprintln!("{it}"));
        Ok(())
    }
}

/// Says what a purge has left.
fn note_rest(group: &Group, purge: &Purge) {
    if group.lent > 0 && purge.before.is_none() {
        eprintln!(
            "not deleted: {} lent to members. To delete lent messages, stop the consumers, run `bifrust client kick ID \
             --end-session` for each member that `bifrust group show` still lists, and purge again",
            counted(group.lent)
        );
    }
}
