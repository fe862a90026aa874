//! After the session has been opened: sends CONNACK and starts to serve the client.

use std::num::{NonZeroU16, NonZeroU32};

use bifrust_inbox::{Opened, SessionRef, Settle};
use bifrust_kv::Clock;
use bifrust_model::{Event, EventKind, Hlc};
use bifrust_mqtt_codec::origin::REQUEST;
use bifrust_mqtt_codec::session::{KEPT, LIMITED, MARKED};
use bifrust_mqtt_codec::{
    Connack, ConnackProperties, Packet, Qos, REMAINING_LENGTH_MAX, ReasonCode, UserProperties,
    Version, encode_within,
};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytes::BytesMut;

use crate::client::{Client, Connected};
use crate::connection::connecting::{Accepted, ConnectStep, Connecting};
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::Timer;
use crate::exports::Activity;
use crate::session::Session;
use crate::session::charge::Loan;
use crate::session::confirmed::Confirmed;
use crate::session::filters::Filters;
use crate::session::flight_limit::FlightLimit;
use crate::session::grant::{Authenticated, JudgedBy};
use crate::session::inbound::Inbound;
use crate::session::known_topics::KnownTopics;
use crate::session::persistent::Persistent;
use crate::session::scans::Scans;
use crate::session::window::{Window, packet_id};

/// The largest Maximum Packet Size in a CONNACK. A packet can be 5 bytes larger, but clients such
/// as Paho Python take the largest remaining length for the limit and refuse a CONNACK with a
/// higher value.
const PACKET_SIZE_TOLD_MAX: u32 = REMAINING_LENGTH_MAX as u32;

impl Client<'_, Phase> {
    /// Changes the phase from `Connecting` to `Serving`.
    pub(crate) fn open_session(&mut self, opened: Opened) -> Result<(), Ending> {
        // Messages published after CONNACK get a later stamp.
        let begun = self.cx.edge.services.clock.stamp();
        let alias_seed = self.cx.rng.u64(..);
        let Phase::Connecting(connecting) = self.state else {
            return Ok(());
        };
        let ConnectStep::Attaching(mut accepted) = connecting.take_step() else {
            return Ok(());
        };
        let is_new_of_v3 = connecting.connect.version != Version::V5 && !opened.session_present;
        if is_new_of_v3 && accepted.expiry_seconds > 0 {
            accepted.expiry_seconds = accepted.settings.v3_session_expiry(false);
        }
        let waited_ms = connecting.waited_ms(self.cx.edge.services.clock.boot_ms());
        self.cx.metrics.logins.note_wait(waited_ms);
        let mut connack = connack(connecting, &accepted, opened.is_present_for_client());
        let records_origin = self
            .cx
            .edge
            .services
            .registry
            .records_origin(accepted.tenant.number);
        if let Some(properties) = &mut connack.properties {
            properties.user_properties = user_properties(&opened, &accepted, records_origin);
        }
        let authenticated = Authenticated::new(
            connecting.exchange.take(),
            accepted.grant.take(),
            accepted.counted.take(),
        );
        let asked = &connecting.connect;
        let wants_explanations = asked.properties.request_problem_information;
        let is_v3_bridge = asked.is_bridge && asked.version != Version::V5;
        let may_set_expiry = asked.properties.session_expiry.unwrap_or(0) > 0;
        let aliases_taken =
            (connecting.connect.properties.topic_alias_maximum).min(accepted.topic_alias_max());
        let client_packet_max = connecting.client_packet_max();
        let tenant = accepted.tenant.number;
        let loan = (opened.is_durable).then(|| self.cx.memory.outflow.lend(tenant));
        let clock = &self.cx.edge.services.clock;
        let mut session = session(&accepted, &opened, client_packet_max, loan, clock);
        session.judged_by = connecting.judged_by;
        session.authenticated = authenticated;
        session.wants_explanations = wants_explanations;
        session.is_v3_bridge = is_v3_bridge;
        session.records_origin = records_origin;
        session.may_set_expiry = may_set_expiry;
        let with_events = &self.cx.edge.services.exports.deliveries;
        session.has_delivery_events = with_events.contains(&accepted.client.tenant);
        if let Some(known) = KnownTopics::new(aliases_taken, alias_seed) {
            session.topic_aliases.get_or_insert_default().to_client = Some(known);
        }
        *self.state = Phase::Serving(Box::new(session));
        self.cx.edge.mailboxes.admissions().admit();
        let mut client = self
            .in_phase::<Connected>()
            .expect("the phase was just set");
        client.begin_serving(&accepted, opened, connack, begun)
    }
}

impl Client<'_, Connected> {
    /// Sends CONNACK, and resumes what the session's last connection has left unfinished.
    fn begin_serving(
        &mut self,
        accepted: &Accepted,
        opened: Opened,
        connack: Connack,
        begun: Hlc,
    ) -> Result<(), Ending> {
        let (now_ms, client) = (self.cx.now_ms, &accepted.client);
        self.connection.packet_max = accepted.settings.max_user_payload_bytes;
        self.connection.keep_alive = accepted.keep_alive;
        self.connection.heard_ms = now_ms;
        self.begin_rates(accepted, opened.session_present);
        self.follow_beat();
        let counter = self.connection.counter;
        self.cx.usage_counters.get(counter).traffic.connects += 1;
        self.note_acl();
        if let Some(acls) = &self.cx.edge.services.acls {
            acls.note_login(&accepted.client);
        }
        self.count_for_user();
        if opened.is_untold {
            self.begin_telling();
        }
        let is_present_for_client = opened.is_present_for_client();
        self.hold_for_wills(opened.earlier_wills);
        self.send_packet(&Packet::Connack(connack));
        self.load_dormant(&opened.subscriptions);
        self.resume_groups(&opened.subscriptions, opened.seated);
        if !planted(Fault::PubrelNotRepeated) {
            self.resume_releases(opened.released, is_present_for_client);
        }
        self.report_connected(accepted, opened.epoch, opened.session_present);
        if let Some(spans) = &mut self.cx.observers.spans {
            spans.end_connect(self.id, ReasonCode::SUCCESS, || Some(client.clone()));
        }
        if self.cx.observers.is_tracing() {
            self.trace_connected(is_present_for_client);
        }
        if !opened.session_present {
            self.cx
                .emit_client(client, EventKind::MqttSessionStart, |event| event);
        }
        if accepted.keep_alive > 0 && !planted(Fault::KeepAliveIgnored) {
            let due = now_ms + u64::from(accepted.keep_alive) * 1500;
            self.cx.wheel.arm(due, self.id, Timer::KeepAlive);
            let (edge, transport) = (&self.cx.edge, self.connection.transport.as_ref());
            if let Some((usual, transport)) = edge.config.tcp_keep_alive.zip(transport) {
                if edge.habits(self.connection.listener).spares_probes {
                    transport.set_probes(None);
                } else if edge.config.prolongs_probes
                    && let Some(probes) = usual.outlasting(accepted.keep_alive)
                {
                    transport.set_probes(Some(probes));
                }
            }
        }
        self.scan_owed(opened.owed, begun);
        // The rules may have changed while the client was away, and the users while it connected.
        if opened.session_present {
            self.judge_again(opened.subscriptions)?;
        }
        self.look_for_mark();
        self.review()?;
        self.check_tenant_status()?;
        self.check_bans()?;
        self.check_client_id()?;
        self.check_expiry()?;
        self.resume(Pause::Connect);
        self.mark_dirty();
        Ok(())
    }

    /// Repeats PUBREL in the original order, before new messages (4.4), unless the client has forgotten these exchanges.
    fn resume_releases(&mut self, released: Vec<u64>, is_present_for_client: bool) {
        let is_forgotten = !is_present_for_client && self.connection.is_v5();
        if let Some(persistent) = self.state.persistent.as_mut().filter(|_| is_forgotten) {
            persistent.forgets_exchanges = true;
            (released.into_iter()).for_each(|seq| persistent.settle(Settle::Done(seq)));
            return;
        }
        for seq in released {
            let number = (self.state.persistent.as_ref()).map_or(seq, |it| it.number_of(seq));
            self.send_pubrel(packet_id(number), ReasonCode::SUCCESS);
        }
    }

    fn report_connected(&self, accepted: &Accepted, epoch: u64, is_resumed: bool) {
        let (services, kind) = (&self.cx.edge.services, EventKind::ClientConnected);
        let event = || {
            let session = if is_resumed { "resumed" } else { "new" };
            let event = Event::new(kind, services.clock.event_stamp()).client(&accepted.client);
            event.detail(format!(
                "{session} session, session expiry {} s, keep alive {} s",
                accepted.expiry_seconds, accepted.keep_alive
            ))
        };
        services.events.emit(kind, event);
        services.report(Activity::Connected, Some(epoch), event);
    }
}

fn session(
    accepted: &Accepted,
    opened: &Opened,
    client_packet_max: u32,
    loan: Option<Loan>,
    clock: &Clock,
) -> Session {
    let mut inbound = Inbound::default();
    for id in &opened.inbound {
        inbound.resume(id.packet_id, id.is_routed);
    }
    let mut window = Window::new(match accepted.has_receive_maximum {
        true => FlightLimit::fixed(accepted.window),
        false => FlightLimit::following(accepted.window),
    });
    let reference = SessionRef {
        tenant: accepted.tenant.clone(),
        client: accepted.client.client.clone(),
        epoch: opened.epoch,
    };
    let persistent = loan.map(|loan| {
        let (incarnation, queued) = (opened.incarnation, opened.next_seq..opened.queue_end);
        let mut persistent = Persistent::new(reference, incarnation, queued, clock.stamp(), loan);
        persistent.confirmed = Confirmed::of(opened);
        persistent.reports_loss = opened.is_marked;
        if let Some(id) = opened.reserved {
            persistent.resume_reserved(id, opened.released.contains(&id.seq));
        }
        for seq in &opened.released {
            window.released(persistent.number_of(*seq));
        }
        Box::new(persistent)
    });
    Session {
        tenant: accepted.tenant.clone(),
        client: accepted.client.clone(),
        epoch: opened.epoch,
        expiry_seconds: accepted.expiry_seconds,
        has_rows: opened.is_durable || accepted.has_will,
        has_will: accepted.has_will,
        client_packet_max,
        subscriptions: Filters::default(),
        filter_request: None,
        // The stored queue may still contain retained messages, which must not follow newer live
        // values.
        scans: (opened.next_seq < opened.queue_end).then(|| Box::new(Scans::new(opened.queue_end))),
        queue: Default::default(),
        window,
        next_seq: 1,
        persistent,
        shares: None,
        acks: Default::default(),
        inbound,
        last_topic: None,
        topic_aliases: None,
        topic_alias_max: accepted.topic_alias_max(),
        judged_by: JudgedBy::default(),
        receive_max: accepted.receive_max(),
        has_delivery_events: false,
        wants_explanations: true,
        authenticated: None,
        is_v3_bridge: false,
        has_acl: false,
        records_origin: false,
        has_hint: false,
        may_set_expiry: false,
    }
}

fn user_properties(opened: &Opened, accepted: &Accepted, records_origin: bool) -> UserProperties {
    let is_kept = opened.session_present && opened.is_untold;
    let kept = is_kept.then_some(if opened.is_marked { MARKED } else { KEPT });
    let settings = &accepted.settings;
    let has_limit = settings.session_inbox_size.is_some() || settings.session_inbox_bytes.is_some();
    let limited = (has_limit && opened.has_tenant_limits).then_some(LIMITED);
    let pairs = [records_origin.then_some(REQUEST), kept, limited]
        .into_iter()
        .flatten();
    UserProperties::from_pairs(pairs).unwrap_or_default()
}

fn connack(connecting: &Connecting, accepted: &Accepted, session_present: bool) -> Connack {
    let settings = &accepted.settings;
    let asked = &connecting.connect;
    let properties = (asked.version == Version::V5).then(|| {
        let expiry = accepted.expiry_seconds;
        let expiry_asked = asked.properties.session_expiry.unwrap_or(0);
        Box::new(ConnackProperties {
            session_expiry: (expiry != expiry_asked).then_some(expiry),
            receive_maximum: NonZeroU16::new(accepted.receive_max())
                .filter(|max| max.get() < u16::MAX),
            maximum_qos: match settings.maximum_qos {
                0 => Qos::AtMostOnce,
                1 => Qos::AtLeastOnce,
                _ => Qos::ExactlyOnce,
            },
            retain_available: settings.retain_enabled,
            topic_alias_maximum: accepted.topic_alias_max(),
            maximum_packet_size: NonZeroU32::new(
                settings.max_user_payload_bytes.min(PACKET_SIZE_TOLD_MAX),
            ),
            assigned_client_id: (connecting.is_id_assigned
                && !planted(Fault::AssignedIdentifierUntold))
            .then(|| connecting.client_id.as_str().into()),
            wildcard_subscription_available: settings.wildcard_subscription_enabled,
            subscription_ids_available: settings.subscription_identifier_enabled,
            // MQTT-4.12.0-5: the same method as in CONNECT.
            authentication_method: (connecting.exchange.as_ref())
                .map(|exchange| exchange.method().clone()),
            authentication_data: (connecting.exchange.as_ref())
                .and_then(|exchange| exchange.data().cloned()),
            shared_subscription_available: settings.shared_subscription_enabled,
            server_keep_alive: (accepted.keep_alive != asked.keep_alive)
                .then_some(accepted.keep_alive),
            ..ConnackProperties::default()
        })
    });
    Connack {
        session_present: session_present && !planted(Fault::SessionPresentZero),
        reason: ReasonCode::SUCCESS,
        properties,
    }
}

/// Whether CONNACK fits into the client's Maximum Packet Size (MQTT-3.1.2-24).
pub(super) fn takes_connack(connecting: &Connecting, accepted: &Accepted) -> bool {
    let max = connecting.client_packet_max();
    if max == u32::MAX {
        return true;
    }
    let packet = Packet::Connack(connack(connecting, accepted, false));
    encode_within(
        &packet,
        connecting.connect.version,
        max,
        &mut BytesMut::new(),
    )
    .is_ok()
}
