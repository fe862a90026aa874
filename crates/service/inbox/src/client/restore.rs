//! What the restore of a session needs beside the calls of connections.

use std::sync::Arc;

use bifrust_kv::{Ack, ExecuteError, Then};
use bifrust_model::SessionKey;

use super::{Inbox, refusal};
use crate::saved::SavedMessage;
use crate::schema::Prefix;
use crate::store::{self, Answer, AtEnd, Command, Due, Insert, Query, Reply, Target};
use crate::{InboxError, Queued, SessionRef};

/// A session that expires within this many milliseconds counts as ending.
const ENDS_WITHIN_MS: u64 = 2_000;

/// Whether a client has a persistent session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// It has none.
    Absent,
    /// It has one.
    Present,
    /// Its connection was lost with its node, or the session is about to expire. It may end at once, so ask again.
    Unsettled,
}

impl Inbox {
    /// Finds out whether the client has a persistent session.
    pub fn look_up(&self, session: &SessionKey, done: Then<Result<Lookup, InboxError>>) {
        let prefix = Prefix::new(session);
        let query = Query::Deadlines {
            from: Some(prefix.due_session()),
            limit: 1,
            until: AtEnd(None),
        };
        let (inbox, session) = (self.clone(), session.clone());
        let answered = move |answer| {
            let Ok(Answer::Deadlines { found, .. }) = answer else {
                return done(Err(InboxError::Refused));
            };
            let deadline = found.into_iter().find_map(|(of, due)| match due {
                Due::Session(deadline) if of == session => Some(deadline),
                _ => None,
            });
            done(Ok(match deadline {
                None => Lookup::Absent,
                Some(deadline) => {
                    let hub = inbox.hub();
                    let soon_ms = hub.clock.now_ms() + ENDS_WITHIN_MS;
                    let is_ending = deadline.due_ms.is_some_and(|at_ms| at_ms < soon_ms);
                    let is_lost = (deadline.owner).is_some_and(|owner| hub.may_be_lost(&owner));
                    if is_ending || is_lost {
                        Lookup::Unsettled
                    } else {
                        Lookup::Present
                    }
                }
            }));
        };
        let client = &self.inner.client;
        client.query(prefix.as_bytes(), query, Box::new(answered));
    }

    /// Adds messages from a backup to the queue of a session whose connection is `session`, in order and as many as
    /// fit. They must have QoS 1 or 2.
    pub fn insert_saved(
        &self,
        session: &SessionRef,
        messages: Vec<SavedMessage>,
        done: Then<Result<Queued, InboxError>>,
    ) {
        let entries = messages.into_iter();
        let entries = entries.map(|saved| (saved.0.header, saved.0.message));
        let key = session.key();
        let command = Command::InsertRetained(store::InsertRetained {
            session: key.clone(),
            epoch: session.epoch,
            bounds: self.hub().bounds(&session.tenant),
            messages: entries.collect(),
        });
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(match result {
                Ok(Reply::Taken { taken, end }) => Ok(Queued { taken, end }),
                Ok(reply) => Err(refusal(&reply)),
                Err(error) => Err(error.into()),
            });
        };
        self.execute(&key, command, Box::new(replied));
    }

    /// Adds a message from a backup to the queue of a session without a connection, if the queue has room and the
    /// tenant's settings allow it. This is how messages of QoS 0 get there.
    pub fn insert_saved_offline(
        &self,
        session: &SessionRef,
        incarnation: u64,
        message: SavedMessage,
        done: Then<Result<(), InboxError>>,
    ) {
        let tenant = session.tenant.number;
        let command = Command::Insert(Insert {
            tenant,
            message: Arc::clone(&message.0.message),
            key: None,
            bounds: self.hub().bounds(&session.tenant),
            targets: vec![Target {
                client: session.client.clone(),
                incarnation,
                header: message.0.header,
            }],
            is_stored_once: Default::default(),
        });
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(result.map(|_| ()).map_err(InboxError::from));
        };
        let key = Prefix::new(&session.key());
        let client = &self.inner.client;
        client.execute(
            tenant,
            key.as_bytes(),
            command,
            Ack::Durable,
            Box::new(replied),
        );
    }
}
