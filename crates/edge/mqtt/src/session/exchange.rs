//! The state of enhanced authentication (MQTT-5 4.12).

use bifrust_mqtt_codec::{Auth, AuthProperties, Packet, ReasonCode};
use bifrust_plugin_api::{AuthRequest, ExchangeRequest, Granted};
use bytes::Bytes;
use bytestring::ByteString;

/// Which side has to send the next step of the exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// No exchange is under way.
    None,
    Provider,
    Client,
}

/// The enhanced authentication of a connection, from its CONNECT to its end.
pub(crate) struct Exchange {
    pub(crate) method: ByteString,
    /// The CONNECT; its password is removed after the first step.
    connect: AuthRequest,
    pub(crate) awaited: Awaited,
    pub(crate) state: Option<Bytes>,
    pub(crate) steps: u8,
    /// When the current exchange started, on the shard's clock.
    pub(crate) since_ms: u64,
    /// Authentication data for the packet that reports success.
    pub(crate) data: Option<Bytes>,
}

impl Exchange {
    pub(crate) fn new(method: ByteString, connect: AuthRequest) -> Self {
        Self {
            method,
            connect,
            awaited: Awaited::None,
            state: None,
            steps: 0,
            since_ms: 0,
            data: None,
        }
    }

    pub(crate) fn method(&self) -> &ByteString {
        &self.method
    }

    /// The authentication data for CONNACK.
    pub(crate) fn data(&self) -> Option<&Bytes> {
        self.data.as_ref()
    }

    pub(crate) fn begin(&mut self, now_ms: u64) {
        self.state = None;
        self.steps = 0;
        self.since_ms = now_ms;
    }

    pub(crate) fn request(
        &mut self,
        data: Option<Bytes>,
        current: Option<Granted>,
    ) -> ExchangeRequest {
        self.awaited = Awaited::Provider;
        self.steps += 1;
        let mut request = ExchangeRequest::new(self.method.to_string(), self.connect.clone());
        request.data = data;
        request.state = self.state.take();
        request.current = current;
        self.connect.credentials.password = None;
        request
    }

    /// The AUTH packet with a challenge, whose answer the exchange then waits for (MQTT-4.12.0-2, -3).
    pub(crate) fn challenge(&mut self, data: Bytes, state: Bytes) -> Packet {
        self.awaited = Awaited::Client;
        self.state = Some(state);
        self.packet(ReasonCode::CONTINUE_AUTHENTICATION, Some(data))
    }

    pub(crate) fn packet(&self, reason: ReasonCode, data: Option<Bytes>) -> Packet {
        Packet::Auth(Auth {
            reason,
            properties: Some(Box::new(AuthProperties {
                method: self.method.clone(),
                data,
                ..AuthProperties::default()
            })),
        })
    }
}
