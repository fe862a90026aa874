//! The protocol state of a connected session, without sockets and clocks.

pub(crate) mod acks;
pub(crate) mod aliases;
pub(crate) mod balance;
pub(crate) mod beat;
pub(crate) mod charge;
pub(crate) mod confirmed;
pub(crate) mod dormancy;
pub(crate) mod exchange;
mod fifo;
pub(crate) mod filters;
pub(crate) mod flight_limit;
pub(crate) mod grant;
pub(crate) mod inbound;
pub(crate) mod known_topics;
pub(crate) mod orphan;
pub(crate) mod persistent;
pub(crate) mod qos_order;
pub(crate) mod queue;
pub(crate) mod rate;
pub(crate) mod recheck;
pub(crate) mod request;
pub(crate) mod scans;
pub(crate) mod seats;
pub(crate) mod share;
pub(crate) mod untold;
pub(crate) mod window;

use std::sync::Arc;

use bifrust_dist::Matched;
use bifrust_inbox::SessionRef;
use bifrust_model::{ClientInfo, Qos, SessionKey, Tenant, Topic};
use bifrust_planted::{charges::Fault, planted};

use crate::subscriptions::{LocalMatch, Target};
use acks::Acks;
use aliases::Aliases;
use balance::Backlog;
use filters::Filters;
use grant::{Authenticated, JudgedBy};
use inbound::Inbound;
use known_topics::KnownTopics;
use persistent::Persistent;
use queue::Queue;
use recheck::Recheck;
use request::FilterRequest;
use scans::Scans;
use seats::Seats;
use share::Shares;
use window::{Window, packet_id};

/// Bytes of names and of short lists that the estimate for each connection includes.
const INCLUDED_BYTES: usize = 512;

/// Bytes of a place in the window, among the answers, or in a queue; each list may have room for twice its entries.
const IN_FLIGHT_BYTES: usize = 24;
const ANSWER_BYTES: usize = 80;
const QUEUED_BYTES: usize = 256;

/// The state of one connected session.
pub(crate) struct Session {
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) client: Arc<ClientInfo>,
    pub(crate) epoch: u64,
    /// How many seconds the session is kept after its connection has ended.
    pub(crate) expiry_seconds: u32,
    /// Whether CONNECT asked for a session expiry above 0, so that DISCONNECT may set another one.
    pub(crate) may_set_expiry: bool,
    /// The client is an MQTT 3 bridge: it does not get its own messages back, and RETAIN is
    /// forwarded as published.
    pub(crate) is_v3_bridge: bool,
    /// Whether each message to the client is checked against its user's ACL.
    pub(crate) has_acl: bool,
    /// The tenant's setting `MessageOrigin`.
    pub(crate) records_origin: bool,
    /// Whether an accepted control character was reported.
    pub(crate) has_hint: bool,
    /// Whether the inbox service must be informed when the session's connection ends.
    pub(crate) has_rows: bool,
    pub(crate) has_will: bool,
    /// The client's Maximum Packet Size in bytes.
    pub(crate) client_packet_max: u32,

    /// The subscriptions of a transient session. Those of a persistent session are in the inbox
    /// service.
    pub(crate) subscriptions: Filters,
    /// The SUBSCRIBE or UNSUBSCRIBE that is being processed; one at a time.
    pub(crate) filter_request: Option<Box<FilterRequest>>,
    /// Set while retained messages are being sent.
    pub(crate) scans: Option<Box<Scans>>,

    /// Messages to the client that are not sent yet.
    pub(crate) queue: Queue,
    /// Messages to the client that are sent and not acknowledged.
    pub(crate) window: Window,
    /// The next sequence number of a transient session.
    pub(crate) next_seq: u64,
    pub(crate) persistent: Option<Box<Persistent>>,
    /// Set after the first shared subscription.
    pub(crate) shares: Option<Box<Shares>>,

    /// Answers to the client that are not sent yet.
    pub(crate) acks: Acks,
    /// Unfinished publishes of the client.
    pub(crate) inbound: Inbound,
    /// Cached results for the last topic that the client published to.
    pub(crate) last_topic: Option<Box<LastTopic>>,
    /// Whether acknowledgements that report a failure contain a reason string.
    pub(crate) wants_explanations: bool,
    /// Set if the client named an authentication method, or has permissions of its own or dormant subscriptions.
    pub(crate) authenticated: Option<Box<Authenticated>>,
    /// Topic aliases in both directions.
    pub(crate) topic_aliases: Option<Box<Aliases>>,
    /// The highest alias that the client may use.
    pub(crate) topic_alias_max: u16,
    /// The version of users and rules that the client was last checked against.
    pub(crate) judged_by: JudgedBy,
    /// The Receive Maximum that the client was told: QoS 1 and 2 publishes that it may have in
    /// flight.
    pub(crate) receive_max: u16,
    /// Whether an event sink wants the delivery events of the tenant.
    pub(crate) has_delivery_events: bool,
}

/// Cached results for the last topic that the client published to.
pub(crate) struct LastTopic {
    pub(crate) topic: Topic,
    /// The version of the permissions, and one bit for each permitted combination of QoS and
    /// RETAIN.
    pub(crate) access: (u64, u8),
    pub(crate) matched: Option<Arc<Matched>>,
    pub(crate) local: Option<Arc<LocalMatch>>,
}

impl LastTopic {
    /// Whether this version of the permissions has allowed such a publish to the topic.
    #[inline]
    pub(crate) fn permits(&self, version: u64, qos: Qos, retain: bool) -> bool {
        self.access.0 == version && self.access.1 & access_bit(qos, retain) != 0
    }

    /// Remembers that it has.
    pub(crate) fn permit(&mut self, version: u64, qos: Qos, retain: bool) {
        if self.access.0 != version {
            self.access = (version, 0);
        }
        self.access.1 |= access_bit(qos, retain);
    }

    /// The topic's receivers, if they are cached and may be used for a publish of this QoS (guarantee C2).
    #[inline]
    pub(crate) fn current_match(
        &self,
        dist: &bifrust_dist::Dist,
        qos: Qos,
    ) -> Option<&Arc<Matched>> {
        (self.matched.as_ref()).filter(|matched| dist.is_current(matched, qos))
    }
}

fn access_bit(qos: Qos, retain: bool) -> u8 {
    1 << (qos.level() * 2 + u8::from(retain))
}

impl Session {
    /// The enhanced authentication; `None` if CONNECT named no method.
    pub(crate) fn exchange(&mut self) -> Option<&mut exchange::Exchange> {
        self.authenticated.as_mut()?.exchange.as_deref_mut()
    }

    /// The topics whose aliases the client knows; `None` if it accepts no aliases.
    pub(crate) fn known_topics(&mut self) -> Option<&mut KnownTopics> {
        self.topic_aliases.as_mut()?.to_client.as_mut()
    }

    pub(crate) fn key(&self) -> SessionKey {
        SessionKey {
            tenant: self.tenant.number,
            client: self.client.client.clone(),
        }
    }

    pub(crate) fn reference(&self) -> SessionRef {
        SessionRef {
            tenant: self.tenant.clone(),
            client: self.client.client.clone(),
            epoch: self.epoch,
        }
    }

    /// Since when the oldest acknowledgement, or the change that an operator asked for, has been waiting.
    pub(crate) fn waits_since_ms(&self) -> Option<u64> {
        let request = self.filter_request.as_ref();
        let operator = request.and_then(|request| request.operator_since_ms());
        self.acks.oldest_ms().into_iter().chain(operator).min()
    }

    /// The memory of its messages, names, rules and lists, without its subscriptions, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        let ready = self.persistent.as_ref().map_or(0, |it| it.held_bytes());
        let shares = self
            .shares
            .as_ref()
            .filter(|_| !planted(Fault::UnacknowledgedSharesFree));
        let queued = (self.queue.bytes() + shares.map_or(0, |shares| shares.bytes())) as usize;
        let names = self.client.client.as_str().len()
            + self.client.user.as_deref().map_or(0, str::len)
            + self
                .last_topic
                .as_ref()
                .map_or(0, |it| it.topic.as_str().len())
            + self.topic_aliases.as_ref().map_or(0, |it| it.bytes());
        let lists = self.grant().map_or(0, |it| it.permissions.bytes())
            + self.dormancy().map_or(0, |it| it.bytes())
            + self.seats().map_or(0, Seats::bytes)
            + self.window.len() * IN_FLIGHT_BYTES
            + self.acks.len() * ANSWER_BYTES
            + self.queue.len() * QUEUED_BYTES
            + self.inbound.id_bytes();
        ready + queued + self.inbound.bytes() + (names + lists).saturating_sub(INCLUDED_BYTES)
    }

    /// Frees the receivers of the last topic if the caches no longer have them: no limit would count their memory.
    pub(crate) fn free_stale_matches(&mut self) {
        if let Some(last) = &mut self.last_topic {
            last.matched.take_if(|it| it.is_stale_unused());
            last.local.take_if(|it| it.is_stale());
        }
    }

    /// Call this before a subscription of a persistent session is changed.
    pub(crate) fn doubt_subscriptions(&mut self) {
        if let Some(persistent) = &mut self.persistent {
            persistent.confirmed = Default::default();
        }
    }

    /// Set while messages of a persistent session are checked against changed rules.
    pub(crate) fn recheck(&mut self) -> Option<&mut Recheck> {
        self.persistent.as_mut()?.recheck.as_deref_mut()
    }

    /// Reports the session's load to publishers, if it is a member of a shared subscription.
    pub(crate) fn note_load(&mut self) {
        if self.shares.is_none() {
            return;
        }
        let backlog = self.backlog();
        if let Some(shares) = &mut self.shares {
            shares.report(backlog, &self.tenant);
        }
    }

    /// Number of messages in flight, without those whose acknowledgements the broker has chosen to hold.
    pub(crate) fn in_flight(&self) -> u32 {
        let persistent = self.persistent.as_ref();
        let held = persistent.map_or(0, |it| it.held_acknowledgements());
        self.window.in_flight().saturating_sub(held)
    }

    /// The messages that the client has not finished.
    pub(crate) fn backlog(&self) -> Backlog {
        Backlog {
            unsent: self.queue.len() + self.persistent.as_ref().map_or(0, |it| it.unsent()),
            in_flight: self.in_flight() as usize,
        }
    }

    /// Whether the window has places for `count` further messages of a transient session. It has none while a
    /// [forbidden](FilterRequest::forbidden) subscription waits for its removal.
    #[inline]
    pub(crate) fn has_window_for(&self, qos: Qos, count: usize) -> bool {
        if self.awaits_removal() {
            return false;
        }
        qos == Qos::AtMostOnce
            || self.window.has_room_for(self.next_seq, count)
                && self.shares.as_ref().is_none_or(|shares| {
                    !shares.is_full(self.tenant.settings.load().memory_queue_bytes())
                        && self.loans_leave_room(self.next_seq, count)
                })
    }

    /// Whether a forbidden subscription of a transient session waits for its removal.
    #[inline]
    pub(crate) fn awaits_removal(&self) -> bool {
        self.filter_request
            .as_ref()
            .is_some_and(|it| !it.forbidden.is_empty())
    }

    /// The seats in the queues of groups; `None` before the first shared subscription.
    #[inline]
    pub(crate) fn seats(&self) -> Option<&Seats> {
        Some(&self.shares.as_ref()?.seats)
    }

    pub(crate) fn seats_mut(&mut self) -> Option<&mut Seats> {
        Some(&mut self.shares.as_mut()?.seats)
    }

    /// How many more messages the window takes.
    pub(crate) fn free_places(&self) -> u32 {
        let lent = self.seats().map_or(0, Seats::in_flight);
        u32::from(self.window.limit.get()).saturating_sub(self.window.in_flight() + lent)
    }

    /// The free places that the session's own messages may take.
    #[inline]
    pub(crate) fn own_places(&self) -> u32 {
        self.free_places()
            .saturating_sub(self.seats().is_some_and(Seats::claims_place).into())
    }

    /// Whether the loans of groups leave places and packet identifiers for `count` own messages, from the number `seq` on.
    #[inline]
    pub(crate) fn loans_leave_room(&self, seq: u64, count: usize) -> bool {
        self.seats().is_none_or(|seats| {
            count <= self.own_places() as usize
                && !(seq..seq + count as u64).any(|seq| seats.reserves(packet_id(seq)))
        })
    }

    /// Whether `count` new messages need not wait in the queue, if the connection's buffer has room.
    #[inline]
    pub(crate) fn is_free_for(&self, qos: Qos, count: usize) -> bool {
        self.queue.is_idle() && self.has_window_for(qos, count)
    }

    /// Whether its PUBLISH has neither a topic alias nor subscription identifiers, which differ between clients.
    #[inline]
    pub(crate) fn gets_common_packet(&mut self, target: &Target) -> bool {
        self.known_topics().is_none() && target.ids.is_none()
    }

    /// Whether anything may be sent or stored when a place in the window becomes free.
    #[inline]
    pub(crate) fn waits_for_window(&self) -> bool {
        self.persistent.is_some()
            || self.scans.is_some()
            || !self.queue.is_empty()
            || self.seats().is_some_and(|seats| !seats.is_idle())
    }

    /// Whether the client's unanswered publishes are fewer than its Receive Maximum.
    #[inline]
    pub(crate) fn may_publish_more(&self) -> bool {
        self.inbound.unanswered() < self.receive_max.into()
    }
}
