//! Turns the state of a group's queue into answers.

use bifrust_inbox::{BACKLOG_STEP_MS, BACKLOG_STEPS, GroupState, HistoryCut};
use bifrust_management::broker::Broker;
use bifrust_management::clients::wall_ms;
use bifrust_management::error::Error;
use bifrust_management::groups::{call, concerns, fields_of, figures};
use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_objects::stored_fields;
use bifrust_registry::{Kind, Target};

use crate::types::{Group, GroupBacklog, GroupHistory, GroupMember, GroupPartition, JoinRule};
use crate::v1::entry::time;

pub(super) async fn state(
    broker: &Broker,
    tenant: TenantNumber,
    filter: &TopicFilter,
) -> Result<GroupState, Error> {
    call(filter, |done| {
        broker.services.inbox.group(tenant, filter.clone(), done)
    })
    .await
}

/// A group as a list has it.
pub(super) fn summary(broker: &Broker, tenant: TenantNumber, state: &GroupState) -> Group {
    let (
        GroupState {
            filter,
            declaration,
            size,
            ..
        },
        clock,
    ) = (state, &broker.services.clock);
    let history = state.history.map(|it| GroupHistory {
        messages: it.messages,
        bytes: it.bytes,
        max_bytes: declaration.history_bytes(),
        since: time(wall_ms(clock, it.since_ms)),
        cut_by: it.cut_by.map(|cut| cut_name(cut).to_owned()),
    });
    Group {
        filter: filter.to_string(),
        declared: !declaration.is_automatic,
        declaration: fields_of(declaration),
        waiting: size.waiting,
        lent: size.lent,
        withheld: size.withheld,
        set_aside: size.set_aside,
        bytes: size.bytes,
        oldest_age_seconds: size
            .oldest_ms
            .map_or(0, |ms| clock.now_ms().saturating_sub(ms) / 1000),
        connected_members: state.members.iter().filter(|it| it.node.is_some()).count() as u64,
        paused: declaration.options.is_paused,
        fill_percent: state
            .partitions
            .iter()
            .map(|it| it.fill_percent())
            .max()
            .unwrap_or(0),
        history,
        join_rule: join_rule(broker, tenant, filter),
        members: Vec::new(),
        partitions: Vec::new(),
        warnings: Vec::new(),
    }
}

fn cut_name(cut: HistoryCut) -> &'static str {
    match cut {
        HistoryCut::Age => "age",
        HistoryCut::Size => "keep_bytes",
        HistoryCut::Quota => "quota",
        HistoryCut::Disk => "disk",
        HistoryCut::Operator => "operator",
    }
}

fn join_rule(broker: &Broker, tenant: TenantNumber, filter: &TopicFilter) -> Option<JoinRule> {
    let registry = &broker.services.registry;
    let item = registry.get(&Target::new(
        Some(&registry.by_number(tenant)?.name),
        Kind::JoinRule,
        filter.as_str(),
    ))?;
    serde_json::from_value(stored_fields(item.object()?).into()).ok()
}

/// A group with its members, partitions and warnings.
pub(super) async fn details(
    broker: &Broker,
    tenant: TenantNumber,
    filter: &TopicFilter,
) -> Result<Group, Error> {
    let waits = figures::waits(&broker.nodes, tenant, filter).await;
    let state = state(broker, tenant, filter).await?;
    let members = state.members.iter().map(|member| GroupMember {
        client_id: member.client.to_string(),
        node: member.node.map(|node| node.id.to_string()),
        lent: member.lent,
        qos: member.qos.map(|qos| qos.level()),
        held_seconds: waits.get(member.client.as_str()).map_or(0, |it| it.seconds),
        demoted: member.is_demoted,
    });
    let partitions = state.partitions.iter().map(|it| GroupPartition {
        number: it.number,
        messages: it.size.messages(),
        bytes: it.size.bytes,
        max_messages: it.limits.0,
        max_bytes: it.limits.1,
        fill_percent: it.fill_percent(),
    });
    let concerns = concerns(broker, tenant, &state, &waits).await;
    Ok(Group {
        members: members.collect(),
        partitions: partitions.collect(),
        warnings: concerns
            .iter()
            .map(|it| format!("{} {}", it.text, it.advice))
            .collect(),
        ..summary(broker, tenant, &state)
    })
}

pub(super) async fn backlog(
    broker: &Broker,
    tenant: TenantNumber,
    filter: &TopicFilter,
) -> Result<GroupBacklog, Error> {
    let size = state(broker, tenant, filter).await?.size;
    let (mut messages, clock) = (
        figures::backlog(&broker.nodes, tenant, filter).await,
        &broker.services.clock,
    );
    messages.resize(BACKLOG_STEPS as usize - 1, None);
    // The leaders measure only every few seconds.
    messages.push(Some(size.waiting + size.lent));
    let first = (clock.now_ms() / BACKLOG_STEP_MS).saturating_sub(BACKLOG_STEPS - 1);
    Ok(GroupBacklog {
        from: time(wall_ms(clock, first * BACKLOG_STEP_MS)),
        step_seconds: BACKLOG_STEP_MS / 1000,
        messages,
    })
}
