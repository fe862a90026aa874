//! The parcels in which live publishes travel between nodes. Most have the format of [`publishes`]. A message for a
//! member of a group has a parcel of its own, which begins with a byte that no publish begins with:
//!
//! ```text
//! MEMBER u8 | found_full u8 | length u32 | the member, then those that could not take it | publish
//! ```

use std::sync::Arc;

use bifrust_channel::publishes::{Batch, Key, Publish};
use bifrust_channel::{Parcel, publishes};
use bifrust_dist::{LiveMember, MemberId, Publication, RoutingKey, StoredPick};
use bifrust_model::{NodeRef, Tenant};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::OtherNodes;
use crate::mailbox::{Handoff, Mail, Mailboxes};
use crate::session::share::Shared;

/// First byte of a parcel for a member of a group.
const MEMBER: u8 = 0x81;

/// The routing key that travels with a publication.
pub(crate) fn key_of(publication: &Publication, others: &dyn OtherNodes) -> Option<Key> {
    let key = publication.key.filter(|_| others.recognise_repeats())?;
    Some((key.session, key.packet_id, key.generation))
}

fn publication_of(tenant: &Arc<Tenant>, publish: Publish) -> Arc<Publication> {
    let key = publish
        .key
        .map(|(session, packet_id, generation)| RoutingKey {
            session,
            packet_id,
            generation,
        });
    Arc::new(Publication {
        tenant: tenant.clone(),
        message: publish.message,
        key,
        chain: None,
    })
}

/// A message for a member of a group on another node.
pub(super) fn member_parcel(to: LiveMember, shared: &Shared, key: Option<Key>) -> Parcel {
    // The other node may have to wait for a member that this one has not reached.
    let avoid = shared
        .avoid
        .iter()
        .filter(|it| Some(*it) != shared.unreached.as_deref());
    let members = std::iter::once(to).chain(avoid.copied());
    let members: Vec<StoredPick> = members
        .map(|live| StoredPick {
            filter: shared.filter.clone(),
            member: MemberId::Live(live),
            options: None,
        })
        .collect();
    let members = StoredPick::encode(&members);
    let publication = &shared.publication;
    let mut batch = Batch::default();
    batch.add(publication.tenant.number, 0, &publication.message, key);
    let mut body = BytesMut::new();
    body.put_u8(MEMBER);
    body.put_u8(shared.found_full.into());
    body.put_u32_le(u32::try_from(members.len()).unwrap_or(u32::MAX));
    body.put_slice(&members);
    batch
        .take()
        .for_each(|packed| body.put_slice(&packed.parcel.body));
    Parcel {
        tenant: publication.tenant.number.0,
        messages: 1,
        body: body.freeze(),
        waits: false, // Another member gets it instead.
    }
}

fn read_member(tenant: &Arc<Tenant>, mut body: Bytes) -> Option<(LiveMember, Shared)> {
    if body.len() < 6 {
        return None;
    }
    let is_member = body.get_u8() == MEMBER;
    let found_full = body.get_u8() == 1;
    let length = body.get_u32_le() as usize;
    if !is_member || length > body.len() {
        return None;
    }
    let members = StoredPick::decode(body.split_to(length)).ok()?;
    let filter = members.first()?.filter.clone();
    let members = members.into_iter().map(|pick| match pick.member {
        MemberId::Live(live) => Some(live),
        MemberId::Inbox { .. } => None,
    });
    let mut members: Vec<LiveMember> = members.collect::<Option<_>>()?;
    let to = members.remove(0);
    let publish = publishes::read(&body).next()?.ok()?;
    let publication = publication_of(tenant, publish);
    let shared = Shared {
        avoid: members,
        found_full,
        ..Shared::new(&publication, &filter)
    };
    Some((to, shared))
}

/// Passes live publishes of another node to the shards of this one.
pub fn take_parcel(mailboxes: &Mailboxes, this: NodeRef, tenant: &Arc<Tenant>, body: Bytes) {
    if body.first() != Some(&MEMBER) {
        return take_publishes(mailboxes, tenant, &body);
    }
    let Some((to, shared)) = read_member(tenant, body) else {
        return tracing::error!(
            "could not decode a message of another node for a member of a shared subscription"
        );
    };
    let shard = usize::from(to.shard) % mailboxes.shards();
    let mail = if to.node == this {
        Handoff::mail(to, shared)
    } else {
        Handoff::refused(to, shared) // An earlier start of this node had that connection.
    };
    mailboxes.post(shard, mail);
}

fn take_publishes(mailboxes: &Mailboxes, tenant: &Arc<Tenant>, body: &Bytes) {
    let mut by_shard: Vec<Vec<Mail>> = (0..mailboxes.shards()).map(|_| Vec::new()).collect();
    for publish in publishes::read(body) {
        let publish = match publish {
            Ok(publish) => publish,
            Err(error) => {
                tracing::error!(%error, "could not decode a publish of another node");
                break;
            }
        };
        let shards = publish.shards;
        let publication = publication_of(tenant, publish);
        for (shard, mails) in by_shard.iter_mut().enumerate() {
            if shards >> shard & 1 == 1 {
                mails.push(Mail::Publish(publication.clone()));
            }
        }
    }
    for (shard, mut mails) in by_shard.into_iter().enumerate() {
        mailboxes.post_publishes(shard, &mut mails);
    }
}
