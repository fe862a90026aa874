//! What the nodes do when a range of sessions gets a new leader. Only the sessions of that range are affected.
//!
//! ```text
//! new leader --its range--> each node: its connections read their queues again
//!            <--claims----- those of the connections that own a session of the range
//! ```

use bifrust_model::SessionKey;
use bifrust_session_dict::{Claims, Dict};
use bytes::Bytes;

use crate::{Inbox, SessionRanges};

/// The parts of a node that a change of the leader concerns.
pub struct LeaderChange<'a> {
    /// The sessions.
    pub inbox: &'a Inbox,
    /// Which connections own the sessions that this node leads.
    pub dict: &'a Dict,
    /// Which sessions the connections of this node own.
    pub claims: &'a Claims,
}

impl LeaderChange<'_> {
    /// This node leads these sessions from now on. Afterwards all other nodes have to get them for
    /// [`Self::handle_leader`].
    pub fn lead(&self, sessions: &SessionRanges) {
        let is_chosen = |key: &SessionKey| sessions.contains(key);
        self.dict.forget_owners(is_chosen);
        (self.claims).send_owned(is_chosen, |owned| self.handle_owned(owned));
        self.inbox.read_queues_again(sessions);
    }

    /// This node no longer leads the range of these sessions. It may lead a part of them that was split off.
    pub fn resign(&self, sessions: &SessionRanges) {
        let led = self.inbox.led_sessions();
        (self.dict).forget_owners(|key| sessions.contains(key) && !led.contains(key));
    }

    /// Another node leads the encoded sessions. `send` passes messages to its [`Self::handle_owned`].
    pub fn handle_leader(&self, sessions: Bytes, send: impl FnMut(Bytes)) {
        let sessions = SessionRanges::decode(sessions);
        self.dict.forget_waiting(|key| sessions.contains(key));
        self.claims.send_owned(|key| sessions.contains(key), send);
        self.inbox.read_queues_again(&sessions);
    }

    /// Records the claims of a node. Ignores those of sessions that this node no longer leads.
    pub fn handle_owned(&self, claims: Bytes) {
        let led = self.inbox.led_sessions();
        self.dict.restore_owned(claims, |key| led.contains(key));
    }
}
