//! What is wrong with a group. `group show`, the console and `explain` say the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_dist::MemberPage;
use bifrust_inbox::{GroupPartition, GroupState};
use bifrust_model::{FilterScope, Qos, TenantNumber, TopicFilter};

use super::figures::Wait;
use crate::broker::Broker;
use crate::outage::{self, answer};

/// The advice for a full queue.
pub const IF_FULL: &str = "Start consumers, or raise the limit with `bifrust group declare`.";

/// A partition gets a warning from this share of its limits on. The alerts have the same threshold.
const FILLING_PERCENT: u64 = 75;

/// Maximum number of members or groups that one concern names.
const NAMED_MAX: usize = 5;

/// Number of members of a tenant among which groups of the same name are searched, and the time for that.
const SEARCHED_MEMBERS: usize = 4_096;
const SEARCH_WITHIN: Duration = Duration::from_secs(2);

/// One thing that needs the attention of an operator.
pub struct Concern {
    /// The code of the finding in `explain`.
    pub code: &'static str,
    /// Whether messages are dropped or refused because of it.
    pub is_problem: bool,
    /// A sentence.
    pub text: String,
    /// What to do.
    pub advice: &'static str,
}

impl Concern {
    fn warning(code: &'static str, text: String, advice: &'static str) -> Self {
        Self {
            code,
            is_problem: false,
            text,
            advice,
        }
    }
}

/// All concerns about a group, the worst first. `waits` are those of its members.
pub async fn concerns(
    broker: &Broker,
    tenant: TenantNumber,
    state: &GroupState,
    waits: &BTreeMap<String, Wait>,
) -> Vec<Concern> {
    let group = format!("group {:?}", state.filter.as_str());
    let mut all = Vec::from_iter(fullness(&group, state));
    let stalled = waits.iter().filter(|(_, it)| it.is_stalled);
    all.extend(listed(stalled.map(|(client, it)| format!("{client:?} for {} s", it.seconds))).map(|members| {
        let text = format!("Members hold up the {group}, because they do not acknowledge their oldest message: {members}.");
        let advice = "Restart these clients. With `bifrust group declare --ack-timeout`, the broker disconnects such a member.";
        Concern::warning("group_stalled", text, advice)
    }));
    if state.declaration.options.is_paused {
        let text = format!("The {group} is paused, so its messages wait.");
        all.push(Concern::warning(
            "group_paused",
            text,
            "Run `bifrust group resume`.",
        ));
    }
    let careless = state
        .members
        .iter()
        .filter(|it| it.qos == Some(Qos::AtMostOnce));
    all.extend(listed(careless.map(|it| format!("{:?}", it.client.as_str()))).map(|members| {
        let text = format!("Members of the {group} subscribe with QoS 0, so a message that they fail on is lost: {members}.");
        Concern::warning("group_qos0_member", text, "Subscribe with QoS 1. `bifrust group allow --min-qos 1` demands that.")
    }));
    all.extend(listed(namesakes(broker, tenant, state).await.iter().map(|it| format!("{it:?}"))).map(|others| {
        let text = format!("The {group} has no member, but clients subscribe to other groups with its name: {others}.");
        Concern::warning("group_namesake", text, "Members belong to one group only if their whole filter is equal. Correct their filter, or declare theirs.")
    }));
    let size = state.size;
    if size.withheld + size.set_aside > 0 {
        let text = format!(
            "The queue of the {group} has messages that no member gets now: {} withheld, {} set aside.",
            size.withheld, size.set_aside
        );
        all.push(Concern::warning(
            "group_holds_back",
            text,
            match (size.withheld, size.set_aside) {
                (0, _) => "Read them with `bifrust group set-aside`.",
                (_, 0) => "Check the members' topic rules and their Maximum Packet Size.",
                _ => "Check the members' topic rules, and run `bifrust group set-aside`.",
            },
        ));
    }
    all
}

/// Judges by the fullest partition, because a partition drops messages while the others have room.
fn fullness(group: &str, state: &GroupState) -> Option<Concern> {
    let fullest = state
        .partitions
        .iter()
        .max_by_key(|it| (it.is_full(), it.fill_percent()))?;
    let GroupPartition {
        number,
        size,
        limits,
    } = fullest;
    let declared = state
        .declaration
        .messages
        .div_ceil(state.partitions.len() as u64);
    let is_raised = state.history.is_some()
        && (declared + 1..bifrust_inbox::Declaration::NO_LIMIT).contains(&limits.0);
    let of = |limit: u64| match limit {
        bifrust_inbox::Declaration::NO_LIMIT.. => String::new(),
        _ => format!(" of {limit}"),
    };
    let fill = format!(
        "{}{} messages, {}{} bytes{}",
        size.messages(),
        of(limits.0),
        size.bytes,
        of(limits.1),
        if is_raised {
            ", with the room of rewound messages"
        } else {
            ""
        }
    );
    let (name, mut advice) = match state.partitions.len() {
        1 => (format!("The queue of the {group}"), IF_FULL),
        _ if state.declaration.is_automatic => {
            (format!("Partition {number} of the {group}"), IF_FULL)
        }
        _ => (
            format!("Partition {number} of the {group}"),
            "Each partition has an equal part of the limits, and a busy publisher or topic can fill one alone. Start consumers, \
             or raise the limit with `bifrust group declare`.",
        ),
    };
    if !fullest.is_full() {
        let text = format!("{name} is {} % full: {fill}.", fullest.fill_percent());
        return (fullest.fill_percent() >= FILLING_PERCENT)
            .then(|| Concern::warning("group_filling", text, advice));
    }
    let effect = match &state.declaration {
        it if it.refuses_publishers => "refuses publishers",
        it if it.options.drops_oldest => "drops its oldest messages",
        _ => "drops messages",
    };
    if state.declaration.refuses_publishers && size.set_aside > size.waiting {
        advice = "Set-aside messages fill the queue. Run `bifrust group requeue`, or `bifrust group purge --set-aside`.";
    }
    Some(Concern {
        code: "group_full",
        is_problem: true,
        text: format!("{name} is full, and {effect}: {fill}."),
        advice,
    })
}

/// The groups with members that have the name of a declared group without any, and are not declared themselves.
async fn namesakes(broker: &Broker, tenant: TenantNumber, state: &GroupState) -> BTreeSet<String> {
    if state.declaration.is_automatic || state.members.iter().any(|it| it.node.is_some()) {
        return BTreeSet::new();
    }
    let page = answer(outage::ROUTES, SEARCH_WITHIN, |done| {
        broker
            .services
            .dist
            .group_members(tenant, &[], SEARCHED_MEMBERS, done)
    });
    let page: Option<MemberPage> = page.await.and_then(Result::ok);
    let filters = page
        .into_iter()
        .flat_map(|it| it.members)
        .map(|(filter, _)| filter);
    let namesakes =
        filters.filter(|it| *it != state.filter && name_of(it) == name_of(&state.filter));
    let mut namesakes = BTreeSet::from_iter(namesakes.map(|it| it.to_string()));
    if !namesakes.is_empty() {
        for group in super::list(broker, Some(tenant)).await.unwrap_or_default() {
            if !group.declaration.is_automatic {
                namesakes.remove(group.filter.as_str());
            }
        }
    }
    namesakes
}

fn name_of(filter: &TopicFilter) -> Option<&str> {
    match filter.scope() {
        FilterScope::Share(name) | FilterScope::OrderedShare(name) => Some(name),
        _ => None,
    }
}

/// The first names, and the number of the others; `None` without any.
pub(crate) fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(NAMED_MAX)).join(", ");
    match names.count() {
        _ if first.is_empty() => None,
        0 => Some(first),
        more => Some(format!("{first} and {more} more")),
    }
}
