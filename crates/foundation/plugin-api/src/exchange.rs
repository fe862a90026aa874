//! Enhanced authentication with several steps (MQTT-5 4.12).

use bytes::Bytes;

use crate::{AuthError, AuthRequest, Granted, Refusal};

/// One step of an authentication exchange. It contains the complete state of the exchange, so a
/// provider stores nothing between steps, and different instances can handle them.
#[derive(Clone)]
#[non_exhaustive]
pub struct ExchangeRequest {
    /// The authentication method in CONNECT.
    pub method: String,
    /// The authentication data of this step.
    pub data: Option<Bytes>,
    /// The state from the provider's last challenge; `None` in the first step.
    pub state: Option<Bytes>,
    /// The CONNECT that started the exchange.
    pub connect: AuthRequest,
    /// The client's identity, if it reauthenticates. The broker refuses a different tenant or user,
    /// whatever the provider answers.
    pub current: Option<Granted>,
}

impl ExchangeRequest {
    /// The first step of an exchange, without authentication data.
    pub fn new(method: String, connect: AuthRequest) -> Self {
        Self {
            method,
            data: None,
            state: None,
            connect,
            current: None,
        }
    }
}

impl std::fmt::Debug for ExchangeRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Data and state may contain secrets.
        f.debug_struct("ExchangeRequest")
            .field("method", &self.method)
            .field("connect", &self.connect)
            .field("current", &self.current)
            .finish_non_exhaustive()
    }
}

/// The result of a step.
#[derive(Clone, PartialEq, Eq)]
pub enum Exchanged {
    /// The client has to answer a challenge.
    Challenge {
        /// The authentication data for the client.
        data: Bytes,
        /// The provider's state. It is passed to the next step and never sent to the client.
        state: Bytes,
    },
    /// The client is authenticated.
    Granted {
        /// The client's identity.
        granted: Granted,
        /// Authentication data to send with the success.
        data: Option<Bytes>,
    },
}

impl std::fmt::Debug for Exchanged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Challenge { .. } => f.debug_struct("Challenge").finish_non_exhaustive(),
            Self::Granted { granted, .. } => {
                let mut granted_only = f.debug_struct("Granted");
                granted_only
                    .field("granted", granted)
                    .finish_non_exhaustive()
            }
        }
    }
}

/// The result of a step, a refusal or an error.
pub type ExchangeAnswer = Result<Result<Exchanged, Refusal>, AuthError>;
