//! Delivers publications that do not come from connections to live sessions on all nodes.

use std::sync::Arc;

use bifrust_channel::publishes::Batch;
use bifrust_dist::{Deliverer, Group, Matched, Pick, Publication, PublishError, share_done};
use bifrust_model::NodeRef;

use super::handover::Handover;
use super::parcels::key_of;
use super::{Elsewhere, OtherNodes, outcome};
use crate::mailbox::{Handoff, Mailboxes, Then};
use crate::session::share::Shared;

/// The live sessions of all nodes.
pub struct LiveSessions {
    /// This node.
    pub node: NodeRef,
    /// Its connections.
    pub mailboxes: Arc<Mailboxes>,
    /// The other nodes.
    pub others: Arc<dyn OtherNodes>,
}

impl Deliverer for LiveSessions {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        let (own, live): (smallvec::SmallVec<_, _>, _) =
            (matched.live.iter().copied()).partition(|live| live.node == self.node);
        let members = Default::default();
        let elsewhere = Elsewhere { live, members };
        let elsewhere = elsewhere.with_members(self.node, publication, matched, picks);
        let parts = 1 + elsewhere.live.len() + elsewhere.members.len();
        let mut dones = share_done(done, parts);
        let key = key_of(publication);
        for live in elsewhere.live {
            let mut batch = Batch::default();
            batch.add(
                publication.tenant.number,
                live.shards,
                &publication.message,
                key,
            );
            let done = dones.pop();
            let done = move |is_safe| done.into_iter().for_each(|done| done(outcome(is_safe)));
            (self.others).publish(live.node, batch.take().collect(), Box::new(done));
        }
        for (to, shared) in elsewhere.members {
            let done = dones.pop();
            let handover = vec![Handover { to, shared, done }];
            Handover::send_all(handover, to.node, &*self.others, &self.mailboxes);
        }
        let here =
            Matched::new(own.into_iter().collect(), Vec::new()).with_groups(matched.groups.clone());
        self.mailboxes
            .deliver_here(Some(self.node), publication, &here, picks);
        dones.into_iter().for_each(|done| done(Ok(())));
    }

    fn leave_out(&self, publication: &Publication, groups: &[Group]) {
        for (to, shared) in Shared::left_out(publication, groups) {
            if to.node == self.node {
                (self.mailboxes).post(usize::from(to.shard), Handoff::mail(to, shared));
            } else {
                let handover = vec![Handover {
                    to,
                    shared,
                    done: None,
                }];
                Handover::send_all(handover, to.node, &*self.others, &self.mailboxes);
            }
        }
    }

    fn admits(&self) -> bool {
        self.mailboxes.admits()
    }
}
