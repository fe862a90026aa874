//! Commands of a stream that arrive together, and are answered together.

use std::sync::Arc;

use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;
use parking_lot::Mutex;

use super::Handle;
use crate::sender::Answer;
use crate::stream::{Mark, Span};
use crate::{Coprocessor, ExecuteError, Then, Wire};

/// The outcomes of a frame's commands.
struct Outcomes<C: Coprocessor> {
    handle: Handle<C>,
    open: Mutex<Option<Open<C>>>,
}

/// A frame that is not answered yet.
struct Open<C: Coprocessor> {
    answer: Answer<C::Reply>,
    /// Number of commands without an outcome.
    left: usize,
    done: Then<Answer<C::Reply>>,
}

impl<C: Coprocessor> Handle<C> {
    /// Proposes the next commands of a [stream](crate::stream), in order. `done` is called once all
    /// have an outcome. The answer does not name the leader. If the disk is nearly full, only
    /// commands that free space are accepted.
    pub fn execute_frame(
        &self,
        commands: Vec<(Mark, Span, Bytes)>,
        is_disk_full: bool,
        done: Then<Answer<C::Reply>>,
    ) {
        let unknown = |_: &_| Err(ExecuteError::Unknown);
        let answer = Answer {
            outcomes: commands.iter().map(unknown).collect(),
            bounds: None,
            leader: None,
        };
        if commands.is_empty() {
            return done(answer);
        }
        let left = commands.len();
        self.traffic.count_commands(left);
        let outcomes = Arc::new(Outcomes {
            handle: self.clone(),
            open: Mutex::new(Some(Open { answer, left, done })),
        });
        let mut proposals = Vec::with_capacity(left);
        for (place, (mark, keys, bytes)) in commands.into_iter().enumerate() {
            let outcomes = outcomes.clone();
            let done = move |outcome| outcomes.note(place, outcome);
            match C::Command::decode(bytes.clone()) {
                Err(_) if planted(Fault::NewerCommandsRefused) => done(Err(ExecuteError::Full)),
                // This node runs an older version; another one may understand the command.
                Err(_) => done(Err(ExecuteError::Stopping)),
                Ok(command) if is_disk_full && !C::frees_space(&command) => {
                    done(Err(ExecuteError::Full));
                }
                Ok(command) => {
                    let key_of = |unit| C::key_of_work(&command, unit);
                    self.traffic.count_work(C::work(&command), &keys, key_of);
                    proposals.push(self.next(mark, &keys, command, bytes, Box::new(done)));
                }
            }
        }
        self.offer_all(proposals);
    }
}

impl<C: Coprocessor> Outcomes<C> {
    fn note(&self, place: usize, outcome: Result<C::Reply, ExecuteError>) {
        let mut open = self.open.lock();
        let Some(found) = open.as_mut() else {
            return;
        };
        if matches!(outcome, Err(ExecuteError::Elsewhere)) && found.answer.bounds.is_none() {
            // This runs on the thread of the replica, so these are the bounds that it looked at.
            found.answer.bounds = Some(self.handle.bounds());
        }
        if let Some(known) = found.answer.outcomes.get_mut(place) {
            *known = outcome;
        }
        found.left -= 1;
        if found.left == 0
            && let Some(Open { answer, done, .. }) = open.take()
        {
            drop(open);
            done(answer);
        }
    }
}
