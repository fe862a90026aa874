//! Passes what services send to connections on to the shards.

use std::sync::Arc;

use bifrust_dist::{Deliverer, Group, Matched, MemberId, Pick, Publication, PublishError};
use bifrust_inbox::{Delivery, GroupNews, LoanPush, Owner, Push};
use bifrust_model::{NodeRef, SessionKey, TenantNumber};
use bifrust_session_dict::{ConnectionRef, Connections};

use super::{Handoff, Mail, Mailboxes, Then};
use crate::id::ConnectionId;
use crate::session::share::Shared;

impl Owner for Mailboxes {
    fn push(&self, to: ConnectionRef, epoch: u64, deliveries: Vec<Delivery>) {
        let mail = Mail::Push {
            to: id(to),
            epoch,
            deliveries,
        };
        self.post(usize::from(to.shard), mail);
    }

    fn push_all(&self, pushes: Vec<Push>) {
        self.post_by_shard(pushes.into_iter().map(
            |Push {
                 to,
                 epoch,
                 deliveries,
             }| {
                (
                    to.shard,
                    Mail::Push {
                        to: id(to),
                        epoch,
                        deliveries,
                    },
                )
            },
        ));
    }

    fn lend(&self, pushes: Vec<LoanPush>) {
        self.post_by_shard(
            pushes
                .into_iter()
                .map(|push| (push.to.shard, Mail::Lent(id(push.to), Box::new(push)))),
        );
    }

    fn tell_members(&self, news: GroupNews) {
        let news = Arc::new(news);
        for shard in 0..self.boxes.len() {
            self.post(shard, Mail::GroupNews(news.clone()));
        }
    }
}

impl Mailboxes {
    /// Wakes each shard only once.
    fn post_by_shard(&self, mails: impl Iterator<Item = (u16, Mail)>) {
        let mut by_shard: Vec<Vec<Mail>> = self.boxes.iter().map(|_| Vec::new()).collect();
        for (shard, mail) in mails {
            if let Some(mails) = by_shard.get_mut(usize::from(shard)) {
                mails.push(mail);
            }
        }
        for (shard, mut mails) in by_shard.into_iter().enumerate() {
            self.post_all(shard, &mut mails);
        }
    }

    /// Whether publishers of this tenant on other nodes should wait.
    pub fn is_crowded_for(&self, tenant: TenantNumber) -> bool {
        (self.boxes.iter()).any(|mailbox| self.is_crowded(mailbox, tenant))
    }

    /// Lets publishers ask again whether they may continue.
    pub fn wake_all(&self) {
        for shard in 0..self.boxes.len() {
            self.post(shard, Mail::Nothing);
        }
    }

    /// Passes a publication to the matching shards, and to the picked members on this node. Without a cluster, that is
    /// all members.
    pub(crate) fn deliver_here(
        &self,
        this: Option<NodeRef>,
        publication: &Arc<Publication>,
        matched: &Matched,
        picks: &[Pick],
    ) {
        let shards = matched.live.iter().fold(0, |all, live| all | live.shards);
        for shard in 0..self.boxes.len() {
            if shards >> shard & 1 == 1 {
                self.post(shard, Mail::Publish(publication.clone()));
            }
        }
        for pick in picks {
            if let Some((group, member)) = matched.picked(*pick)
                && let MemberId::Live(live) = member.id
                && this.is_none_or(|this| this == live.node)
            {
                let shared = Shared::new(publication, &group.filter);
                self.post(usize::from(live.shard), Handoff::mail(live, shared));
            }
        }
    }
}

impl Connections for Mailboxes {
    fn kick(&self, _: &SessionKey, connection: ConnectionRef) -> bool {
        let to = id(connection);
        self.post(usize::from(connection.shard), Mail::Kick { to });
        true
    }
}

/// Delivers publications that do not come from connections (wills, the API) to the matching shards.
impl Deliverer for Mailboxes {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        self.deliver_here(None, publication, matched, picks);
        done(Ok(()));
    }

    fn leave_out(&self, publication: &Publication, groups: &[Group]) {
        for (to, shared) in Shared::left_out(publication, groups) {
            self.post(usize::from(to.shard), Handoff::mail(to, shared));
        }
    }

    /// Always true, since each receiver has its own limit.
    fn admits(&self) -> bool {
        true
    }
}

fn id(connection: ConnectionRef) -> ConnectionId {
    ConnectionId {
        slot: connection.slot,
        generation: connection.generation,
    }
}
