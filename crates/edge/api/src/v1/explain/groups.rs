//! Checks the queues of the groups that get a message, and what the groups of a client have lost.

use bifrust_inbox::{GroupState, ListedSubscription};
use bifrust_management::broker::Broker;
use bifrust_management::groups::{Concern, IF_FULL, call, concerns, figures, list};
use bifrust_model::{Qos, TenantName, TenantNumber};

use super::advice;
use super::findings::Findings;
use super::history::{FormerGroups, Whose};
use crate::types::Level;

/// Maximum number of groups whose queues are read.
const GROUPS_MAX: usize = 5;

const IF_ENDED: &str = "A queue that is not declared ends with the last session of its members, and a sent QoS 2 message \
    ends with its member's session. Use a longer session expiry, or run `bifrust group declare`.";

/// The groups of the client's ended sessions.
pub(super) async fn former(broker: &Broker, tenant: &TenantName, client: &str) -> Vec<String> {
    let request = FormerGroups {
        tenant: tenant.to_string(),
        client: client.to_owned(),
    };
    let answers = broker.nodes.ask_all(&request).await;
    answers.answered.into_iter().flat_map(|it| it.1).collect()
}

/// Reports what the client's former `groups` and those among its subscriptions have lost.
pub(super) async fn add_losses(
    broker: &Broker,
    tenant: &TenantName,
    mut groups: Vec<String>,
    subscriptions: &[ListedSubscription],
    all: &mut Findings,
) {
    let shared = subscriptions.iter().filter(|it| it.filter.is_shared());
    groups.extend(shared.map(|it| it.filter.to_string()));
    if groups.is_empty() {
        return;
    }
    for trouble in all.history(broker, tenant, Whose::Groups(groups)).await {
        let advice = match trouble.last.drop_reason.as_deref() {
            Some("persistent_full" | "persistent_oldest") => IF_FULL,
            Some("member_ended") => IF_ENDED,
            Some("group_purged") => "The audit log names the operator.",
            _ => advice::of(&trouble.last).unwrap_or_default(),
        };
        let text = advice::sentence("A group of the client", &trouble);
        all.add(Level::Warning, "group_dropped", text, advice);
    }
}

pub(super) async fn check(
    broker: &Broker,
    tenant: TenantNumber,
    topic: &str,
    qos: Option<Qos>,
    all: &mut Findings,
) {
    if qos == Some(Qos::AtMostOnce) {
        return;
    }
    let read = async {
        let mut states = Vec::new();
        let filters = list(broker, Some(tenant))
            .await?
            .into_iter()
            .map(|it| it.filter);
        for filter in filters.filter(|it| it.matches(topic)).take(GROUPS_MAX) {
            let inbox = &broker.services.inbox;
            states.push(call(&filter, |done| inbox.group(tenant, filter.clone(), done)).await?);
        }
        Ok::<_, bifrust_management::error::Error>(states)
    };
    match read.await {
        Ok(states) => {
            for state in states {
                let waits = figures::waits(&broker.nodes, tenant, &state.filter).await;
                add(&state, concerns(broker, tenant, &state, &waits).await, all);
            }
        }
        Err(_) => {
            let text = "The queues of the groups cannot be read now.".to_owned();
            all.add(
                Level::Warning,
                "group_unknown",
                text,
                "Run `bifrust status`.",
            );
        }
    }
}

fn add(state: &GroupState, concerns: Vec<Concern>, all: &mut Findings) {
    let GroupState {
        filter,
        declaration,
        size,
        members,
        ..
    } = state;
    if !concerns.iter().any(|it| it.is_problem) {
        let connected = members.iter().filter(|it| it.node.is_some()).count();
        let (messages_max, bytes_max) = declaration.chosen_limits();
        let of = |max: Option<u64>| max.map(|max| format!(" of {max}")).unwrap_or_default();
        let fill = format!(
            "{}{} messages, {}{} bytes",
            size.messages(),
            of(messages_max),
            size.bytes,
            of(bytes_max)
        );
        let text = format!(
            "The queue of the group {:?} keeps messages of QoS 1 and 2 until one of its members takes them. It has {fill}. \
             Connected members: {connected}.",
            filter.as_str()
        );
        all.ok("group_keeps", text);
    }
    for Concern {
        code,
        is_problem,
        text,
        advice,
    } in concerns
    {
        all.add(
            if is_problem {
                Level::Problem
            } else {
                Level::Warning
            },
            code,
            text,
            advice,
        );
    }
}
