//! How a connection reads its session's queue, and settles messages that its client has
//! acknowledged.

use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::{ExecuteError, Then};
use bifrust_model::{Hlc, Message, Qos, SubscriptionOptions, TopicFilter};
use smallvec::SmallVec;

use super::{Inbox, refusal};
use crate::schema::{EntryHeader, Prefix};

use crate::store::{self, Answer, Command, Page, Query, Reply};
use crate::{Delivery, Fetched, InboxError, PageLimit, Queued, SessionRef, Settle, StoredSession};

impl Inbox {
    /// Records that all retained messages for these subscriptions, read at or after the given
    /// stamps, are in the queue. There is no need to wait for this: if it is lost, the session's
    /// next connection queues them again.
    pub fn end_retained(&self, session: &SessionRef, queued: Vec<(TopicFilter, Hlc)>) {
        let session = session.key();
        let lane = session.clone();
        let command = Command::EndRetained(store::EndRetained { session, queued });
        self.execute(&lane, command, Box::new(|_| ()));
    }

    /// Reads durable entries from `from` on. Expired ones are left out, and settled before `done`
    /// runs.
    pub fn fetch(
        &self,
        session: &SessionRef,
        from: u64,
        limit: PageLimit,
        done: Then<Result<Fetched, InboxError>>,
    ) {
        self.read_page(session, from, limit, false, done);
    }

    /// Like [`Self::fetch`], but may leave out held entries that match only dormant subscriptions. The caller has to read
    /// the queue again when its subscriptions change.
    pub fn fetch_skipping(
        &self,
        session: &SessionRef,
        from: u64,
        limit: PageLimit,
        done: Then<Result<Fetched, InboxError>>,
    ) {
        self.read_page(session, from, limit, true, done);
    }

    /// False if a fetch from this position would find nothing, and need no read.
    pub fn may_have_entries(&self, session: &SessionRef, from: u64) -> bool {
        let online = &self.hub().online;
        let state = online.session_state(&session.key(), session.epoch);
        state.is_some_and(|it| from < it.durable_next || it.may_lack.is_some())
    }

    fn read_page(
        &self,
        session: &SessionRef,
        from: u64,
        limit: PageLimit,
        skips: bool,
        done: Then<Result<Fetched, InboxError>>,
    ) {
        let key = session.key();
        let Some(session_state) = self.hub().online.session_state(&key, session.epoch) else {
            return done(Err(InboxError::Fenced));
        };
        if from >= session_state.durable_next && session_state.may_lack.is_none() {
            return self.fetched(session, Vec::new(), from, done);
        }
        let prefix = Prefix::new(&key);
        let page = Page {
            session: key,
            incarnation: session_state.incarnation,
            from,
            before: (session_state.may_lack).map_or(session_state.durable_next, |_| u64::MAX),
            sent_before: session_state.sent_before,
            limit,
            now_ms: self.hub().clock.now_ms(),
        };
        let query = if session_state.may_lack.is_some() && self.hub().marks_losses() {
            Query::CatchUp { page, skips }
        } else if skips {
            Query::Skipping(page)
        } else {
            Query::Entries(page)
        };
        let (inbox, session) = (self.clone(), session.clone());
        let answered = move |answer| match answer {
            Ok(Answer::Entries {
                deliveries,
                expired,
                next,
                skipped,
            }) => {
                if let Some(change) = session_state.may_lack {
                    let (online, key) = (&inbox.hub().online, session.key());
                    online.note_durable(&key, session.epoch, next);
                    // A page that skips can be empty before the end of the queue.
                    if !skips && deliveries.is_empty() && expired.is_empty() {
                        online.has_caught_up(&key, session.epoch, change);
                    }
                }
                let done: Then<Result<Fetched, InboxError>> = match skipped.0 {
                    None => done,
                    skipped => Box::new(move |page| done(page.map(|it| Fetched { skipped, ..it }))),
                };
                inbox.settle_expired(&session, expired, deliveries, next, done);
            }
            Ok(Answer::Closes(epoch)) if epoch != session.epoch => done(Err(InboxError::Fenced)),
            Ok(Answer::Closes(epoch)) => {
                inbox.hub().close_marked(&session.key(), epoch);
                done(Ok(Fetched {
                    deliveries: Vec::new(),
                    next: from,
                    more: false,
                    skipped: None,
                }));
            }
            Ok(_) => done(Err(InboxError::Unknown)),
            Err(error) => done(Err(InboxError::from(error))),
        };
        let client = &self.inner.client;
        client.query(prefix.as_bytes(), query, Box::new(answered));
    }

    /// Settles expired entries before later ones are sent. After a crash, the entries that may have
    /// been sent are computed from the oldest unsettled ones.
    fn settle_expired(
        &self,
        session: &SessionRef,
        expired: Vec<u64>,
        deliveries: Vec<Delivery>,
        next: u64,
        done: Then<Result<Fetched, InboxError>>,
    ) {
        if expired.is_empty() {
            return self.fetched(session, deliveries, next, done);
        }
        let (inbox, of) = (self.clone(), session.clone());
        let settled = expired.into_iter().map(Settle::Expired).collect();
        let settled_then = move |result: Result<(), InboxError>| match result {
            Ok(()) => inbox.fetched(&of, deliveries, next, done),
            Err(error) => done(Err(error)),
        };
        self.settle(session, settled, Box::new(settled_then));
    }

    fn fetched(
        &self,
        session: &SessionRef,
        deliveries: Vec<Delivery>,
        next: u64,
        done: Then<Result<Fetched, InboxError>>,
    ) {
        // Read the end of the queue as late as possible: an entry that became durable meanwhile was
        // pushed, but the connection ignored the push.
        let session_state = self
            .hub()
            .online
            .session_state(&session.key(), session.epoch);
        done(match session_state {
            Some(session_state) => Ok(Fetched {
                deliveries,
                next,
                more: next < session_state.durable_next || session_state.may_lack.is_some(),
                skipped: None,
            }),
            None => Err(InboxError::Fenced),
        });
    }

    /// Settles entries that the client has acknowledged. This is durable when `done` runs. Keep few
    /// calls per session in flight, and collect further entries for the next one.
    pub fn settle(
        &self,
        session: &SessionRef,
        settled: Vec<Settle>,
        done: Then<Result<(), InboxError>>,
    ) {
        self.settle_within(None, session, settled, done);
    }

    /// Like [`Self::settle`]. In a cluster, the results may `wait` this long, to be stored together with other commands.
    pub fn settle_within(
        &self,
        wait: Option<Duration>,
        session: &SessionRef,
        settled: Vec<Settle>,
        done: Then<Result<(), InboxError>>,
    ) {
        let (mut received, mut expired) = (Vec::new(), Vec::new());
        let mut finished = Vec::with_capacity(settled.len());
        for settle in settled {
            match settle {
                Settle::Received(seq) => received.push(seq),
                Settle::Done(seq) => finished.push(seq),
                Settle::Expired(seq) => expired.push(seq),
            }
        }
        let key = session.key();
        finished.extend(&expired);
        let wait = wait.filter(|_| expired.is_empty());
        let command = Command::Settle(store::Settle {
            session: key.clone(),
            epoch: session.epoch,
            received,
            done: finished,
            mode: store::SettleMode::Connected { expired },
        });
        self.expect_done_within(wait, &key, command, done);
    }

    /// Removes an entry that [`Self::peek`] has found, and reports the drop. Fails with [`InboxError::Fenced`] if the
    /// client has connected or disconnected since `session` was read. A connection that has read the entry still sends it.
    ///
    /// An entry of QoS 2 needs a session without a connection. The client may hold its packet identifier, and would take
    /// a later message with that identifier for a duplicate, so the next connection sends PUBREL.
    pub fn remove_queued(
        &self,
        session: &StoredSession,
        entry: &Delivery,
        done: Then<Result<(), InboxError>>,
    ) {
        let (key, qos, topic) = (session.key.clone(), entry.qos, entry.message.topic.clone());
        let (received, finished) = match qos {
            Qos::ExactlyOnce => (vec![entry.seq], Vec::new()),
            Qos::AtMostOnce | Qos::AtLeastOnce => (Vec::new(), vec![entry.seq]),
        };
        let mode = if session.owner.is_none() || qos == Qos::ExactlyOnce {
            store::SettleMode::Stored
        } else {
            store::SettleMode::default()
        };
        let command = Command::Settle(store::Settle {
            session: key.clone(),
            epoch: session.epoch,
            received,
            done: finished,
            mode,
        });
        let inbox = self.clone();
        let removed = move |result: Result<(), InboxError>| {
            if result.is_ok() {
                inbox.hub().removed_by_operator(&key, qos, topic);
            }
            done(result);
        };
        self.expect_done(&session.key, command, Box::new(removed));
    }

    /// Adds retained messages for new subscriptions to the queue, in order, each with the options
    /// of its subscription.
    pub fn insert_retained(
        &self,
        session: &SessionRef,
        messages: Vec<(Message, SubscriptionOptions)>,
        done: Then<Result<Queued, InboxError>>,
    ) {
        let count = messages.len();
        // Index in `messages` of each message that is queued.
        let mut places = Vec::with_capacity(count);
        let mut entries = Vec::with_capacity(count);
        for (place, (message, options)) in messages.into_iter().enumerate() {
            // Do not send a client its own messages if it set No Local (MQTT-3.8.3-3).
            if options.no_local && message.publisher == session.client {
                continue;
            }
            let header = EntryHeader {
                qos: message.qos.min(options.qos),
                retain: true, // MQTT-3.3.1-8
                was_retained: true,
                ids: options
                    .id
                    .map(u32::from)
                    .into_iter()
                    .collect::<SmallVec<_, _>>(),
                group: None,
                has_reserve: false,
            };
            places.push(place);
            entries.push((header, Arc::new(message)));
        }
        if entries.is_empty() {
            return done(Ok(Queued {
                taken: count,
                end: 0,
            }));
        }
        let key = session.key();
        let longest = entries
            .iter()
            .map(|(_, it)| crate::schema::message_len(it))
            .max();
        // Retained messages can wait, so a subscriber of millions gets them into its queue only as it takes them out.
        let bounds = self.hub().bounds(&session.tenant).for_qos0();
        let command = Command::InsertRetained(store::InsertRetained {
            session: key.clone(),
            epoch: session.epoch,
            bounds: self.bounds_of_unrefusable(key.tenant, bounds, longest.unwrap_or(0)),
            messages: entries,
        });
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(match result {
                Ok(Reply::Taken { taken, end }) => Ok(Queued {
                    taken: places.get(taken).copied().unwrap_or(count),
                    end,
                }),
                Ok(reply) => Err(refusal(&reply)),
                Err(error) => Err(error.into()),
            });
        };
        self.execute(&key, command, Box::new(replied));
    }
}
