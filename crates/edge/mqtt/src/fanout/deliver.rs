//! Takes a publish to its live receivers on this node.

use std::sync::Arc;

use bifrust_dist::{Matched, Publication};

use crate::client::deliver::templates::Templates;
use crate::context::turns::DELIVERY_WORK;
use crate::id::Seat;
use crate::mailbox::Mail;
use crate::metrics::Drop;
use crate::shard::Shard;
use crate::subscriptions::LocalMatch;

impl Shard {
    /// Delivers a publication to its matching sessions.
    pub(crate) fn deliver_live(&mut self, publication: &Arc<Publication>, local: &Arc<LocalMatch>) {
        if self.repeats.is_repeated(publication, ()) {
            return;
        }
        let message = &publication.message;
        let Ok(expiry) = self.left_of(message) else {
            (self.metrics).dropped_several(Drop::Expired, local.targets.len());
            return;
        };
        self.work += DELIVERY_WORK * local.targets.len() as u64;
        if self.tallies.has_limits()
            && let Some(first) = local.targets.first()
        {
            self.charge_copies(first.slot, local.targets.len(), message);
        }
        let is_broadcast = self.begin_broadcast(message, local.targets.len());
        if is_broadcast && self.join_series(publication, local) {
            return;
        }
        self.copy_series();
        let mut templates = Templates::new(message, expiry, local.targets.len(), is_broadcast);
        for target in &local.targets {
            self.deliver_if_wanted(publication, target, &mut templates);
        }
    }

    /// Delivers a publication to live sessions on this node.
    pub(crate) fn route_live(
        &mut self,
        seat: Seat,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
    ) {
        let node = self.edge.services.node;
        let own = matched.live.iter().filter(|live| live.node == node);
        let mut shards = own.fold(0, |all, live| all | live.shards);
        if shards >> self.id & 1 == 1 {
            let local = self.local_match(seat, publication);
            self.deliver_live(publication, &local);
            shards &= !(1 << self.id);
        }
        while shards != 0 {
            let shard = shards.trailing_zeros() as usize;
            shards &= shards - 1;
            let Some(outgoing) = self.outgoing.get_mut(shard) else {
                continue;
            };
            outgoing.push(Mail::Publish(publication.clone()));
            self.sent_outgoing(shard, seat, publication.tenant.number);
        }
    }
}
