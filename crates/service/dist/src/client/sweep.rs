//! Removes the routes to live sessions of nodes whose process has ended. Until then such routes cost a little for each
//! message, and count as members of their groups.

use bifrust_kv::{Ack, Bounds, ExecuteError};
use bifrust_model::{Incarnation, NodeId};
use bytes::Bytes;

use super::{Dist, OWN_LANE};
use crate::schema::command::Command;
use crate::store::{Answer, EndedQuery, Query};

/// Routes read per step.
const STEP_ROWS: usize = 10_000;

/// A search for the routes of a node's incarnations before `before`. If it fails, the next leader of the range finds
/// the routes again.
pub(super) struct Sweep {
    pub(super) dist: Dist,
    pub(super) node: NodeId,
    pub(super) before: Incarnation,
    pub(super) keys: Bounds,
}

impl Sweep {
    pub(super) fn start(self) {
        let first = self.keys.start.clone();
        self.search(Some(first));
    }

    fn search(self, from: Option<Bytes>) {
        let Some(from) = from.filter(|from| self.keys.contains(from)) else {
            return;
        };
        let query = Query::Ended(EndedQuery {
            node: self.node,
            before: self.before,
            from: from.clone(),
            rows_max: STEP_ROWS,
        });
        let dist = self.dist.clone();
        let go_on = move |answer| match answer {
            Ok((Answer::Ended { keys, next }, end)) => self.remove(keys, next.or(end)),
            Ok(_) => tracing::error!(
                "the search for routes of ended connections got an answer of the wrong type"
            ),
            Err(error) => {
                tracing::warn!(node = %self.node, %error, "could not search for routes of a node's ended connections");
            }
        };
        dist.0.range.ask_range(&from, query, Box::new(go_on));
    }

    fn remove(self, keys: Vec<Bytes>, next: Option<Bytes>) {
        let Some(first) = keys.first().cloned() else {
            return self.search(next);
        };
        let (dist, swept) = (self.dist.clone(), keys.clone());
        let go_on = move |result: Result<_, ExecuteError>| {
            if let Err(error) = result {
                tracing::warn!(node = %self.node, %error, "could not delete routes of a node's ended connections");
                return;
            }
            self.dist.0.indexes.removed(swept);
            self.search(next);
        };
        let command = Command::Sweep { keys };
        (dist.0.range).change(OWN_LANE, &first, command, Ack::Applied, Box::new(go_on));
    }
}
