//! Prints groups.

use std::io::{self, Write as _};

use bifrust_api::types::{Group, GroupFields, GroupHistory, GroupMember, GroupPartition};

use super::Groups;
use super::joining::in_words;
use crate::escape::printable;
use crate::manage::output::Column;
use crate::manage::{Answer, Output, columns};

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
    "FULL (%)" => it.fill_percent,
    "PAUSED" => it.paused,
);

const LINES: &[Column<Group>] = columns!(|it: Group|
    "group" => it.filter,
    "declared" => it.declared,
    "paused" => it.paused.then_some(true),
    "waiting messages" => it.waiting,
    "lent messages" => it.lent,
    "withheld messages" => it.withheld,
    "set-aside messages" => it.set_aside,
    "bytes" => it.bytes,
    "oldest message in s" => it.oldest_age_seconds,
    "limit of messages" => it.declaration.max_messages.filter(|limit| *limit < NO_LIMIT),
    "limit of bytes" => it.declaration.max_bytes.filter(|limit| *limit < NO_LIMIT),
    "fullest partition in %" => it.partitions.iter().map(|it| it.fill_percent).max(),
    "refuses publishers when full" => it.declaration.refuse_publishers,
    "drops the oldest when full" => it.declaration.drop_oldest,
    "order" => it.declaration.order,
    "partitions" => it.declaration.partitions,
    "in flight per member" => it.declaration.max_inflight.filter(|limit| *limit > 0),
    "failed deliveries per message" => it.declaration.max_deliveries.filter(|limit| *limit > 0),
    "time to acknowledge in s" => it.declaration.ack_timeout_seconds.filter(|limit| *limit > 0),
    "keeps messages for s" => it.declaration.keep_seconds,
    "history" => it.history.as_ref().map(|it| match it.max_bytes {
        NO_LIMIT.. => format!("{} messages, {} bytes", it.messages, it.bytes),
        max => format!("{} messages, {} of {max} bytes", it.messages, it.bytes),
    }),
    "history reaches back to" => it.history.as_ref().map(reach),
    "may join" => it.join_rule.as_ref().map(in_words),
    "connected members" => it.connected_members,
);

const NO_LIMIT: u64 = GroupFields::NO_LIMIT;

const PARTITIONS: &[Column<GroupPartition>] = columns!(|it: GroupPartition|
    "PARTITION" => it.number,
    "MESSAGES" => it.messages,
    "BYTES" => it.bytes,
    "FULL (%)" => it.fill_percent,
);

const MEMBERS: &[Column<GroupMember>] = columns!(|it: GroupMember|
    "MEMBER" => it.client_id,
    "CONNECTED" => it.node.is_some(),
    "LENT" => it.lent,
    "HELD (S)" => it.held_seconds,
    "QOS" => it.qos,
    "DEMOTED" => it.demoted,
);

fn reach(history: &GroupHistory) -> String {
    let cut = match history.cut_by.as_deref() {
        Some("keep_bytes") => ", cut short by --keep-bytes",
        Some("quota") => ", cut short by the tenant's quota TotalPersistentSessionSpaceBytes",
        Some("disk") => ", cut short by a nearly full disk",
        Some("operator") => ", cut short by `group purge --forget`",
        _ => "",
    };
    format!("{}{cut}", history.since)
}

impl Groups<'_> {
    pub(super) fn list(&self) -> anyhow::Result<()> {
        let tenant = &self.tenant;
        let items: Vec<Answer<Group>> =
            self.client
                .list(&format!("tenants/{tenant}/groups"), &[], None)?;
        self.output.table(
            &items,
            COLUMNS,
            &format!("the tenant {tenant} has no group with a queue"),
        )
    }
}

pub(super) fn show(output: &Output, group: &Answer<Group>) -> anyhow::Result<()> {
    for warning in &group.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    if output.is_json() {
        return output.done(group, "");
    }
    output.lines(&**group, LINES)?;
    if group.partitions.len() > 1 && group.bytes > 0 {
        writeln!(io::stdout())?;
        output.table(&group.partitions, PARTITIONS, "")?;
    }
    if group.members.is_empty() {
        return Ok(());
    }
    writeln!(io::stdout())?;
    output.table(&group.members, MEMBERS, "")
}
