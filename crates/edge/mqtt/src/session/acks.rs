//! Answers to the client that wait for something. They are sent in the order in which the requests
//! arrived (MQTT-4.6.0-2 to -4), even if a later one is ready first.

use bifrust_mqtt_codec::ReasonCode;

use super::fifo::Fifo;

/// The type of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AckKind {
    Puback,
    Pubrec,
    Pubcomp,
    Suback(Vec<ReasonCode>),
    Unsuback(Vec<ReasonCode>),
}

/// An answer that can be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) packet_id: u16,
    pub(crate) kind: AckKind,
    pub(crate) reason: ReasonCode,
}

#[derive(Debug)]
struct Entry {
    answer: Answer,
    state: State,
    since_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Ready,
    /// There will be no answer, because the outcome of the request is unknown.
    GivenUp,
}

/// Answers in the order of their requests. A token identifies an answer until it is sent.
#[derive(Debug, Default)]
pub(crate) struct Acks {
    entries: Fifo<Entry>,
    first: u64,
}

impl Acks {
    /// Reserves the place of an answer and returns its token.
    pub(crate) fn wait(&mut self, packet_id: u16, kind: AckKind, now_ms: u64) -> u64 {
        let token = self.first + self.entries.len() as u64;
        self.entries.push_back(Entry {
            answer: Answer {
                packet_id,
                kind,
                reason: ReasonCode::SUCCESS,
            },
            state: State::Waiting,
            since_ms: now_ms,
        });
        token
    }

    /// Sets the reason code of an answer, which can now be sent. Ignores tokens of sent answers.
    pub(crate) fn ready(&mut self, token: u64, reason: ReasonCode) {
        if let Some(entry) = self.entry(token) {
            entry.answer.reason = reason;
            entry.state = State::Ready;
        }
    }

    /// The same for answers with several reason codes.
    pub(crate) fn ready_with(&mut self, token: u64, kind: AckKind) {
        if let Some(entry) = self.entry(token) {
            entry.answer.kind = kind;
            entry.state = State::Ready;
        }
    }

    /// Marks an answer that will never be sent. Those behind it are not sent either.
    pub(crate) fn give_up(&mut self, token: u64) {
        if let Some(entry) = self.entry(token) {
            entry.state = State::GivenUp;
        }
    }

    /// Whether a SUBACK or UNSUBACK waits.
    pub(crate) fn has_request(&self) -> bool {
        let mut entries = (0..self.entries.len()).filter_map(|at| self.entries.get(at));
        entries.any(|entry| {
            !matches!(
                entry.answer.kind,
                AckKind::Puback | AckKind::Pubrec | AckKind::Pubcomp
            )
        })
    }

    /// Whether the oldest answer belongs to a publish.
    pub(crate) fn waits_for_publish(&self) -> bool {
        self.entries.front().is_some_and(|entry| {
            !matches!(entry.answer.kind, AckKind::Suback(_) | AckKind::Unsuback(_))
        })
    }

    /// Drops the oldest answers up to the first one that still waits.
    pub(crate) fn drop_decided(&mut self) {
        while let Some(entry) = self.entries.front()
            && entry.state != State::Waiting
        {
            self.first += 1;
            self.entries.pop_front();
        }
    }

    /// The packet identifier and type of the answer with this token.
    pub(crate) fn get(&self, token: u64) -> Option<&Answer> {
        let at = usize::try_from(token.checked_sub(self.first)?).ok()?;
        self.entries.get(at).map(|entry| &entry.answer)
    }

    fn entry(&mut self, token: u64) -> Option<&mut Entry> {
        let at = usize::try_from(token.checked_sub(self.first)?).ok()?;
        self.entries.get_mut(at)
    }

    /// Takes the oldest answer if it can be sent.
    pub(crate) fn pop(&mut self) -> Option<Answer> {
        if self.entries.front()?.state != State::Ready {
            return None;
        }
        self.first += 1;
        let entry = self.entries.pop_front()?;
        match entry.answer.kind {
            AckKind::Puback | AckKind::Pubrec | AckKind::Pubcomp => self.entries.trim(),
            // Connections that only subscribe keep no memory for further answers.
            AckKind::Suback(_) | AckKind::Unsuback(_) => self.entries.release(),
        }
        Some(entry.answer)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Since when the oldest answer waits.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_leave_in_order_of_arrival() {
        let mut acks = Acks::default();
        let first = acks.wait(1, AckKind::Puback, 5);
        let second = acks.wait(2, AckKind::Pubrec, 6);
        acks.ready(second, ReasonCode::QUOTA_EXCEEDED);
        assert_eq!(acks.pop(), None);
        assert_eq!(acks.oldest_ms(), Some(5));
        acks.ready(first, ReasonCode::SUCCESS);
        assert_eq!(acks.pop().unwrap().packet_id, 1);
        let answer = acks.pop().unwrap();
        assert_eq!(
            (answer.packet_id, answer.reason),
            (2, ReasonCode::QUOTA_EXCEEDED)
        );
        assert!(acks.is_empty());
        acks.ready(first, ReasonCode::SUCCESS);
        assert_eq!(acks.wait(3, AckKind::Puback, 7), 2, "tokens go on");
    }

    #[test]
    fn an_answer_that_never_comes_holds_back_those_behind_it() {
        let mut acks = Acks::default();
        let lost = acks.wait(1, AckKind::Puback, 0);
        let known = acks.wait(2, AckKind::Puback, 0);
        let open = acks.wait(3, AckKind::Puback, 0);
        acks.give_up(lost);
        acks.ready(known, ReasonCode::SUCCESS);
        assert_eq!(acks.pop(), None);
        acks.drop_decided();
        assert_eq!(acks.get(open).unwrap().packet_id, 3);
        assert_eq!(acks.len(), 1);
    }
}
