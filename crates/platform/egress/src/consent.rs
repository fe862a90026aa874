//! Whether the receiver of a webhook has agreed to get requests: the validation handshake of "HTTP 1.1 Web Hooks for Event
//! Delivery" (CloudEvents 1.0.2, section 4).
//!
//! Consent counts for the address that gave it, and for a limited time. Otherwise a tenant could confirm a URL on its own
//! server, and then point the name to somebody else's.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// The header that names this service in the handshake and in each later request.
pub(crate) const REQUEST_ORIGIN: &str = "webhook-request-origin";

/// The header by which a receiver agrees.
pub(crate) const ALLOWED_ORIGIN: &str = "webhook-allowed-origin";

/// The time after which an address is asked again.
const VALID_FOR: Duration = Duration::from_secs(3600);

/// Maximum number of addresses whose consent is kept for one URL.
const ADDRESSES_MAX: usize = 16;

/// The result of the last handshake with a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The receiver has not answered one yet.
    Pending,
    /// The receiver agreed at this time.
    Confirmed(SystemTime),
    /// The receiver answered at this time, and did not agree.
    Refused(SystemTime),
}

/// What the servers of one URL have answered.
pub(crate) struct Consent {
    pub(crate) origin: String,
    pub(crate) last: Confirmation,
    /// The addresses that have agreed, each with the end of its consent. The oldest is first.
    agreed: Vec<(IpAddr, Instant)>,
}

impl Consent {
    pub(crate) fn new(origin: String) -> Self {
        Self {
            origin,
            last: Confirmation::Pending,
            agreed: Vec::new(),
        }
    }

    /// Whether requests may go to this address.
    pub(crate) fn covers(&self, address: IpAddr, now: Instant) -> bool {
        (self.agreed.iter()).any(|(agreed, until)| *agreed == address && now < *until)
    }

    /// Takes the status and the header [`ALLOWED_ORIGIN`] of the response to a handshake. The error tells the tenant what
    /// its receiver has to do.
    pub(crate) fn record(
        &mut self,
        address: IpAddr,
        (status, allowed): (u16, Option<&str>),
        (now, wall): (Instant, SystemTime),
    ) -> Result<(), String> {
        self.agreed.retain(|(agreed, _)| *agreed != address);
        let origin = &self.origin;
        let is_allowed = allowed.is_some_and(|it| it == "*" || it.eq_ignore_ascii_case(origin));
        if !is_allowed || !(200..300).contains(&status) {
            self.last = Confirmation::Refused(wall);
            return Err(format!(
                "the receiver has not confirmed the URL: it must answer OPTIONS with the status 2xx and the header \
                 `WebHook-Allowed-Origin: {origin}`, but answered {status} {} that header",
                if is_allowed { "with" } else { "without" }
            ));
        }
        if self.agreed.len() == ADDRESSES_MAX {
            self.agreed.remove(0);
        }
        self.agreed.push((address, now + VALID_FOR));
        self.last = Confirmation::Confirmed(wall);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consent_needs_the_header_and_counts_for_one_address_for_a_limited_time() {
        let (own, other) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let (now, wall) = (Instant::now(), SystemTime::now());
        let mut consent = Consent::new("mqtt.example.com".to_owned());
        for (answer, agrees) in [
            ((200, Some("MQTT.example.com")), true),
            ((200, None), false),
            ((204, Some("*")), true),
            ((200, Some("example.com")), false),
            ((307, Some("*")), false),
            ((200, Some("mqtt.example.com")), true),
        ] {
            assert_eq!(consent.record(own, answer, (now, wall)).is_ok(), agrees);
            assert_eq!(consent.covers(own, now), agrees, "{answer:?}");
        }
        assert!(!consent.covers(other, now) && !consent.covers(own, now + VALID_FOR));
    }
}
