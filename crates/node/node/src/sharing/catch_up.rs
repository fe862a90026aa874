//! Tells nodes that may have missed messages for their persistent sessions to read the queues.

use std::sync::Arc;

use bifrust_model::NodeRef;
use bytes::Bytes;
use parking_lot::MutexGuard;

use super::messages::{LEADS, MEMBERS_WANTED, MISSED};
use super::{HashSet, Sharing};

impl Sharing {
    /// A node may have missed messages for its persistent sessions: makes it read their queues, if this node may have
    /// sent any. A node that cannot be reached is told when it is back.
    pub(super) fn catch_up(self: &Arc<Self>, to: NodeRef) {
        let has_led = (self.services.get()).is_some_and(|services| services.inbox.has_led());
        let Some(address) = self.address(to).filter(|_| has_led) else {
            return;
        };
        if self.behind().insert(to) {
            let own = self.own.clone();
            let told = Box::new(move |()| {
                if let Some(sharing) = own.upgrade() {
                    sharing.behind().remove(&to);
                }
            });
            self.ask((to, address), MISSED, Bytes::new(), None, told);
        }
    }

    /// Asks a node that is back which members of groups it serves: this node has forgotten them. Also tells that node
    /// the members here, because it has missed who left.
    pub(super) fn ask_for_members(&self, back: NodeRef) {
        if let Some(address) = self.live_address(back) {
            let done = Box::new(|()| ());
            self.ask((back, address), MEMBERS_WANTED, Bytes::new(), None, done);
            self.tell_members((back, address));
        }
    }

    /// Asks a node that is back which sessions its connections own, as a new leader does. This node has released them,
    /// and would not close these connections when their clients connect again (guarantee C4).
    pub(super) fn ask_for_owners(&self, back: NodeRef) {
        if let (Some(address), Some(sessions)) = (self.live_address(back), self.led_sessions()) {
            let done = Box::new(|()| ());
            self.ask((back, address), LEADS, sessions.encode(), None, done);
        }
    }

    fn behind(&self) -> MutexGuard<'_, HashSet<NodeRef>> {
        self.behind.lock()
    }
}
