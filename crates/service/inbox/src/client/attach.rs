//! How a connection takes over its session, and gives it up.

use std::sync::Arc;

use bifrust_dist::RoutingKey;
use bifrust_kv::{ExecuteError, QueryError, Then, Wire as _};
use bifrust_model::{Hlc, SessionKey, Subscription, TopicFilter};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_session_dict::ConnectionRef;

use super::{CLIENT_BYTES_MAX, Inbox, expecting_done, refusal};
use crate::schema::Prefix;
use crate::store::{self, Answer, Attached, Command, Ownership, Query, Reply, WillFate};
use crate::{
    Detach, EarlierWill, EndReason, EndReport, InboundId, InboxError, ListedSubscription, Open,
    Opened, SessionRef,
};

/// Subscriptions read per page.
const PAGE: usize = 1024;

/// The subscriptions of a session.
#[derive(Default)]
struct Held {
    all: Vec<ListedSubscription>,
    /// Those of `all` whose retained messages may not all be in the queue yet.
    owed: Vec<Subscription>,
    seated: Vec<TopicFilter>,
    is_routed: bool,
}

impl Held {
    /// Adds a page. Returns the filter after which the next page begins; `None` after the last page.
    fn add_page(&mut self, page: Answer) -> Result<Option<TopicFilter>, InboxError> {
        let Answer::Subscriptions {
            subscriptions,
            owed,
            last,
            marks,
            ..
        } = page
        else {
            return Err(InboxError::Refused);
        };
        self.all
            .extend(ListedSubscription::join(subscriptions, marks.0.dormant));
        self.seated.extend(marks.0.seated);
        self.is_routed |= marks.0.is_routed.0;
        self.owed.extend(owed);
        Ok(last)
    }
}

impl Inbox {
    /// Gives a session to a connection: the existing one, or a new one if there is none or the
    /// client asked for a clean start. The will is durable when `done` runs. The connection must
    /// hold the claim of the session.
    pub fn attach(&self, request: Open, done: Then<Result<Opened, InboxError>>) {
        if request.client.client.as_str().len() > CLIENT_BYTES_MAX {
            return done(Err(InboxError::Refused));
        }
        // Set this before the first row is stored: rows of other incarnations count as left behind.
        let _ = self.hub().node.set(request.owner.node);
        let session = SessionKey {
            tenant: request.tenant.number,
            client: request.client.client.clone(),
        };
        // Before the query: if the node is paused meanwhile, the stamp still shows that newer connections are newer.
        let stamp = self.hub().clock.stamp();
        if request.expiry_seconds > 0 || request.will.is_some() {
            return self.take(session, stamp, request, done);
        }
        let settles_wills = self.hub().settles_wills(&session);
        if !settles_wills && !self.hub().presence.may_exist(&session) {
            return done(Ok(self.without_rows()));
        }
        let inbox = self.clone();
        let key = Prefix::new(&session);
        let query = if settles_wills {
            Query::HasRows(session.clone())
        } else {
            Query::Exists(session.clone())
        };
        let answered = move |answer| match answer {
            Ok(Answer::Exists(false)) => done(Ok(inbox.without_rows())),
            Ok(_) => inbox.take(session, stamp, request, done),
            Err(error) => done(Err(InboxError::from(error))),
        };
        let client = &self.inner.client;
        client.query(key.as_bytes(), query, Box::new(answered));
    }

    /// The result for a transient session without a will, of a client without a stored session or will.
    /// Nothing is stored for it.
    pub fn without_rows(&self) -> Opened {
        let epoch = self.hub().clock.stamp().0;
        Opened {
            session_present: false,
            is_untold: false,
            is_marked: false,
            has_tenant_limits: false,
            epoch,
            incarnation: epoch,
            earlier_wills: Vec::new(),
            is_durable: false,
            subscriptions: Vec::new(),
            are_routes_confirmed: false,
            owed: Vec::new(),
            seated: Vec::new(),
            inbound: Vec::new(),
            released: Vec::new(),
            reserved: None,
            next_seq: 1,
            queue_end: 1,
        }
    }

    fn take(
        &self,
        session: SessionKey,
        stamp: Hlc,
        request: Open,
        done: Then<Result<Opened, InboxError>>,
    ) {
        let has_will = request.will.is_some();
        let owner = request.owner;
        self.release_will(&session, stamp, &request.client.user);
        let again = planted(Fault::RefusedAttachesRepeated).then(|| request.clone());
        let mode = if !self.hub().settles_wills(&session) {
            store::AttachMode::Plain
        } else if !request.clean_start && self.inner.client.is_replicated() {
            // Without a cluster, the query of the subscriptions costs no round trip, and holds up no commands.
            store::AttachMode::Resume
        } else {
            store::AttachMode::TakeOver
        };
        let command = Command::Attach(Box::new(store::Attach {
            mode,
            session: session.clone(),
            stamp,
            user: request.client.user.clone(),
            owner,
            clean_start: request.clean_start,
            expiry_seconds: request.expiry_seconds,
            window: request.window,
            will: request.will,
            certificates: store::AtEnd(request.certificates),
            address: request.client.peer,
            begins_untold: request.begins_untold && request.client.peer.is_some(),
        }));
        let inbox = self.clone();
        let lane = session.clone();
        let replied = move |result: Result<Reply, ExecuteError>| match result {
            Ok(Reply::Attached(attached)) => {
                inbox.open_attached(session, owner, has_will, attached, None, done)
            }
            Ok(Reply::TakenOver { attached, wills }) => {
                let done = inbox.with_wills(&session, wills, done);
                inbox.open_attached(session, owner, has_will, attached, None, done);
            }
            Ok(Reply::Resumed {
                attached,
                wills,
                subscriptions,
            }) => {
                let done = inbox.with_wills(&session, wills, done);
                let page = Answer::decode(subscriptions).ok();
                inbox.open_attached(session, owner, has_will, attached, page, done);
            }
            Ok(reply) => match again {
                Some(again) => inbox.take(session, inbox.hub().clock.stamp(), again, done),
                None => done(Err(refusal(&reply))),
            },
            Err(error) => done(Err(error.into())),
        };
        self.execute(&lane, command, Box::new(replied));
    }

    /// Records the connection that a command has given the session to, and completes its request. `page` has the
    /// subscriptions if the reply had them.
    fn open_attached(
        &self,
        session: SessionKey,
        owner: ConnectionRef,
        has_will: bool,
        attached: Attached,
        page: Option<Answer>,
        done: Then<Result<Opened, InboxError>>,
    ) {
        if attached.is_durable {
            self.hub().note_attached(&Ownership {
                session: session.clone(),
                incarnation: attached.incarnation,
                epoch: attached.epoch,
                owner,
                next_seq: attached.next_seq,
                sent_before: attached.sent_before,
                floor: attached.floor,
            });
            if attached.session_present {
                return self.resume(session, attached, page, done);
            }
        } else if has_will {
            self.hub().online.attach_transient(session, attached.epoch);
        }
        done(Ok(opened(attached, Held::default())));
    }

    /// Records that the client of an [untold](Opened::is_untold) session has got this connection's CONNACK.
    pub fn told(&self, session: &SessionRef, done: Then<Result<(), InboxError>>) {
        let key = session.key();
        let command = Command::Told(store::Told {
            session: key.clone(),
            epoch: session.epoch,
        });
        // A failure ends the connection, so this waits for a busy range as long as the SUBSCRIBE behind it.
        self.execute_change(&key, command, expecting_done(done));
    }

    /// Starts to send the wills of earlier connections, and adds them to what `done` gets.
    fn with_wills(
        &self,
        session: &SessionKey,
        earlier_wills: Vec<EarlierWill>,
        done: Then<Result<Opened, InboxError>>,
    ) -> Then<Result<Opened, InboxError>> {
        for will in &earlier_wills {
            self.hub().look_at_will((session.clone(), will.epoch), 0);
        }
        Box::new(move |result| {
            done(result.map(|opened| Opened {
                earlier_wills,
                ..opened
            }));
        })
    }

    /// Calls `done` when one of [`Opened::earlier_wills`] has reached its receivers or is gone. If the node that
    /// sends it does not answer, this node sends it.
    pub fn await_will(&self, session: &SessionKey, epoch: u64, by: ConnectionRef, done: Then<()>) {
        let (hub, will) = (self.hub(), (session.clone(), epoch));
        hub.awaited()
            .wait(will.clone(), by, done, hub.clock.boot_ms());
        hub.look_at_watched_will(will, 0);
    }

    /// Drops the callback of [`Self::await_will`], because its connection has ended.
    pub fn stop_awaiting_will(&self, session: &SessionKey, epoch: u64, by: ConnectionRef) {
        self.hub().awaited().cancel(&(session.clone(), epoch), by);
    }

    /// The will of the former connection is due if that was on a node which has been away for long enough.
    fn release_will(&self, session: &SessionKey, stamp: Hlc, user: &Option<Arc<str>>) {
        let others = self.hub().others.get();
        let away = others.map(|others| others.away()).unwrap_or_default();
        if !away.is_empty() {
            let command = Command::ReleaseWill(store::ReleaseWill {
                session: session.clone(),
                stamp,
                user: user.clone(),
                away,
            });
            // If this fails, the connect behind it fails too.
            self.execute(session, command, Box::new(|_| ()));
        }
    }

    /// Reads the subscriptions of a resumed session, unless `page` has them all.
    fn resume(
        &self,
        session: SessionKey,
        attached: Attached,
        page: Option<Answer>,
        done: Then<Result<Opened, InboxError>>,
    ) {
        let mut held = Held::default();
        if let Some(page) = page
            && matches!(held.add_page(page), Ok(None))
        {
            return done(Ok(opened(attached, held)));
        }
        let (inbox, owned) = (self.clone(), session.clone());
        let incarnation = attached.incarnation;
        let read = move |result| match result {
            Ok(held) => done(Ok(opened(attached, held))),
            // The session already belongs to this connection, so give it up again, without sending
            // the will.
            Err(_) => inbox.give_back(&owned, &attached, done),
        };
        self.read_subscriptions(session, incarnation, None, Held::default(), Box::new(read));
    }

    /// The subscriptions of the session.
    pub fn subscriptions(
        &self,
        session: &SessionRef,
        done: Then<Result<Vec<ListedSubscription>, InboxError>>,
    ) {
        let key = session.key();
        let Some(session_state) = self.hub().online.session_state(&key, session.epoch) else {
            return done(Err(InboxError::Fenced));
        };
        let read = Box::new(move |result: Result<Held, _>| done(result.map(|held| held.all)));
        self.read_subscriptions(key, session_state.incarnation, None, Held::default(), read);
    }

    /// Reads all subscriptions, page by page.
    fn read_subscriptions(
        &self,
        session: SessionKey,
        incarnation: u64,
        after: Option<TopicFilter>,
        mut read: Held,
        done: Then<Result<Held, InboxError>>,
    ) {
        let key = Prefix::new(&session);
        let query = Query::Subscriptions {
            session: session.clone(),
            incarnation,
            after,
            limit: PAGE,
        };
        let inbox = self.clone();
        let answered = move |answer: Result<Answer, QueryError>| {
            let page = answer.map_err(|_| InboxError::Refused);
            match page.and_then(|page| read.add_page(page)) {
                Ok(None) => done(Ok(read)),
                Ok(last) => inbox.read_subscriptions(session, incarnation, last, read, done),
                Err(error) => done(Err(error)),
            }
        };
        let client = &self.inner.client;
        client.query(key.as_bytes(), query, Box::new(answered));
    }

    fn give_back(
        &self,
        session: &SessionKey,
        attached: &Attached,
        done: Then<Result<Opened, InboxError>>,
    ) {
        let epoch = attached.epoch;
        let command = Command::Detach(Box::new(store::Detach {
            session: session.clone(),
            epoch,
            stamp: self.hub().clock.stamp(),
            will: WillFate::Dropped,
            expiry_seconds: None,
            sent_before: Some(attached.sent_before),
            routed: Vec::new(),
            report: store::AtEnd(Some(EndReason::Closed.into())),
        }));
        let inbox = self.clone();
        let lane = session.clone();
        let owned = session.clone();
        let replied = move |_: Result<Reply, ExecuteError>| {
            inbox.forget(&owned, epoch);
            done(Err(InboxError::Refused));
        };
        self.execute(&lane, command, Box::new(replied));
    }

    /// Ends the session's connection. Its will is dropped or becomes due. The session ends, or
    /// waits for its client to return. After an error, also an unknown outcome, this can safely be
    /// called again.
    pub fn detach(&self, session: &SessionRef, how: Detach, done: Then<Result<(), InboxError>>) {
        let key = session.key();
        let online = &self.hub().online;
        if !online.contains(&key) {
            return done(Ok(())); // Already detached, or nothing is stored.
        }
        let stamp = self.hub().clock.stamp();
        let report = match (
            how.report,
            online.leave(&key, session.epoch, stamp.millis()),
        ) {
            (
                EndReport::Now {
                    reason,
                    reason_code,
                },
                Some(ended_ms),
            ) => EndReport::Earlier {
                reason,
                reason_code,
                ended_ms,
            },
            (report, _) => report,
        };
        let drops_when_stopping = (session.tenant.settings.load()).no_lwt_when_server_shutting_down;
        let command = Command::Detach(Box::new(store::Detach {
            session: key.clone(),
            epoch: session.epoch,
            stamp,
            will: WillFate::of(how.cause, drops_when_stopping),
            expiry_seconds: how.expiry_seconds,
            sent_before: Some(how.sent_before),
            routed: how.routed,
            report: store::AtEnd(Some(report)),
        }));
        let inbox = self.clone();
        let (lane, epoch) = (key.clone(), session.epoch);
        let replied = move |result: Result<Reply, ExecuteError>| match result {
            Ok(Reply::Done) => {
                inbox.forget(&key, epoch);
                done(Ok(()));
            }
            Ok(reply) => {
                inbox.forget(&key, epoch);
                done(Err(refusal(&reply)));
            }
            Err(error) => done(Err(error.into())),
        };
        self.execute(&lane, command, Box::new(replied));
    }

    fn forget(&self, session: &SessionKey, epoch: u64) {
        if self.hub().online.remove(session, epoch) {
            self.hub().reporting.metrics.online.add(-1);
        }
    }
}

fn opened(attached: Attached, held: Held) -> Opened {
    let incarnation = attached.incarnation;
    let inbound = attached.inbound.into_iter();
    Opened {
        session_present: attached.session_present,
        is_untold: attached.is_untold,
        is_marked: attached.is_marked,
        has_tenant_limits: attached.has_tenant_limits,
        epoch: attached.epoch,
        incarnation,
        earlier_wills: Vec::new(),
        is_durable: attached.is_durable,
        subscriptions: held.all,
        are_routes_confirmed: held.is_routed,
        owed: held.owed,
        seated: held.seated,
        inbound: inbound
            .map(|(packet_id, generation, is_routed)| InboundId {
                packet_id,
                key: RoutingKey {
                    session: incarnation,
                    packet_id,
                    generation,
                },
                is_routed,
                // [`Inbox::begin_inbound`] returns these two when the client repeats the publish.
                begun: Hlc::default(),
                picks: Vec::new(),
            })
            .collect(),
        released: attached.released,
        reserved: attached.reserved,
        next_seq: attached.first_seq,
        queue_end: attached.next_seq,
    }
}
