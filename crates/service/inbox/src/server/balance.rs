//! Moves waiting QoS 1 messages of a `$share` group from one persistent member to another that is ready for them.
//!
//! A move copies a page of entries into the other member's queue, and then settles them. A failure in between leaves both
//! members with the messages, which QoS 1 allows. A connected member starts its own moves. For an absent member, the node
//! that leads its range [does](super::absent_members).

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_dist::{Member, MemberId};
use bifrust_kv::{Ack, Client, ExecuteError, Then};
use bifrust_model::{SessionKey, TopicFilter};

use super::{Hub, RouteEnd};
use crate::client::bounds;
use crate::gather::{Start, gather};
use crate::schema::{Entry, EntryHeader, Prefix};
use crate::store::{Answer, Command, InsertMoved, MovablePage, Query, Reply, Store};

/// Which entries of a queue to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The number of the first entry that may move.
    pub from: u64,
    /// Entries from this number on stay.
    pub before: u64,
    /// The most messages to move. With 1, one message of each group moves.
    pub messages: usize,
}

impl Move {
    /// The most messages that one move should take. The member that gets them has to fall behind before it gets far more.
    pub const PAGE: usize = 128;
}

/// The result of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// The numbers of the entries that other members now have, in ascending order.
    pub seqs: Vec<u64>,
    /// Where the next move continues; `None` if this one has reached the end.
    pub next: Option<u64>,
}

/// Copies entries of one member to others.
#[derive(Clone)]
pub(crate) struct Mover {
    pub(crate) hub: Arc<Hub>,
    pub(crate) client: Client<Store>,
    pub(crate) from: RouteEnd,
}

impl Mover {
    /// Reads the entries that may move; `None` if the range did not answer.
    pub(crate) fn read(self, which: Move, done: Then<Option<MovablePage>>) {
        let session = self.from.session();
        let key = Prefix::new(&session);
        let query = Query::Movable {
            session,
            incarnation: self.from.incarnation,
            from: which.from,
            before: which.before,
            limit: which.messages,
        };
        let answered = move |answer| match answer {
            Ok(Answer::Movable(page)) => done(Some(page)),
            _ => done(None),
        };
        self.client.query(key.as_bytes(), query, Box::new(answered));
    }

    /// Copies the entries of each group to one of its members, if one is ready.
    pub(crate) fn copy(self, page: MovablePage, done: Then<Moved>) {
        // The QoS of a message decides which members would get it with QoS 1.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (seq, entry) in page.entries {
            let group = entry.header.group.as_ref().map(|it| it.as_str().to_owned());
            let of_group = groups.entry((group, entry.message.qos)).or_default();
            of_group.push((seq, entry));
        }
        let copy: Start<Vec<(u64, Entry)>, Vec<u64>> =
            Arc::new(move |entries, done| self.clone().copy_group(entries, done));
        let (next, is_probe) = (page.next, groups.values().all(|entries| entries.len() == 1));
        let copied = move |copied: Vec<Vec<u64>>| {
            let mut seqs = copied.concat();
            seqs.sort_unstable();
            // A probe has left out the further entries of its groups.
            let next = seqs.first().copied().filter(|_| is_probe).or(next);
            done(Moved { seqs, next });
        };
        gather(groups.into_values().collect(), copy, Box::new(copied));
    }

    fn copy_group(self, entries: Vec<(u64, Entry)>, done: Then<Vec<u64>>) {
        let first = entries.first().map(|(_, entry)| entry);
        let first = first.and_then(|it| Some((it.header.group.clone()?, it.message.clone())));
        let (Some(routes), Some((group, message))) = (self.hub.routes.upgrade(), first) else {
            return done(Vec::new());
        };
        let (from, filter) = (self.from.clone(), group.clone());
        let found = move |member: Option<Member>| match member {
            Some(member) => self.insert(&member, &filter, entries, done),
            None => done(Vec::new()),
        };
        routes.find_ready_member(&from, &message, group, Box::new(found));
    }

    fn insert(
        &self,
        member: &Member,
        group: &TopicFilter,
        entries: Vec<(u64, Entry)>,
        done: Then<Vec<u64>>,
    ) {
        let tenant = self.hub.tenants.tenant(self.from.tenant);
        let (
            Some(tenant),
            MemberId::Inbox {
                client,
                incarnation,
            },
        ) = (tenant, &member.id)
        else {
            return done(Vec::new());
        };
        let for_member = |(seq, Entry { message, .. }): (u64, Entry)| {
            let mut header = EntryHeader::of(&message, client, &[member.options])?;
            header.group = Some(group.clone());
            Some((seq, (header, message)))
        };
        let (mut seqs, messages): (Vec<_>, Vec<_>) =
            entries.into_iter().filter_map(for_member).unzip();
        let session = SessionKey {
            tenant: tenant.number,
            client: client.clone(),
        };
        let key = Prefix::new(&session);
        let command = Command::InsertMoved(InsertMoved {
            session,
            incarnation: *incarnation,
            bounds: self.hub.timed(bounds(&tenant.settings.load())),
            messages,
        });
        let hub = self.hub.clone();
        let replied = move |result: Result<Reply, ExecuteError>| {
            let Ok(Reply::Taken { taken, .. }) = result else {
                return done(Vec::new());
            };
            seqs.truncate(taken);
            hub.reporting.metrics.moved.add(seqs.len() as u64);
            done(seqs);
        };
        let (lane, key) = (tenant.number, key.as_bytes());
        (self.client).execute(lane, key, command, Ack::Durable, Box::new(replied));
    }
}
