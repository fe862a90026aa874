//! Reads that show everything acknowledged before them (Raft's ReadIndex): a quorum confirms that
//! this replica still leads, and the rows include all entries that were committed when it asked.

use std::collections::VecDeque;

use bifrust_planted::{planted, ranges::Fault};

use super::handle::PendingRead;
use super::{Output, Replica};
use crate::{Coprocessor, ExecuteError};

/// Questions to the quorum that may be unanswered; later reads share the next one. A question costs as much as many reads.
const QUESTIONS_MAX: usize = 1;

/// Waiting reads, grouped by the question that they share.
#[derive(Default)]
pub(super) struct Reads {
    last: u64,
    /// The term in which the questions were asked; `None` if this replica does not lead.
    term: Option<u64>,
    questions: VecDeque<(u64, Vec<PendingRead>)>,
    /// With the index that has to be applied first.
    confirmed: Vec<(u64, Vec<PendingRead>)>,
}

impl Reads {
    /// Number of the last question.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn is_empty(&self) -> bool {
        self.questions.is_empty() && self.confirmed.is_empty()
    }

    pub(super) fn confirm(&mut self, number: u64, index: u64) {
        // Answers come in order. A question that is skipped was asked in an earlier term.
        while let Some((question, waiting)) = self.questions.pop_front_if(|one| one.0 <= number) {
            if question == number {
                self.confirmed.push((index, waiting));
            }
        }
    }
}

impl<C: Coprocessor> Replica<C> {
    pub(super) fn confirm_reads(&mut self) {
        let term = self.group.leads().then(|| self.group.state().term);
        if std::mem::replace(&mut self.reads.term, term) != term {
            // The group has forgotten these questions, and an unanswered one would block all further reads.
            self.reads.questions.clear();
            self.reads.confirmed.clear();
        }
        if self.is_about_to_lead() {
            return;
        }
        if !self.group.leads() {
            return self.handle.take_reads().into_iter().for_each(drop);
        }
        if !self.is_leading() || self.reads.questions.len() >= QUESTIONS_MAX {
            return;
        }
        let waiting = self.handle.take_reads();
        if waiting.is_empty() {
            return;
        }
        if planted(Fault::ReadsUnconfirmed) {
            self.reads.confirmed.push((0, waiting));
            return;
        }
        self.reads.last += 1;
        self.reads.questions.push_back((self.reads.last, waiting));
        self.group.confirm(self.reads.last);
    }

    /// Whether reads wait for a question that may be asked now.
    pub(super) fn has_unasked_reads(&self) -> bool {
        self.is_leading() && self.reads.questions.len() < QUESTIONS_MAX && self.handle.has_reads()
    }

    /// Whether [`Self::permit_reads`] would permit any.
    pub(super) fn has_permitted_reads(&self) -> bool {
        let mut confirmed = self.reads.confirmed.iter();
        confirmed.any(|(index, _)| *index <= self.applied.index)
    }

    /// Permits the reads whose entries are in the rows.
    pub(super) fn permit_reads(&mut self, out: &mut Output) {
        let applied = self.applied.index;
        let confirmed = self.reads.confirmed.extract_if(.., |one| one.0 <= applied);
        for waiting in confirmed.flat_map(|(_, waiting)| waiting) {
            let may = if waiting.boundary == self.descriptor.boundary {
                Ok(())
            } else {
                Err(ExecuteError::Elsewhere)
            };
            out.then.push(Box::new(move || waiting.call(may)));
        }
    }
}
