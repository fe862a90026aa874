//! Withholds messages from clients whose user may subscribe to more than it may receive.

use bifrust_model::{EventKind, Message};
use bifrust_plugin_api::Access;

use super::Client;

impl Client<'_> {
    /// Finds out whether the client's user has an ACL. A session stays marked if the ACL or the user is removed: from then
    /// on each check gives the current answer. A client with a grant has permissions of its own instead.
    pub(crate) fn note_acl(&mut self) {
        let Some(acls) = self.cx.edge.services.acls.clone() else {
            return;
        };
        if let Some(session) = self.connection.session()
            && session.grant().is_none()
            && acls.has_acl(&session.client)
        {
            session.has_acl = true;
            self.cx.has_acls = true;
        }
    }

    /// Whether the client must not get this message, which is then counted.
    #[inline]
    pub(super) fn withholds(&mut self, message: &Message) -> bool {
        self.cx.has_acls && self.check_acl(message)
    }

    #[cold]
    fn check_acl(&mut self, message: &Message) -> bool {
        let (Some(session), Some(acls)) = (self.connection.session(), &self.cx.edge.services.acls)
        else {
            return false;
        };
        if !session.has_acl || acls.may_receive(&session.client, message.topic.as_str()) {
            return false;
        }
        self.cx.metrics.withheld();
        true
    }

    pub(super) fn is_granted(&mut self, access: Access, bypass: bool) -> bool {
        match access {
            Ok(is_granted) => is_granted,
            Err(error) => {
                self.emit(EventKind::AccessControlError, |event| {
                    event.detail(error.to_string())
                });
                bypass
            }
        }
    }
}
