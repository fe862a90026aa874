//! What single nodes know about groups: the figures of the partitions that they lead, and for how long their members have
//! kept a group waiting.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_mqtt::Services;
use serde::{Deserialize, Serialize};

use crate::nodes::{NodeRequest, Nodes};

/// The figures of some partitions of a group, as they were at most some seconds ago.
#[derive(Clone, Default, Serialize, Deserialize)]
#[expect(
    missing_docs,
    reason = "the metrics `bifrust_group_*` describe the figures"
)]
pub struct GroupFigures {
    pub tenant: String,
    pub filter: String,
    /// One bit for each partition that the figures include.
    pub included: u64,
    pub partitions: u8,
    pub waiting: u64,
    pub lent: u64,
    pub withheld: u64,
    pub set_aside: u64,
    pub bytes: u64,
    pub history_bytes: u64,
    pub age_seconds: u64,
    pub members: u64,
    pub stalled_members: u64,
    pub fill_percent: u64,
    pub expiry_percent: u64,
}

impl GroupFigures {
    /// Whether the figures include all partitions of the group.
    pub fn is_complete(&self) -> bool {
        self.partitions > 0 && self.included.count_ones() >= self.partitions.into()
    }

    fn add(&mut self, other: &Self) {
        self.stalled_members += other.stalled_members;
        // For a moment, two nodes can believe that they lead one partition.
        if self.included & other.included != 0 {
            return;
        }
        self.included |= other.included;
        self.partitions = self.partitions.max(other.partitions);
        self.waiting += other.waiting;
        self.lent += other.lent;
        self.withheld += other.withheld;
        self.set_aside += other.set_aside;
        self.bytes += other.bytes;
        self.history_bytes += other.history_bytes;
        self.age_seconds = self.age_seconds.max(other.age_seconds);
        self.members = self.members.max(other.members);
        self.fill_percent = self.fill_percent.max(other.fill_percent);
        self.expiry_percent = self.expiry_percent.max(other.expiry_percent);
    }
}

/// Adds up the figures of each group. The result has the groups with a stalled member first, and then the largest.
fn merged(parts: impl Iterator<Item = GroupFigures>, most: usize) -> Vec<GroupFigures> {
    let mut groups = BTreeMap::<_, GroupFigures>::new();
    for part in parts {
        groups
            .entry((part.tenant.clone(), part.filter.clone()))
            .and_modify(|sum| sum.add(&part))
            .or_insert(part);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|it| {
        Reverse((
            it.stalled_members > 0,
            it.waiting + it.lent + it.withheld + it.set_aside,
        ))
    });
    groups.truncate(most);
    groups
}

/// This node's part of at most `most` groups, of one tenant or of all.
pub fn of_node(
    services: &Services,
    tenant: Option<TenantNumber>,
    most: usize,
) -> Vec<GroupFigures> {
    let named = |tenant, filter: &TopicFilter| {
        let tenant = services.registry.by_number(tenant)?.name.to_string();
        Some(GroupFigures {
            tenant,
            filter: filter.to_string(),
            ..GroupFigures::default()
        })
    };
    let now_ms = services.clock.now_ms();
    let partitions = services
        .inbox
        .measured_partitions(tenant)
        .into_iter()
        .filter_map(|it| {
            Some(GroupFigures {
                included: 1_u64.checked_shl(it.key.number.into())?,
                partitions: it.partitions,
                waiting: it.size.waiting,
                lent: it.size.lent,
                withheld: it.size.withheld,
                set_aside: it.size.set_aside,
                bytes: it.size.bytes,
                history_bytes: it.history_bytes,
                age_seconds: it
                    .size
                    .oldest_ms
                    .map_or(0, |ms| now_ms.saturating_sub(ms) / 1000),
                members: it.members,
                fill_percent: it.fill_percent,
                expiry_percent: it.expiry_percent,
                ..named(it.key.tenant, &it.key.filter)?
            })
        });
    let stalls = services
        .diagnosis
        .member_waits(|of, _, is_stalled| is_stalled && tenant.is_none_or(|it| it == of));
    let stalls = stalls.into_iter().filter_map(|it| {
        Some(GroupFigures {
            stalled_members: 1,
            ..named(it.tenant, &it.filter)?
        })
    });
    merged(partitions.chain(stalls), most)
}

/// Like [`of_node`], for all nodes that answer.
pub async fn of_cluster(
    nodes: &Nodes,
    tenant: Option<TenantNumber>,
    most: usize,
) -> Vec<GroupFigures> {
    let answers = nodes
        .ask_all(&ReadFigures {
            tenant: tenant.map(|it| it.0),
            most,
        })
        .await;
    merged(
        answers
            .answered
            .into_iter()
            .flat_map(|(_, figures)| figures),
        most,
    )
}

#[derive(Serialize, Deserialize)]
struct ReadFigures {
    tenant: Option<u64>,
    most: usize,
}

impl NodeRequest for ReadFigures {
    const NAME: &'static str = "groups.figures";
    /// Short, because the dashboard is needed most while a node hangs.
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Vec<GroupFigures>;
}

/// For how long a member has kept its group waiting.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Wait {
    /// See [`bifrust_mqtt::MemberWait`].
    pub seconds: u64,
    /// Whether that is long enough for a warning.
    pub is_stalled: bool,
}

/// The waits of a group's members by client id.
pub async fn waits(
    nodes: &Nodes,
    tenant: TenantNumber,
    filter: &TopicFilter,
) -> BTreeMap<String, Wait> {
    let answers = nodes
        .ask_all(&ReadWaits(tenant.0, filter.to_string()))
        .await;
    answers
        .answered
        .into_iter()
        .flat_map(|(_, waits)| waits)
        .collect()
}

#[derive(Serialize, Deserialize)]
struct ReadWaits(u64, String);

impl NodeRequest for ReadWaits {
    const NAME: &'static str = "groups.waits";
    /// Short, because the state of the queue is of use without the waits.
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Vec<(String, Wait)>;
}

/// The [backlog](bifrust_inbox::Inbox::backlog_steps) of a group. It is empty unless the leaders of all partitions answer.
pub async fn backlog(
    nodes: &Nodes,
    tenant: TenantNumber,
    filter: &TopicFilter,
) -> Vec<Option<u64>> {
    let answers = nodes
        .ask_all(&ReadBacklog(tenant.0, filter.to_string()))
        .await;
    let (figures, steps): (Vec<_>, Vec<_>) = answers
        .answered
        .into_iter()
        .filter_map(|(_, part)| part)
        .unzip();
    let add = |sums: Vec<Option<u64>>, steps: Vec<Option<u64>>| {
        sums.into_iter()
            .zip(steps)
            .map(|(sum, step)| Some(sum? + step?))
            .collect()
    };
    let is_complete = merged(figures.into_iter(), 1)
        .iter()
        .any(GroupFigures::is_complete);
    steps
        .into_iter()
        .filter(|_| is_complete)
        .reduce(add)
        .unwrap_or_default()
}

#[derive(Serialize, Deserialize)]
struct ReadBacklog(u64, String);

impl NodeRequest for ReadBacklog {
    const NAME: &'static str = "groups.backlog";
    const TIMEOUT: Duration = Duration::from_secs(2);
    /// `None` if the node leads no partition of the group.
    type Answer = Option<(GroupFigures, Vec<Option<u64>>)>;
}

/// Lets this node answer the requests of this module.
pub fn serve(nodes: &Nodes, services: &Services) {
    let own = services.clone();
    nodes.serve(move |ReadFigures { tenant, most }| {
        ready(of_node(&own, tenant.map(TenantNumber), most))
    });
    let diagnosis = services.diagnosis.clone();
    nodes.serve(move |ReadWaits(tenant, filter)| {
        let waits =
            diagnosis.member_waits(|of, group, _| of.0 == tenant && group.as_str() == filter);
        ready(
            waits
                .into_iter()
                .map(|it| {
                    (
                        it.client.to_string(),
                        Wait {
                            seconds: it.seconds,
                            is_stalled: it.is_stalled,
                        },
                    )
                })
                .collect(),
        )
    });
    let own = services.clone();
    nodes.serve(move |ReadBacklog(tenant, filter)| {
        let tenant = TenantNumber(tenant);
        let figures = of_node(&own, Some(tenant), usize::MAX)
            .into_iter()
            .find(|it| it.filter == filter && it.included != 0);
        let steps = TopicFilter::new(filter.into())
            .ok()
            .map(|it| own.inbox.backlog_steps(tenant, it));
        ready(figures.zip(steps))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_complete_with_each_partition_once() {
        let part = |included, waiting| GroupFigures {
            included,
            partitions: 3,
            waiting,
            ..GroupFigures::default()
        };
        let sum = |parts: &[GroupFigures]| {
            let sum = merged(parts.iter().cloned(), 1).remove(0);
            (sum.is_complete(), sum.waiting)
        };
        assert_eq!(sum(&[part(0b011, 5)]), (false, 5));
        assert_eq!(
            sum(&[part(0b011, 5), part(0b001, 2), part(0b100, 7)]),
            (true, 12)
        );
    }
}
