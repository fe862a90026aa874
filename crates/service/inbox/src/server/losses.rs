//! Counts and reports what persistent sessions lose. Effects reach only the leader of a range, so each loss counts on
//! one node.

use std::fmt::Arguments;
use std::sync::Arc;

use bifrust_model::{
    ClientInfo, Event, EventKind, Message, Protocol, Qos, SessionKey, Tenant, TenantNumber, Topic,
    TopicFilter,
};

use super::Hub;
use crate::store::{Discarded, EndCause, Overflow};
use crate::{EndedConnection, Loss, Lost};

impl Hub {
    /// Reports the end of a session that has no connection which could report it.
    pub(super) fn ended(
        &self,
        session: &SessionKey,
        cause: EndCause,
        queued: u32,
        last_end: Option<&EndedConnection>,
    ) {
        let kind = EventKind::MqttSessionStop;
        if matches!(cause, EndCause::Disk) {
            self.evictions
                .lock()
                .note_ended(session, self.clock.now_ms());
        }
        let cause = match cause {
            EndCause::Expired => "its client did not come back within the session expiry",
            EndCause::CleanStart => "its client connected with Clean Start",
            EndCause::ConnectionLost => "its connection was lost and its session expiry is 0",
            EndCause::Operator => "an operator ended it",
            EndCause::Disk => "it had lost messages already, and the disk is nearly full",
        };
        self.lost(
            session,
            Lost::Session(last_end),
            Some(kind),
            None,
            format_args!("the session ended with {queued} messages in its queue: {cause}"),
        );
        self.reporting.events.emit(kind, || {
            self.event(kind, session).detail(format!(
                "session {:?} has ended with {queued} messages in its queue: {cause}",
                session.client
            ))
        });
    }

    /// Tells the node's diagnosis that an ended session was in a group, because no row will say so afterwards.
    pub(super) fn membership_ended(&self, session: &SessionKey, group: &TopicFilter) {
        let why = format_args!("the session has ended");
        self.lost(session, Lost::Membership(group), None, None, why);
    }

    /// Counts and reports messages deleted with their session.
    pub(super) fn discarded(&self, session: &SessionKey, messages: Vec<Discarded>) {
        let (is_settled, now_ms) = (self.clock.is_settled(), self.clock.now_ms());
        for message in messages {
            if is_settled && message.expires_ms.is_some_and(|at| at <= now_ms) {
                self.expired(session, 1);
                continue;
            }
            self.reporting.metrics.session_ended.add(1);
            let kind = dropped_kind(message.qos);
            let why = format_args!("the session ended before its client acknowledged the message");
            let lost = dropped("session_ended", 1);
            self.lost(session, lost, Some(kind), Some(&message.topic), why);
            self.reporting.events.emit(kind, || {
                let mut event = self.event(kind, session);
                event.topic = Topic::new(message.topic.into()).ok();
                event.detail(format!(
                    "session {:?} ended before its client acknowledged the message",
                    session.client
                ))
            });
        }
    }

    /// Counts and reports a message that an operator has removed from a session's queue.
    pub(crate) fn removed_by_operator(&self, session: &SessionKey, qos: Qos, topic: Topic) {
        self.reporting.metrics.by_operator.add(1);
        let kind = dropped_kind(qos);
        let why = format_args!("an operator removed the message from the session's queue");
        self.lost(
            session,
            dropped("removed", 1),
            Some(kind),
            Some(topic.as_str()),
            why,
        );
        self.reporting.events.emit(kind, || {
            self.event(kind, session).topic(&topic).detail(format!(
                "an operator removed the message from the queue of session {:?}",
                session.client
            ))
        });
    }

    /// Counts messages that expired in a queue. They have no events of their own.
    pub(crate) fn expired(&self, session: &SessionKey, messages: u64) {
        self.reporting.metrics.expired.add(messages);
        let why = format_args!("the message expired in the session's queue");
        self.lost(session, dropped("expired", messages), None, None, why);
    }

    /// Counts copies of QoS 0 messages that offline sessions did not get. They have no events of their own. The history gets
    /// one entry for the whole tenant, because an entry for each sleeping device would push out the refusals and disconnects.
    pub(crate) fn unqueued(&self, tenant: TenantNumber, copies: u64) {
        self.reporting.metrics.unqueued.add(copies);
        if let Some(tenant) = self.tenants.tenant(tenant) {
            self.observe(Loss {
                tenant: &tenant.name,
                client: None,
                group: None,
                kind: None,
                topic: None,
                why: format_args!("the message had QoS 0, and the session was offline"),
                lost: dropped("offline_qos0", copies),
            });
        }
    }

    /// Counts a message of a group that expired before another member could get it.
    pub(super) fn expired_in_group(&self, tenant: &Tenant, message: &Message) {
        self.reporting.metrics.expired.add(1);
        self.observe(Loss {
            tenant: &tenant.name,
            client: None,
            group: None,
            kind: None,
            topic: Some(message.topic.as_str()),
            why: format_args!("the message expired before a member of its group got it"),
            lost: dropped("expired", 1),
        });
    }

    /// Counts and reports a message of a group that no other member gets.
    pub(super) fn unfinished(
        &self,
        tenant: &Tenant,
        message: &Message,
        group: &TopicFilter,
        detail: &str,
    ) {
        self.reporting.metrics.unfinished.add(1);
        let kind = dropped_kind(message.qos);
        self.observe(Loss {
            tenant: &tenant.name,
            client: None,
            group: Some(group),
            kind: Some(kind),
            topic: Some(message.topic.as_str()),
            why: format_args!("{group}: {detail}"),
            lost: dropped("member_ended", 1),
        });
        self.reporting.events.emit(kind, || {
            Event::new(kind, self.clock.event_stamp())
                .tenant(&tenant.name)
                .topic(&message.topic)
                .detail(format!("{group}: {detail}"))
        });
    }

    /// Tells the node's diagnosis of a loss.
    pub(crate) fn observe(&self, loss: Loss<'_>) {
        if let Some(observe) = self.losses.get() {
            observe(loss);
        }
    }

    fn lost(
        &self,
        session: &SessionKey,
        lost: Lost<'_>,
        kind: Option<EventKind>,
        topic: Option<&str>,
        why: Arguments<'_>,
    ) {
        if let Some(tenant) = self.tenants.tenant(session.tenant) {
            self.observe(Loss {
                tenant: &tenant.name,
                client: Some(&session.client),
                group: None,
                kind,
                topic,
                why,
                lost,
            });
        }
    }

    /// Creates an event with the tenant and client id of the session.
    fn event(&self, kind: EventKind, session: &SessionKey) -> Event {
        let event = Event::new(kind, self.clock.event_stamp());
        let Some(tenant) = self.tenants.tenant(session.tenant) else {
            return event;
        };
        // Effects do not carry the user, the address or the protocol version.
        event.client(&Arc::new(ClientInfo::new(
            tenant.name.clone(),
            None,
            session.client.clone(),
            None,
            Protocol::V5,
        )))
    }

    pub(super) fn overflowed(
        &self,
        session: &SessionKey,
        qos: Qos,
        lost: Overflow,
        topic: Option<Topic>,
    ) {
        self.reporting.metrics.overflowed(qos, lost);
        self.note_full_session(session.tenant, &session.client);
        let (what, reason) = match lost {
            Overflow::Newest => ("refused the newest", "persistent_full"),
            Overflow::Oldest => ("removed its oldest", "persistent_oldest"),
            Overflow::Held => ("removed a dormant subscription's", "withheld"),
        };
        let level = qos.level();
        self.lost(
            session,
            dropped(reason, 1),
            Some(EventKind::Overflowed),
            topic.as_ref().map(Topic::as_str),
            format_args!("the session's queue is full and {what} QoS {level} message"),
        );
        self.reporting.events.emit(EventKind::Overflowed, || {
            let mut event = self.event(EventKind::Overflowed, session);
            event.topic = topic;
            event.detail(format!(
                "the queue of session {:?} is full and {what} QoS {level} message",
                session.client
            ))
        });
    }
}

fn dropped(reason: &'static str, count: u64) -> Lost<'static> {
    Lost::Messages { reason, count }
}

/// The kind of event for a message that did not reach a receiver.
pub(super) fn dropped_kind(qos: Qos) -> EventKind {
    match qos {
        Qos::AtMostOnce => EventKind::Qos0Dropped,
        Qos::AtLeastOnce => EventKind::Qos1Dropped,
        Qos::ExactlyOnce => EventKind::Qos2Dropped,
    }
}
