//! Records the messages that the services and the links between nodes drop.

use std::fmt::Arguments;

use bifrust_dist::Publication;
use bifrust_inbox::{Loss, LossObserver, Lost};
use bifrust_model::{ClientId, EventKind, NodeId, TenantName, TenantNumber, TopicFilter};

use super::{Diagnosis, Entry, Step, Subject};
use crate::metrics::{Drop, Dropped};

impl Diagnosis {
    /// Records what persistent sessions lose.
    pub fn loss_observer(&self) -> LossObserver {
        let diagnosis = self.clone();
        Box::new(move |loss: Loss<'_>| {
            let subject = Subject {
                tenant: loss.tenant,
                client: loss.client.map(ClientId::as_str),
                topic: loss.topic,
            };
            let dropped = match loss.lost {
                Lost::Messages { reason, count } => Some(Dropped { reason, count }),
                Lost::Session(last_end) => {
                    if let Some((client, ended)) = subject.client.zip(last_end) {
                        diagnosis.remember_end(loss.tenant, client, *ended);
                    }
                    None
                }
                Lost::Membership(group) => {
                    if let Some(client) = subject.client {
                        diagnosis.remember_group(loss.tenant, client, group.as_str());
                    }
                    return;
                }
            };
            let group = loss.group.map(TopicFilter::as_str);
            diagnosis.record_loss_in(group, subject, loss.kind, dropped, loss.why);
        })
    }

    /// Records that groups beyond `MaxGroupFanout` did not get a message which no connection has published.
    pub fn record_groups_left_out(&self, publication: &Publication, groups: u64) {
        self.record_loss(
            of_topic(&publication.tenant.name, publication.message.topic.as_str()),
            Some(EventKind::GroupFanoutThrottled),
            Some(Drop::Fanout.of(groups)),
            format_args!(
                "{groups} shared subscriptions beyond MaxGroupFanout did not get the message"
            ),
        );
    }

    /// Records messages that did not reach the subscribers on another node. `reason` is the label of
    /// `bifrust_messages_dropped`. The messages were already encoded, so their topics are not known.
    pub fn record_undelivered_to_node(
        &self,
        tenant: TenantNumber,
        node: NodeId,
        reason: &'static str,
        count: u64,
    ) {
        let Some(tenant) = self.0.registry.by_number(tenant) else {
            return;
        };
        let subject = Subject {
            tenant: &tenant.name,
            client: None,
            topic: None,
        };
        let why = format_args!("the messages did not reach the subscribers on node {node}");
        self.record_loss(subject, None, Some(Dropped { reason, count }), why);
    }

    /// Records copies of a message that expired before the shard had looked at their receivers.
    pub(crate) fn record_expired(&self, publication: &Publication, copies: u64) {
        self.record_loss(
            of_topic(&publication.tenant.name, publication.message.topic.as_str()),
            None,
            Some(Drop::Expired.of(copies)),
            format_args!("the message expired before it was passed to its receivers"),
        );
    }

    /// Records a loss of which only the client id, the topic and a sentence are known.
    pub(crate) fn record_loss(
        &self,
        subject: Subject<'_>,
        kind: Option<EventKind>,
        dropped: Option<Dropped>,
        why: Arguments<'_>,
    ) {
        self.record_loss_in(None, subject, kind, dropped, why);
    }

    fn record_loss_in(
        &self,
        group: Option<&str>,
        subject: Subject<'_>,
        kind: Option<EventKind>,
        dropped: Option<Dropped>,
        why: Arguments<'_>,
    ) {
        self.record_frequent_in(group, subject, kind, dropped, || Entry {
            group: group.map(Into::into),
            client: subject.client.map(Into::into),
            topic: subject.topic.map(Into::into),
            event: kind,
            detail: why.to_string(),
            ..Entry::new(kind.map_or(Step::Dropped, Step::of))
        });
    }
}

fn of_topic<'a>(tenant: &'a TenantName, topic: &'a str) -> Subject<'a> {
    Subject {
        tenant,
        client: None,
        topic: Some(topic),
    }
}
