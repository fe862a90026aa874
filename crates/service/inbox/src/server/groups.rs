//! The leader's work on the queues of groups, and what a node remembers about them.

mod backlog;
mod effects;
mod expiry;
mod full;
mod left_out;
mod losses;
mod members;
mod publishers;
mod review;
mod settle;
mod trim;
mod watch;
mod watch_memory;

use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::QueueRoute;
use bifrust_kv::{Client, ExecuteError, QueryError, Then};
use bifrust_model::Message;
use bifrust_planted::{planted, ranges::Fault};

pub use backlog::{BACKLOG_STEP_MS, BACKLOG_STEPS};
pub(crate) use effects::Lending;
pub(crate) use full::FullGroups;
pub(crate) use left_out::LeftOut;
pub(crate) use watch::Watched;

use super::Hub;
use crate::PartitionKey;
use crate::gather::{Start, gather};
use crate::schema::GroupPrefix;
use crate::store::group::{
    Action, GroupAnswer, GroupCommand, GroupQuery, GroupReply, HeadRow, PartitionState,
};
use crate::store::{Answer, Command, Query, Reply, Store};

/// Sends commands and queries to the partitions of groups.
#[derive(Clone)]
pub(crate) struct Groups {
    pub(crate) hub: Arc<Hub>,
    pub(crate) client: Client<Store>,
}

impl Hub {
    #[inline]
    pub(crate) fn tracks_origins(&self) -> bool {
        self.tenants.cluster_version() >= bifrust_versions::HISTORY_ORIGINS
    }

    pub(crate) fn group_command(&self, key: PartitionKey, action: Action) -> Command {
        Command::Group(Box::new(GroupCommand {
            key,
            now_ms: self.expiry_time_ms(),
            work_max: self.group_work_max,
            has_safeguards: true,
            tracks_origins: self.tracks_origins(),
            action,
        }))
    }
}

impl Groups {
    pub(crate) fn execute(
        &self,
        key: &PartitionKey,
        action: Action,
        done: Then<Result<GroupReply, ExecuteError>>,
    ) {
        self.execute_command(key, self.hub.group_command(key.clone(), action), done);
    }

    pub(crate) fn execute_command(
        &self,
        key: &PartitionKey,
        command: Command,
        done: Then<Result<GroupReply, ExecuteError>>,
    ) {
        self.execute_within(None, key, command, done);
    }

    /// Like [`Self::execute_command`], for a command that may `wait` for others.
    pub(crate) fn execute_within(
        &self,
        wait: Option<Duration>,
        key: &PartitionKey,
        command: Command,
        done: Then<Result<GroupReply, ExecuteError>>,
    ) {
        let replied = move |result: Result<Reply, _>| {
            done(result.map(|reply| match reply {
                Reply::Group(reply) => reply,
                _ => GroupReply::Done,
            }));
        };
        let prefix = GroupPrefix::new(key);
        (self.client).execute_within(
            wait,
            key.tenant,
            prefix.as_bytes(),
            command,
            Box::new(replied),
        );
    }

    pub(crate) fn query(
        &self,
        key: &PartitionKey,
        query: GroupQuery,
        done: Then<Result<GroupAnswer, QueryError>>,
    ) {
        let answered = move |answer| match answer {
            Ok(Answer::Group(answer)) => done(Ok(answer)),
            Ok(_) => done(Err(QueryError::Failed)),
            Err(error) => done(Err(error)),
        };
        (self.client).query(
            GroupPrefix::new(key).as_bytes(),
            Query::Group(query),
            Box::new(answered),
        );
    }

    /// Reads the head of a partition. `None` if the partition does not exist or is being deleted.
    pub(crate) fn head(&self, key: &PartitionKey, done: Then<Result<Option<HeadRow>, QueryError>>) {
        let answered = move |answer| match answer {
            Ok(GroupAnswer::Head(head)) => done(Ok(head.filter(|head| !head.declared.is_deleted))),
            other => done(Err(other.err().unwrap_or(QueryError::Failed))),
        };
        self.query(key, GroupQuery::Head(key.clone()), Box::new(answered));
    }

    pub(crate) fn state(
        &self,
        key: &PartitionKey,
        counts_loans: bool,
        done: Then<Result<Option<Box<PartitionState>>, QueryError>>,
    ) {
        let answered = move |answer| match answer {
            Ok(GroupAnswer::State(state)) => done(Ok(state)),
            other => done(Err(other.err().unwrap_or(QueryError::Failed))),
        };
        self.query(
            key,
            GroupQuery::State {
                key: key.clone(),
                counts_loans,
            },
            Box::new(answered),
        );
    }

    /// Reads the first `partitions` of a group, and leaves out those that do not exist.
    pub(crate) fn states(
        &self,
        first: &PartitionKey,
        partitions: u8,
        counts_loans: bool,
        done: Then<Result<Vec<PartitionState>, QueryError>>,
    ) {
        let (groups, keys) = (
            self.clone(),
            (0..partitions).map(|number| first.with_number(number)),
        );
        let read: Start<PartitionKey, _> =
            Arc::new(move |key, done| groups.state(&key, counts_loans, done));
        let combine = move |states: Vec<Result<Option<Box<PartitionState>>, _>>| {
            done(
                states
                    .into_iter()
                    .filter_map(|it| it.map(|state| state.map(|state| *state)).transpose())
                    .collect(),
            );
        };
        gather(keys.collect(), read, Box::new(combine));
    }
}

/// The number that chooses the lane of a message. The lower half of the hash has chosen its partition.
pub(crate) fn lane_hash(route: QueueRoute, message: &Message) -> u32 {
    let mixed = if planted(Fault::OrderedGroupsMixed) {
        message.stamp.millis() as u32
    } else {
        0
    };
    (route.order().hash(message) >> 32) as u32 ^ mixed
}
