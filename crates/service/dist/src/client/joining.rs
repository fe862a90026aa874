//! Admits a member to a group that has many members, if enough of them are absent.

use bifrust_model::{TenantNumber, TopicFilter};

use super::Dist;
use crate::{MemberId, MemberPage, Receiver, RouteError, Then};

/// A group may have this many members for each one that may be connected. Each deploy with new client ids leaves the
/// sessions of the previous one behind.
const MEMBERS_PER_CONNECTED: usize = 10;

/// A member that waits while the members of its group are counted.
pub(super) struct Joining {
    pub(super) dist: Dist,
    pub(super) tenant: TenantNumber,
    pub(super) filter: TopicFilter,
    pub(super) receiver: Receiver,
    /// Maximum number of connected members.
    pub(super) members_max: usize,
    /// The connected members and all members that were found so far.
    pub(super) counts: (usize, usize),
    pub(super) done: Then<Result<(), RouteError>>,
}

impl Joining {
    pub(super) fn count_from(self, position: &[u8]) {
        let (dist, tenant) = (self.dist.clone(), self.tenant);
        let left = self.members_max.saturating_mul(MEMBERS_PER_CONNECTED) - self.counts.1;
        let read = move |page| match page {
            Ok(page) => self.count(&page),
            Err(_) => (self.done)(Err(RouteError::Unread)),
        };
        dist.group_members(tenant, position, left, Box::new(read));
    }

    fn count(mut self, page: &MemberPage) {
        let own = page
            .members
            .iter()
            .take_while(|(filter, _)| *filter == self.filter);
        for (_, member) in own.clone() {
            let is_connected = matches!(member, MemberId::Live(_))
                || self.dist.load_of(self.tenant, member).is_online();
            self.counts = (self.counts.0 + usize::from(is_connected), self.counts.1 + 1);
        }
        if self.counts.0 >= self.members_max
            || self.counts.1 >= self.members_max.saturating_mul(MEMBERS_PER_CONNECTED)
        {
            return (self.done)(Err(RouteError::GroupFull));
        }
        let may_go_on = !page.members.is_empty() && own.count() == page.members.len();
        match page.next.as_ref().filter(|_| may_go_on) {
            Some(next) => self.count_from(next),
            None => self
                .dist
                .add_route(self.tenant, &self.filter, self.receiver, self.done),
        }
    }
}
