//! What a session does when the broker answers its CONNECT.

use std::time::{Duration, Instant};

use bifrust_mqtt_codec::origin::REQUEST;
use bifrust_mqtt_codec::session::{KEPT, LIMITED, MARKED};
use bifrust_mqtt_codec::{Connack, Packet, Qos, ReasonCode, Version};

use super::{Accepted, Reading, Session};
use crate::link::failure::{Failure, NO_ORIGIN, explained};
use crate::link::outbound::Allowed;
use crate::status::Notice;

/// Messages in flight to a broker of MQTT 3, which announces no limit. Some end the connection above 100.
const IN_FLIGHT_V3: usize = 100;

impl Session {
    pub(super) fn accept(&mut self, connack: Connack, now: Instant) -> Result<(), Failure> {
        let version = self.connect.version;
        let told = connack.properties.unwrap_or_default();
        if connack.reason.is_error() {
            let why = explained(connack.reason, told.reason_string.as_deref());
            let advice = match connack.reason {
                ReasonCode::UNSUPPORTED_PROTOCOL_VERSION if self.connect.is_bridge => {
                    self.connect.is_bridge = false;
                    "; the next attempt is without bridge_protocol"
                }
                ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => "; check the key version",
                ReasonCode::QOS_NOT_SUPPORTED => "; set accept_qos_0 = true",
                _ => "",
            };
            return Err(Failure::new(format!(
                "the broker refused the client {:?}: {why}{advice}",
                self.role.client_id
            )));
        }
        let has_qos_1 = told.maximum_qos > Qos::AtMostOnce;
        if !has_qos_1 {
            self.fall_back_to_qos_0()?;
        }
        if let Some(seconds) = told.server_keep_alive.filter(|seconds| *seconds > 0) {
            self.keep_alive = Duration::from_secs(seconds.into());
        }
        let has_origin = told.user_properties.iter().any(|it| it == REQUEST);
        // BifRust says Session Present 0 also for a session that still has its queue, which must not be ended.
        let is_marked = told.user_properties.iter().any(|it| it == MARKED);
        let is_kept = is_marked || told.user_properties.iter().any(|it| it == KEPT);
        let is_session_present = connack.session_present || is_kept;
        if is_marked {
            self.notices.push(Notice::SessionMarked);
        }
        self.inbound.reconnect(is_session_present);
        self.note_session(is_session_present);
        if !self.subscriptions.is_empty() {
            self.notices.push(Notice::Subscribing {
                has_origin,
                is_limited: told.user_properties.iter().any(|it| it == LIMITED),
                expiry_seconds: told.session_expiry,
            });
        }
        if self.role.needs_origin && !has_origin {
            return Err(Failure::new(NO_ORIGIN));
        }
        // MQTT 3 sends all retained messages again after each SUBSCRIBE.
        // A broker that has only QoS 0 may have closed the last connection, and tells its maximum only in SUBACK.
        let may_wait =
            self.role.copies_retained && !(self.accepts_qos_0 && self.outbound.is_repeating());
        let is_known = self.subscriptions.answered().is_some() || may_wait;
        let subscribes = version == Version::V5 || !(connack.session_present && is_known);
        if subscribes {
            self.subscriptions.request_all();
            self.is_downgraded = false;
        }
        if self.has_echoes() {
            self.outbound.echoes.get_or_insert_default();
        }
        let unlimited = if version == Version::V5 {
            usize::from(u16::MAX)
        } else {
            IN_FLIGHT_V3
        };
        let allowed = Allowed {
            version,
            in_flight: told
                .receive_maximum
                .map_or(unlimited, |max| max.get().into()),
            packet_bytes: told
                .maximum_packet_size
                .map_or(usize::MAX, |max| max.get() as usize),
            retain: told.retain_available,
            has_qos_1: has_qos_1 && !self.is_downgraded,
            since: now,
            interval: self.publish_interval,
        };
        self.accepted = Some(Accepted {
            allowed,
            has_origin,
            is_session_present,
            expiry_seconds: told.session_expiry,
            has_copies: subscribes && version != Version::V5,
            awaits_suback: self.subscriptions.is_busy(),
            awaits_pingresp: true,
            reading: Reading::Normal,
        });
        self.subscribe(now);
        self.write(&Packet::Pingreq);
        Ok(())
    }

    /// Reports what was lost if the broker has no session.
    fn note_session(&mut self, is_present: bool) {
        let skipped = std::mem::take(&mut self.skipped);
        if is_present {
            self.session_since.get_or_insert(self.connection);
            return;
        }
        let had_session = self.session_since.replace(self.connection).is_some();
        if skipped > 0 {
            self.notices.push(Notice::MessagesLost(skipped));
        }
        if !self.role.is_clean && !self.subscriptions.is_empty() {
            self.notices.push(if had_session {
                Notice::SessionLost
            } else {
                Notice::SessionMissing
            });
        }
    }

    pub(super) fn fall_back_to_qos_0(&mut self) -> Result<(), Failure> {
        const WHY: &str = "the broker allows only QoS 0, with which messages can get lost";
        if !self.accepts_qos_0 {
            let advice = "a bridge does with that if it has accept_qos_0 = true";
            return Err(Failure::new(format!("{WHY}; {advice}")));
        }
        self.notices.push(Notice::Fallback(WHY));
        Ok(())
    }
}
