//! Delivers messages to persistent sessions: into their queues, or directly to their connections.

use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::{
    Deliverer, Group, InboxTarget, Manner, Matched, Member, MemberId, Pick, Publication,
    PublishError,
};
use bifrust_kv::Then;
use bifrust_model::{ClientId, Event, EventKind, Message, Qos, Settings, SubscriptionOptions};
use bifrust_planted::{planted, ranges::Fault};

use super::broadcast::Request;
use super::fanout::{Fanout, PageOf, Partitions};
use super::{Inbox, acknowledged};
use crate::schema::{EntryHeader, message_len};
use crate::server::{Pushes, RouteEnd, lane_hash};
use crate::store::group::{Action, GroupInsert};
use crate::store::{AtEnd, Bounds, Command, Insert, Keyed, Target, sort_by_key};
use crate::{Delivery, Loss, Lost, PartitionKey};

/// A payload is stored once if its copies would have this many times [`Config::shared_payload_min`](crate::Config::shared_payload_min)
/// bytes, because a shared payload costs a few reads for each session.
const SHARED_COPIES_MIN: usize = 8;

/// The receivers of a message, or those in one page of a [broadcast](super::broadcast).
#[derive(Clone, Copy)]
pub(super) struct Receivers<'a> {
    pub(super) matched: &'a Matched,
    pub(super) sessions: &'a [InboxTarget],
    pub(super) picks: &'a [Pick],
    pub(super) page_of: Option<PageOf<'a>>,
}

impl<'a> Receivers<'a> {
    pub(super) fn all(matched: &'a Matched, picks: &'a [Pick]) -> Self {
        Self {
            matched,
            sessions: &matched.inboxes,
            picks,
            page_of: None,
        }
    }
}

impl Deliverer for Inbox {
    /// Stores the message with one or more commands, each for a bounded number of sessions and with
    /// a single copy of the message. `done` runs when the message is as durable as the tenant's
    /// `Durability` demands.
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        self.deliver_in_order(Manner::default(), publication, matched, picks, done);
    }

    fn deliver_in(
        &self,
        manner: Manner,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        self.deliver_in_order(manner, publication, matched, picks, done);
    }

    /// Returns false while free disk space is below its minimum, unless fitter nodes lead all ranges.
    fn admits(&self) -> bool {
        self.inner.admission.admits_writes()
    }

    /// Wills and copies of QoS 0 have no publisher that could be told.
    #[inline]
    fn full_receiver(
        &self,
        publication: &Publication,
        matched: &Matched,
        picks: &[Pick],
    ) -> Option<String> {
        if publication.key.is_some_and(|key| key.will().is_some()) {
            return None;
        }
        if let Some(client) = self.full_session(publication, matched, picks) {
            return Some(format!("the session {client:?}"));
        }
        let partitions = picks
            .iter()
            .filter_map(|pick| match matched.picked(*pick)? {
                (
                    group,
                    Member {
                        id: MemberId::Queue(number),
                        ..
                    },
                ) if publication.message.qos > Qos::AtMostOnce => {
                    Some(partition(publication, group, *number))
                }
                _ => None,
            });
        let full = self.hub().full_groups.find(partitions)?;
        Some(format!("the group {}", full.filter))
    }
}

impl Inbox {
    #[inline]
    fn deliver_in_order(
        &self,
        manner: Manner,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        let done = if matched.groups.len() > picks.len() {
            self.after_left_out(publication, matched, picks, done)
        } else {
            done
        };
        if matched.inboxes.len() > self.broadcast_window() || self.waits_for_broadcast(publication)
        {
            return self.deliver_in_line(Request {
                publication: publication.clone(),
                matched: matched.clone(),
                picks: picks.to_vec(),
                manner: Manner {
                    wait: None,
                    ..manner
                },
                done,
            });
        }
        self.sort_and_insert(manner, publication, Receivers::all(matched, picks), done);
    }

    /// Lets `done` also wait until the queues beyond `MaxGroupFanout` have stored their loss.
    #[cold]
    fn after_left_out(
        &self,
        publication: &Publication,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) -> Then<Result<(), PublishError>> {
        let tenant = &publication.tenant;
        if publication.message.qos == Qos::AtMostOnce
            || matched.groups.len() <= tenant.settings.load().max_group_fanout as usize
            || !self.hub().marks_losses()
        {
            return done;
        }
        let mut both = bifrust_dist::share_done(done, 2);
        let mut next = || both.pop().unwrap_or_else(|| Box::new(|_| ()));
        (self.groups()).leave_out(tenant.number, matched, picks, next());
        next()
    }

    pub(super) fn sort_and_insert(
        &self,
        manner: Manner,
        publication: &Publication,
        receivers: Receivers<'_>,
        done: Then<Result<(), PublishError>>,
    ) {
        let Receivers {
            matched,
            sessions,
            picks,
            page_of,
        } = receivers;
        // Loaded once, because this costs about 100 instructions.
        let settings = publication.tenant.settings.load();
        let served = match page_of {
            Some(_) => sessions.len(),
            None => self.served(publication, &settings, sessions.len()),
        };
        let mut sorting = Sorting::new(self, publication, settings.qos0_offline_queue);
        sorting.follows_stored = manner.follows_stored;
        if served > 0 && publication.message.qos > Qos::AtMostOnce {
            sorting.targets.reserve_exact(served + picks.len());
        }
        for target in &sessions[..served] {
            if target.subscriptions.len() > 1 {
                sorting.sort_overlapping(target);
            } else {
                sorting.sort(
                    &target.client,
                    target.incarnation,
                    &target.subscriptions,
                    None,
                );
            }
        }
        for pick in picks {
            let Some((group, member)) = matched.picked(*pick) else {
                continue;
            };
            if let MemberId::Inbox {
                client,
                incarnation,
            } = &member.id
            {
                let qos = publication.message.qos.min(member.options.qos);
                if qos == Qos::AtMostOnce && group.excludes(member) {
                    sorting.offline += 1;
                } else {
                    sorting.sort(client, *incarnation, &[member.options], Some(group));
                }
            } else if let MemberId::Queue(number) = member.id {
                sorting.sort_for_queue(group, number);
            }
        }
        let Sorting {
            pushes,
            targets,
            partitions,
            message,
            offline,
            ..
        } = sorting;
        if offline > 0 {
            self.hub().unqueued(publication.tenant.number, offline);
        }
        self.hub().push(pushes.list);
        let Some(mut message) = message.filter(|_| !targets.is_empty() || !partitions.is_empty())
        else {
            return done(Ok(()));
        };
        let expiry_seconds = queued_expiry(&settings, message.expiry_seconds);
        if expiry_seconds != message.expiry_seconds {
            Arc::make_mut(&mut message).expiry_seconds = expiry_seconds;
        }
        let room = match manner.lacks_quota {
            true => self.hub().room_with(publication.tenant.number, None),
            false => self.hub().room(publication.tenant.number),
        };
        let (ack, bounds) = (
            acknowledged(settings.durability),
            self.hub().bounds_with(&settings, room),
        );
        drop(settings);
        self.insert(
            publication,
            message,
            (targets, partitions, page_of),
            (ack, manner.wait, bounds),
            done,
        );
    }

    #[inline]
    fn full_session(
        &self,
        publication: &Publication,
        matched: &Matched,
        picks: &[Pick],
    ) -> Option<ClientId> {
        self.hub().full.find(publication.tenant.number, |full| {
            let plain = matched
                .inboxes
                .iter()
                .map(|it| (&it.client, it.incarnation, &it.subscriptions[..]));
            let members = picks.iter().filter_map(|pick| {
                let (_, member) = matched.picked(*pick)?;
                let MemberId::Inbox {
                    client,
                    incarnation,
                } = &member.id
                else {
                    return None;
                };
                Some((client, *incarnation, std::slice::from_ref(&member.options)))
            });
            let found = plain
                .chain(members)
                .find(|(client, incarnation, subscriptions)| {
                    full.contains(&((*client).clone(), *incarnation))
                        && EntryHeader::of(&publication.message, client, subscriptions)
                            .is_some_and(|it| it.qos > Qos::AtMostOnce)
                });
            found.map(|(client, ..)| client.clone())
        })
    }

    fn insert(
        &self,
        publication: &Publication,
        message: Arc<Message>,
        (mut targets, partitions, page_of): (Vec<Target>, Partitions, Option<PageOf<'_>>),
        (ack, wait, mut bounds): (bifrust_kv::Ack, Option<Duration>, Bounds),
        done: Then<Result<(), PublishError>>,
    ) {
        let tenant = publication.tenant.number;
        let key = publication.key.map(|key| {
            let publisher = &publication.message.publisher;
            let floor = self.hub().online.floor(tenant, publisher, key);
            Keyed { key, floor }
        });
        if !targets.is_empty() {
            bounds.now_ms = Some(self.hub().expiry_time_ms());
        }
        let len = message_len(&message);
        let mut room = bounds.room.clone();
        if is_unrefusable(publication) {
            bounds = self.bounds_of_unrefusable(tenant, bounds, len);
            room.clone_from(&bounds.room);
        } else if !targets.is_empty() && targets.iter().all(|it| it.header.qos == Qos::AtMostOnce) {
            bounds = self.bounds_of_unrefusable(tenant, bounds, len);
        }
        let done = if planted(Fault::InsertsUnconfirmed) {
            done(Ok(()));
            Box::new(|_| ())
        } else {
            done
        };
        let (payload, payload_min) = (message.payload.len(), self.inner.config.shared_payload_min);
        let is_stored_once = payload >= payload_min
            && targets.len() > 1
            && payload.saturating_mul(targets.len()) >= payload_min * SHARED_COPIES_MIN;
        if is_stored_once {
            // Each part then lies in few ranges, and a split has to copy few payloads.
            sort_by_key(&mut targets);
        }
        let is_beyond_quota =
            room.is_none() && is_unrefusable(publication) && !self.has_queue_space(tenant);
        let to_partition = |partition, hash| {
            let insert = GroupInsert {
                message: message.clone(),
                key,
                hash,
                is_beyond_quota,
                room: room.clone(),
            };
            self.hub().group_command(partition, Action::Insert(insert))
        };
        let fanout = Fanout {
            partitions,
            page_of,
            publication,
            message_len: len,
            is_stored_once,
            ack,
            wait,
        };
        let command = |targets| {
            Command::Insert(Insert {
                tenant,
                message: message.clone(),
                key,
                bounds: bounds.clone(),
                targets,
                is_stored_once: AtEnd(is_stored_once),
            })
        };
        self.submit(fanout, targets, command, to_partition, done);
    }

    /// The number of matching sessions that get the message. Sessions beyond the tenant's bounds
    /// get none, which is counted and reported as an event.
    pub(super) fn served(
        &self,
        publication: &Publication,
        settings: &Settings,
        matched: usize,
    ) -> usize {
        let sessions_max = settings.max_persistent_fanout as usize;
        let bytes_max = settings.max_persistent_fanout_bytes;
        let within_bytes = bytes_max / publication.message.weight().max(1) as u64;
        let served = sessions_max.min(usize::try_from(within_bytes).unwrap_or(usize::MAX));
        if matched <= served {
            return matched;
        }
        let reporting = &self.hub().reporting;
        let (kind, counter, bound, setting, reason) = if served == sessions_max {
            (
                EventKind::PersistentFanoutThrottled,
                &reporting.metrics.fanout_throttled,
                sessions_max as u64,
                "MaxPersistentFanout",
                "persistent_fanout",
            )
        } else {
            (
                EventKind::PersistentFanoutBytesThrottled,
                &reporting.metrics.fanout_bytes_throttled,
                bytes_max,
                "MaxPersistentFanoutBytes",
                "persistent_fanout_bytes",
            )
        };
        let left_out = matched - served;
        counter.add(left_out as u64);
        self.hub().observe(Loss {
            tenant: &publication.tenant.name,
            client: None,
            group: None,
            kind: Some(kind),
            topic: Some(publication.message.topic.as_str()),
            why: format_args!(
                "{left_out} persistent sessions did not get it: {setting} is {bound}"
            ),
            lost: Lost::Messages {
                reason,
                count: left_out as u64,
            },
        });
        reporting.events.emit(kind, || {
            Event::new(kind, self.hub().clock.event_stamp())
                .tenant(&publication.tenant.name)
                .topic(&publication.message.topic)
                .detail(format!(
                    "{left_out} persistent sessions did not get the message: {setting} is {bound}"
                ))
        });
        served
    }
}

/// Decides for each session whether the message is sent to its connection, queued, or dropped.
struct Sorting<'a> {
    inbox: &'a Inbox,
    publication: &'a Publication,
    queues_qos0: bool,
    /// See [`Manner::follows_stored`].
    follows_stored: bool,
    /// A copy shared by all sessions, created for the first one.
    message: Option<Arc<Message>>,
    pushes: Pushes,
    targets: Vec<Target>,
    partitions: Partitions,
    /// The number of offline sessions that do not get the QoS 0 message.
    offline: u64,
}

impl<'a> Sorting<'a> {
    fn new(inbox: &'a Inbox, publication: &'a Publication, queues_qos0: bool) -> Self {
        Self {
            inbox,
            publication,
            queues_qos0,
            follows_stored: false,
            message: None,
            pushes: Pushes::default(),
            targets: Vec::new(),
            partitions: Partitions::new(),
            offline: 0,
        }
    }

    /// Handles a session with several matching subscriptions, which gets a copy for each subscription identifier.
    #[inline(never)]
    fn sort_overlapping(&mut self, target: &InboxTarget) {
        let (client, all) = (&target.client, &target.subscriptions);
        match SubscriptionOptions::by_identifier(all.iter()) {
            Some(copies) => {
                (copies.iter()).for_each(|it| self.sort(client, target.incarnation, it, None))
            }
            None => self.sort(client, target.incarnation, all, None),
        }
    }

    /// Handles one copy of the message for a session: for its plain subscriptions, or as a member
    /// of a group.
    fn sort(
        &mut self,
        client: &ClientId,
        incarnation: u64,
        subscriptions: &[SubscriptionOptions],
        group: Option<&Group>,
    ) {
        let Some(header) = EntryHeader::of(&self.publication.message, client, subscriptions) else {
            return;
        };
        // A group from old data has persistent members and no queue yet.
        if let Some(group) = group.filter(|it| it.queue.is_none() && header.qos > Qos::AtMostOnce) {
            let member = RouteEnd {
                tenant: self.publication.tenant.number,
                client: client.clone(),
                incarnation,
            };
            self.inbox.hub().enroll_soon(&member, &group.filter);
        }
        let has_reserve =
            header.qos > Qos::AtMostOnce && group.is_some_and(|group| group.has_reserve());
        let header = EntryHeader {
            group: group.map(|group| group.filter.clone()),
            has_reserve,
            ..header
        };
        if header.qos == Qos::AtMostOnce && !self.follows_stored {
            let hub = self.inbox.hub();
            let tenant = self.publication.tenant.number;
            let receiver = hub.online.receiver(tenant, client, incarnation);
            if let Some((to, epoch)) = receiver {
                let message = self.message().clone();
                self.pushes.add(to, epoch, unqueued(header, message));
                return;
            }
            // Another node may have the connection. The node that leads the range knows.
            if !self.queues_qos0 && hub.others.get().is_none() {
                self.offline += 1;
                return;
            }
        }
        self.message();
        // Keep the copies for one session together, so that they are accepted or refused together. Only a
        // member can have an earlier copy, because the match lists each session once.
        let before = match self.publication.key.and(group) {
            Some(_) => (self.targets.iter())
                .rposition(|other| other.client == *client && other.incarnation == incarnation),
            None => None,
        };
        let at = before.map_or(self.targets.len(), |before| before + 1);
        let target = Target {
            client: client.clone(),
            incarnation,
            header,
        };
        self.targets.insert(at, target);
    }

    /// Handles the copy for the queue of a group, which stores no message of QoS 0.
    fn sort_for_queue(&mut self, group: &Group, number: u8) {
        if self.publication.message.qos == Qos::AtMostOnce {
            self.offline += 1;
            return;
        }
        let message = self.message();
        let hash = group.queue.map_or(0, |route| lane_hash(route, message));
        self.partitions
            .push((partition(self.publication, group, number), hash));
    }

    fn message(&mut self) -> &Arc<Message> {
        let message = &self.publication.message;
        self.message
            .get_or_insert_with(|| Arc::new(message.clone()))
    }
}

/// The expiry interval of a message in a persistent queue, given the interval that its publisher has `asked` for.
#[inline]
fn queued_expiry(settings: &Settings, asked: Option<u32>) -> Option<u32> {
    let wanted = asked.or(settings.default_queued_expiry_seconds);
    (wanted.into_iter().chain(settings.max_queued_expiry_seconds)).min()
}

/// Whether the quota of queue space has let the message pass: it is a will, or clears a retained message.
fn is_unrefusable(publication: &Publication) -> bool {
    let message = &publication.message;
    publication.key.is_some_and(|key| key.will().is_some())
        || message.retain && message.payload.is_empty()
}

fn partition(publication: &Publication, group: &Group, number: u8) -> PartitionKey {
    PartitionKey {
        tenant: publication.tenant.number,
        filter: group.filter.clone(),
        number,
    }
}

fn unqueued(header: EntryHeader, message: Arc<Message>) -> Delivery {
    Delivery {
        seq: 0,
        qos: header.qos,
        retain: header.retain,
        source: header.source(),
        subscription_ids: header.ids,
        message,
        possibly_sent: false,
        has_own_limits: false,
        is_held: false,
    }
}
