//! What the connection of a member does with the queue of its group.

use std::time::Duration;

use bifrust_kv::{Then, Wire as _};
use bifrust_model::{Hlc, TopicFilter};
use bifrust_session_dict::ConnectionRef;

use super::Inbox;
use crate::server::Task;
use crate::store::group::{Action, GroupAnswer, GroupQuery, GroupReply, HeadRow, MemberRow};
use crate::store::{Command, MarkSeated};
use crate::{
    Backlog, FoundQueue, InboxError, Leave, PartitionKey, Report, SeatKey, SeatRef, SeatReply,
    SessionRef,
};

impl Inbox {
    /// Reads the options of a group's queue; `None` if it has none. If it has one, a persistent session records that it may
    /// have seats in the group, which [`Opened::seated`](crate::Opened::seated) tells its next connections. `is_marked`
    /// says that it has done so before.
    pub fn find_group(
        &self,
        session: &SessionRef,
        filter: &TopicFilter,
        is_marked: bool,
        done: Then<Result<Option<FoundQueue>, InboxError>>,
    ) {
        let stored = self
            .hub()
            .online
            .session_state(&session.key(), session.epoch);
        let marks = !is_marked && stored.is_some();
        let key = PartitionKey::first(session.tenant.number, filter.clone());
        // No row has the incarnation 0.
        let member = SeatKey {
            incarnation: stored.map_or(0, |it| it.incarnation),
            client: session.client.clone(),
        };
        let (inbox, session, filter) = (self.clone(), session.clone(), filter.clone());
        let read = move |answer| {
            let found = match answer {
                Ok(GroupAnswer::Member { head, row }) => head
                    .filter(|it| !it.declared.is_deleted)
                    .map(|head| found_queue(&head, row)),
                other => {
                    return done(Err(other
                        .err()
                        .map_or(InboxError::Unknown, InboxError::from)));
                }
            };
            if !marks || found.is_none() {
                return done(Ok(found));
            }
            let marked = move |result: Result<(), _>| done(result.map(|()| found));
            inbox.mark_seated(&session, filter, true, Box::new(marked));
        };
        self.groups().query(
            &key,
            GroupQuery::Member {
                key: key.clone(),
                member,
            },
            Box::new(read),
        );
    }

    /// Records that a persistent session has no seats in a group from which it has unsubscribed. If this is lost, the
    /// session's next connection repeats it.
    pub fn forget_seats(&self, session: &SessionRef, filter: TopicFilter) {
        self.mark_seated(session, filter, false, Box::new(drop));
    }

    fn mark_seated(
        &self,
        session: &SessionRef,
        filter: TopicFilter,
        is_seated: bool,
        done: Then<Result<(), InboxError>>,
    ) {
        let (key, epoch) = (session.key(), session.epoch);
        let command = MarkSeated {
            session: key.clone(),
            epoch,
            filter,
            is_seated,
        };
        self.expect_done(&key, Command::MarkSeated(command), done);
    }

    /// The entries of the session's own queue below this number may have been sent by an earlier connection.
    pub fn sent_before(&self, session: &SessionRef) -> u64 {
        let state = self
            .hub()
            .online
            .session_state(&session.key(), session.epoch);
        state.map_or(0, |state| state.sent_before)
    }

    /// Gives the session's seat in a partition to this connection. After an error, the call can be repeated.
    pub fn join_partition(
        &self,
        key: &PartitionKey,
        seat: SeatRef,
        (connection, is_persistent): (ConnectionRef, bool),
        done: Then<Result<SeatReply, InboxError>>,
    ) {
        // Before the seat is stored: seats of other nodes count as left behind on a node without a cluster.
        let _ = self.hub().node.set(connection.node);
        self.call_seat(
            None,
            key,
            Action::Join {
                seat,
                connection,
                is_persistent,
            },
            done,
        );
    }

    /// Stores outcomes and the offer of a seat. The loans that this allows are pushed. After an error, the next report
    /// has to contain these outcomes again. In a cluster, the report may `wait` this long for other commands.
    pub fn report_seat(
        &self,
        wait: Option<Duration>,
        key: &PartitionKey,
        seat: SeatRef,
        report: Report,
        done: Then<Result<SeatReply, InboxError>>,
    ) {
        self.call_seat(wait, key, Action::Report { seat, report }, done);
    }

    /// Gives up a seat. `done` runs after the first attempt. If that has failed, the service repeats it.
    pub fn leave_partition(&self, key: &PartitionKey, seat: SeatRef, leave: Leave, done: Then<()>) {
        let command = self
            .hub()
            .group_command(key.clone(), Action::Leave { seat, leave });
        let (hub, again) = (
            self.inner.hub.clone(),
            Task::LeaveGroup(key.clone(), command.encode()),
        );
        let replied = move |result: Result<_, _>| {
            if result.is_err() {
                hub.timer.add_now(again);
            }
            done(());
        };
        self.groups()
            .execute_command(key, command, Box::new(replied));
    }

    fn call_seat(
        &self,
        wait: Option<Duration>,
        key: &PartitionKey,
        action: Action,
        done: Then<Result<SeatReply, InboxError>>,
    ) {
        let replied = move |result: Result<GroupReply, _>| {
            done(match result {
                Ok(GroupReply::Seat(reply)) => Ok(reply),
                Ok(_) => Err(InboxError::Unknown),
                Err(error) => Err(InboxError::from(error)),
            });
        };
        let command = self.hub().group_command(key.clone(), action);
        self.groups()
            .execute_within(wait, key, command, Box::new(replied));
    }
}

fn found_queue(head: &HeadRow, row: Option<MemberRow>) -> FoundQueue {
    let declaration = head.declared.declaration;
    let is_left = declaration.is_automatic
        && head.members.subscribed == 0
        && (head.messages > 0 || declaration.partitions > 1);
    let backlog = row.filter(|_| is_left).and_then(|row| {
        Some(Backlog {
            options: row.options,
            until: Hlc(row.left_at?),
        })
    });
    FoundQueue {
        declaration,
        backlog,
    }
}
