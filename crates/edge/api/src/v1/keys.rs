//! API keys.

use crate::broker::Broker;
use crate::guard::Caller;

/// The caller that has this secret; `None` if no valid key has it.
pub(crate) fn find(_broker: &Broker, _secret: &str) -> Option<Caller> {
    None
}
