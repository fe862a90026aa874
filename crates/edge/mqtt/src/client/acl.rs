//! Withholds messages from clients whose user may subscribe to more than it may receive.

use bifrust_model::{EventKind, Message};
use bifrust_plugin_api::Access;

use super::{Client, Connected, WithSession};

impl Client<'_, Connected> {
    /// Finds out whether the client's user has an ACL. A session stays marked if the ACL or the user is removed: from then
    /// on each check gives the current answer. A client with a grant has permissions of its own instead.
    pub(crate) fn note_acl(&mut self) {
        if let Some(acls) = &self.cx.edge.services.acls
            && self.state.grant().is_none()
        {
            self.state.has_acl |= acls.has_acl(&self.state.client);
        }
    }

    /// Whether the client must not get this message, which is then counted.
    #[inline]
    pub(super) fn withholds(&mut self, message: &Message) -> bool {
        self.state.has_acl && self.check_acl(message)
    }

    #[cold]
    fn check_acl(&mut self, message: &Message) -> bool {
        let acls = self.cx.edge.services.acls.as_ref();
        if acls.is_none_or(|it| it.may_receive(&self.state.client, message.topic.as_str())) {
            return false;
        }
        self.cx.metrics.withheld();
        true
    }
}

impl<P: WithSession> Client<'_, P> {
    pub(super) fn is_granted(&mut self, access: Access, bypass: bool) -> bool {
        match access {
            Ok(is_granted) => is_granted,
            Err(error) => {
                self.report().error(EventKind::AccessControlError, &error);
                bypass
            }
        }
    }
}
