//! The state of a connection whose client may not know yet that its session is new.

/// What shows that the client has got a CONNACK with Session Present 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Untold {
    /// The client has waited for CONNACK, so its next bytes show that.
    UntilInput,
    /// The client has sent bytes without waiting, and more of those may follow. Only the socket can show it.
    SendsAhead,
}
