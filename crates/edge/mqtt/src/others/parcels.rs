//! The parcels in which live publishes travel between nodes. Most have the format of [`publishes`]. Messages for a
//! member of a group have a parcel of their own, which begins with a byte that no publish begins with:
//!
//! ```text
//! MEMBER u8 | flags u8 | length u32 | the member, then those that could not take them | publishes
//! ```

use std::sync::Arc;

use bifrust_channel::publishes::{HEAD_MAX, Key, Publish, Writer};
use bifrust_channel::{Parcel, publishes};
use bifrust_dist::{LiveMember, MemberId, Publication, RoutingKey, StoredPick};
use bifrust_model::{NodeRef, Tenant};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::handover::Handover;
use crate::mailbox::{Handoff, Mail, Mailboxes};
use crate::session::share::{Notice, Shared};

/// First byte of a parcel for a member of a group.
const MEMBER: u8 = 0x81;

/// The flags of such a parcel. Release 0.5.0 knows only the first, and takes any other byte for no flag. So its
/// member gets the message of a [`Notice::LeftOut`], although that message counts as dropped.
const FOUND_FULL: u8 = 1;
const NOTICE_DUE: u8 = 1 << 1;
const NOTICE_GIVEN: u8 = 1 << 2;
const NOTICE_LEFT_OUT: u8 = 1 << 3;

/// Size in bytes from which a parcel for a member takes no more messages.
const MEMBER_BYTES: usize = 16 << 10;

/// Number of the latest parcels among which a message looks for that of its member.
const PARCELS_SEARCHED: usize = 16;

/// The routing key that travels with a publication.
pub(crate) fn key_of(publication: &Publication) -> Option<Key> {
    publication.key.map(wire_key)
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

/// Packs messages for members of groups on one node. Returns each parcel with its messages; those of a member keep their
/// order.
pub(super) fn pack_members(all: Vec<Handover>) -> impl Iterator<Item = (Parcel, Vec<Handover>)> {
    let mut parcels: Vec<(usize, Vec<Handover>)> = Vec::new();
    for one in all {
        let weight = one.shared.publication.message.weight() + HEAD_MAX;
        let mut latest = parcels.iter_mut().rev().take(PARCELS_SEARCHED);
        let of_member = latest.find(|(_, carried)| carried[0].to == one.to);
        match of_member.filter(|(bytes, carried)| {
            bytes + weight <= MEMBER_BYTES && has_same_head(&carried[0].shared, &one.shared)
        }) {
            Some((bytes, carried)) => {
                *bytes += weight;
                carried.push(one);
            }
            None => parcels.push((weight, vec![one])),
        }
    }
    (parcels.into_iter()).map(|(bytes, carried)| (member_parcel(&carried, bytes), carried))
}

/// Whether two messages for a member can share a parcel.
fn has_same_head(one: &Shared, other: &Shared) -> bool {
    let is_first_choice = |shared: &Shared| shared.avoid.is_empty() && !shared.found_full;
    one.filter == other.filter && is_first_choice(one) && is_first_choice(other)
}

/// Messages with [the same head](has_same_head) for one member, which have about this many bytes.
fn member_parcel(carried: &[Handover], bytes: usize) -> Parcel {
    let Handover { to, shared, .. } = &carried[0];
    // The other node may have to wait for a member that this one has not reached.
    let avoid = shared
        .avoid
        .iter()
        .filter(|it| Some(*it) != shared.unreached.as_deref());
    let members = std::iter::once(to).chain(avoid);
    let members: Vec<StoredPick> = members
        .map(|live| StoredPick {
            filter: shared.filter.clone(),
            member: MemberId::Live(*live),
            options: None,
        })
        .collect();
    let members = StoredPick::encode(&members);
    let mut head = BytesMut::with_capacity(6 + members.len() + bytes);
    head.put_u8(MEMBER);
    let notice = match shared.notice {
        Notice::Owed => 0,
        Notice::Due => NOTICE_DUE,
        Notice::Given => NOTICE_GIVEN,
        Notice::LeftOut => NOTICE_LEFT_OUT,
    };
    head.put_u8(notice | if shared.found_full { FOUND_FULL } else { 0 });
    head.put_u32_le(u32::try_from(members.len()).unwrap_or(u32::MAX));
    head.put_slice(&members);
    let mut writer = Writer::behind(shared.publication.tenant.number, head);
    for Handover { shared, .. } in carried {
        let key = key_of(&shared.publication);
        writer.add(0, &shared.publication.message, key);
    }
    Parcel {
        waits: false, // Another member gets them instead.
        ..writer.finish().parcel
    }
}

fn wire_key(key: RoutingKey) -> Key {
    (key.session, key.packet_id, key.generation)
}

fn read_member(tenant: &Arc<Tenant>, mut body: Bytes) -> Option<(LiveMember, Vec<Shared>)> {
    if body.len() < 6 {
        return None;
    }
    let is_member = body.get_u8() == MEMBER;
    let flags = body.get_u8();
    let notice = match flags & !FOUND_FULL {
        NOTICE_DUE => Notice::Due,
        NOTICE_GIVEN => Notice::Given,
        NOTICE_LEFT_OUT => Notice::LeftOut,
        _ => Notice::Owed,
    };
    let length = body.get_u32_le() as usize;
    if !is_member || length > body.len() {
        return None;
    }
    let members = StoredPick::decode(body.split_to(length)).ok()?;
    let filter = members.first()?.filter.clone();
    let members = members.into_iter().map(|pick| match pick.member {
        MemberId::Live(live) => Some(live),
        MemberId::Inbox { .. } | MemberId::Queue(_) => None,
    });
    let mut members: Vec<LiveMember> = members.collect::<Option<_>>()?;
    let to = members.remove(0);
    let shared = |publish: Result<Publish, _>| {
        Some(Shared {
            avoid: members.clone(),
            found_full: flags & FOUND_FULL != 0,
            notice,
            ..Shared::new(&publication_of(tenant, publish.ok()?), &filter)
        })
    };
    Some((
        to,
        publishes::read(&body).map(shared).collect::<Option<_>>()?,
    ))
}

/// Passes live publishes of another node to the shards of this one.
pub fn take_parcel(mailboxes: &Mailboxes, this: NodeRef, tenant: &Arc<Tenant>, body: Bytes) {
    if body.first() != Some(&MEMBER) {
        return take_publishes(mailboxes, tenant, &body);
    }
    let Some((to, messages)) = read_member(tenant, body) else {
        return tracing::error!(
            "could not decode a message of another node for a member of a shared subscription"
        );
    };
    let shard = usize::from(to.shard) % mailboxes.shards();
    let mail = if to.node == this {
        Handoff::mail
    } else {
        Handoff::refused // An earlier start of this node had that connection.
    };
    let mails = messages.into_iter().map(|shared| mail(to, shared));
    mailboxes.post_from_node(shard, &mut mails.collect());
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
        mailboxes.post_from_node(shard, &mut mails);
    }
}
