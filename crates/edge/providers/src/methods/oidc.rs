//! OpenID Connect and OAuth 2.0, for the people and programs that manage the broker. MQTT clients use the JWT method.
//!
//! ```text
//! console:        Attempt -> the issuer's page -> code -> Client -> ID token -----> Verifier -> Identity
//! bifrust login:  Client -> DeviceLogin -> access token --.
//! a pipeline:     its own access token -------------------+----------------------> Verifier -> Identity
//! ```
//!
//! This module only says what the issuer has confirmed. `bifrust-management` turns that into rights.

mod attempt;
mod client;
mod device;
mod identity;
mod metadata;
mod verifier;

pub use self::attempt::Attempt;
pub use self::client::{Client, RefreshToken, Tokens};
pub use self::device::DeviceLogin;
pub use self::identity::Identity;
pub use self::metadata::{Issuer, Metadata};
pub use self::verifier::{Audience, TOKEN_AGE_MAX, Verifier};
pub use super::jwt::token::is_encrypted;

/// Why the issuer has confirmed nothing. The texts have no secret and no token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The code, the token or the person is not valid. Trying again with the same does not help.
    #[error("{0}")]
    Refused(String),
    /// The issuer cannot be reached, or the config does not fit it.
    #[error("{0}")]
    Unavailable(String),
}
