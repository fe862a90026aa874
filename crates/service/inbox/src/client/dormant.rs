//! How a connection stores which subscriptions are dormant, and which entries are held for them.

use bifrust_kv::{ExecuteError, Then};
use bifrust_model::TopicFilter;

use super::{Inbox, refusal};
use crate::store::{Command, Hold, Reply, ReserveId, SetDormant};
use crate::{DormantMark, InboxError, ReservedId, SessionRef};

impl Inbox {
    /// Gives subscriptions this mark; `None` wakes them. They go on collecting messages in both states.
    pub fn set_dormant(
        &self,
        session: &SessionRef,
        mut filters: Vec<TopicFilter>,
        mark: Option<DormantMark>,
        done: Then<Result<(), InboxError>>,
    ) {
        let window = bifrust_kv::admission_window(&self.inner.weights);
        let command = Command::SetDormant(SetDormant {
            session: session.key(),
            epoch: session.epoch,
            filters: filters.split_off(filters.len().saturating_sub(window)),
            mark,
        });
        let (inbox, again) = (self.clone(), session.clone());
        let replied = move |result: Result<Reply, ExecuteError>| match result {
            Ok(Reply::Done) if filters.is_empty() => done(Ok(())),
            Ok(Reply::Done) => inbox.set_dormant(&again, filters, mark, done),
            Ok(reply) => done(Err(refusal(&reply))),
            Err(error) => done(Err(error.into())),
        };
        self.execute_change(&session.key(), command, Box::new(replied));
    }

    /// Holds (true) or releases (false) unsent entries. `done` gets the numbers of those that have left the queue
    /// meanwhile. The connection has sent no entry from `sent_before` on, and sends none until `done` runs.
    pub fn hold(
        &self,
        session: &SessionRef,
        marks: Vec<(u64, bool)>,
        sent_before: u64,
        done: Then<Result<Vec<u64>, InboxError>>,
    ) {
        let command = Command::Hold(Hold {
            session: session.key(),
            epoch: session.epoch,
            sent_before,
            marks,
        });
        self.change_entries(session, command, done);
    }

    /// Whether all nodes know [`Self::reserve_id`].
    pub fn can_reserve_ids(&self) -> bool {
        self.hub().marks_losses()
    }

    /// Stores the packet identifier of an entry, in place of the session's former reservation, whose entry must be finished.
    /// The result names the entry if it is no longer in the queue.
    pub fn reserve_id(
        &self,
        session: &SessionRef,
        reserved: ReservedId,
        done: Then<Result<Vec<u64>, InboxError>>,
    ) {
        let command = Command::ReserveId(ReserveId {
            session: session.key(),
            epoch: session.epoch,
            reserved,
        });
        self.change_entries(session, command, done);
    }

    fn change_entries(
        &self,
        session: &SessionRef,
        command: Command,
        done: Then<Result<Vec<u64>, InboxError>>,
    ) {
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(match result {
                Ok(Reply::Gone(gone)) => Ok(gone),
                Ok(reply) => Err(refusal(&reply)),
                Err(error) => Err(error.into()),
            });
        };
        self.execute_change(&session.key(), command, Box::new(replied));
    }

    /// Announces that the connection reads entries below `sent_before` again. Those that it has in flight must then
    /// neither expire nor move to another member of their group.
    pub fn rewind(&self, session: &SessionRef, sent_before: u64) {
        self.hub()
            .online
            .raise_sent_before(&session.key(), session.epoch, sent_before);
    }
}
