//! What a sender does, step by step. The simulation checks what it promises.

use bytes::Bytes;

use super::{Sender, State, Transmission};
use crate::memory::Memory;
use crate::parcel::{Done, Outcome, Parcel};
use crate::terms::Terms;
use crate::wire::Answer;

struct Bed {
    sender: Sender<u32>,
    /// Whether parcels wait for a silent node.
    waits: bool,
    done: Vec<Done<u32>>,
    now_ms: u64,
}

impl Bed {
    fn new() -> Self {
        Self {
            sender: Sender::new(Terms::PUBLISHES, Memory::new(1 << 20), 1),
            waits: false,
            done: Vec::new(),
            now_ms: 5_000,
        }
    }

    fn push(&mut self, tenant: u64, waiter: u32) {
        let parcel = Parcel {
            tenant,
            messages: 1,
            body: Bytes::from(vec![0; 100]),
            waits: self.waits,
        };
        let (now_ms, done) = (self.now_ms, &mut self.done);
        self.sender.push(now_ms, parcel, waiter, done);
    }

    fn poll(&mut self) -> Option<Transmission> {
        self.sender.poll(self.now_ms, &mut self.done)
    }

    /// Answers with the present time as the token.
    fn answer(&mut self, to: &Transmission, next: u64) {
        let answer = Answer {
            session: 1,
            next,
            token: self.now_ms,
            ..Answer::default()
        };
        let (now_ms, done) = (self.now_ms, &mut self.done);
        self.sender.handle_answer(now_ms, to.id, answer, done);
    }

    /// Lets time pass while nothing is to be sent.
    fn wait_until(&mut self, until_ms: u64) {
        while self.now_ms < until_ms {
            self.now_ms = self.sender.due_ms().min(until_ms);
            assert!(self.poll().is_none());
        }
    }

    /// Lets time pass until the sender asks whether the other node is there.
    fn question(&mut self) -> Transmission {
        loop {
            self.now_ms = self.sender.due_ms();
            if let Some(question) = self.poll() {
                assert_eq!(question.head.sequence, 0);
                return question;
            }
        }
    }

    fn fail(&mut self, what: &Transmission) {
        let (now_ms, done) = (self.now_ms, &mut self.done);
        self.sender.handle_failure(now_ms, what.id, done);
    }

    /// A sender that has a token.
    fn connected() -> Self {
        let mut bed = Self::new();
        bed.push(0, 0);
        let question = bed.poll().unwrap();
        assert_eq!(question.head.sequence, 0);
        assert!(bed.poll().is_none());
        bed.answer(&question, 0);
        let first = bed.poll().unwrap();
        bed.answer(&first, 2);
        assert_eq!(bed.ended(), [(0, Outcome::Handled)]);
        bed
    }

    fn ended(&mut self) -> Vec<(u32, Outcome)> {
        let done = self.done.drain(..);
        done.map(|done| (done.waiter, done.outcome)).collect()
    }
}

#[test]
fn parcels_of_one_turn_are_one_batch() {
    let mut bed = Bed::connected();
    for waiter in 1..=10 {
        bed.push(u64::from(waiter % 3), waiter);
    }
    let batch = bed.poll().unwrap();
    assert_eq!((batch.head.tenants.len(), batch.payload.len()), (10, 1_000));
    assert!(bed.poll().is_none());
    bed.answer(&batch, 3);
    assert_eq!(bed.ended().len(), 10);
    assert_eq!(bed.sender.memory.used(), 0);
}

#[test]
fn batches_of_a_broken_connection_are_sent_again_in_order() {
    let mut bed = Bed::connected();
    let send = |waiter| {
        bed.push(0, waiter);
        bed.poll().unwrap()
    };
    let sent = [1, 2, 3].map(send);
    bed.fail(&sent[1]);
    assert!(bed.poll().is_none());
    bed.now_ms += Terms::PUBLISHES.retry_ms;
    let again: Vec<_> = std::iter::from_fn(|| bed.poll()).collect();
    bed.fail(&sent[0]); // it belongs to the attempt that has failed before
    assert!(bed.poll().is_none());
    let heads =
        |list: &[Transmission]| -> Vec<_> { list.iter().map(|one| one.head.clone()).collect() };
    assert_eq!(heads(&again), heads(&sent));
    bed.answer(&again[2], 5);
    assert_eq!(
        bed.ended(),
        [1, 2, 3].map(|waiter| (waiter, Outcome::Handled))
    );
}

#[test]
fn everything_is_dropped_when_the_node_is_down_and_not_before() {
    let mut bed = Bed::connected();
    let token_came = bed.now_ms;
    bed.push(0, 1);
    let batch = bed.poll().unwrap();
    bed.wait_until(token_came + 999);
    bed.now_ms = token_came + 1_000;
    let question = bed.poll().unwrap();
    assert_eq!(question.head.sequence, 0);
    bed.push(0, 2); // waits, because the token is too old
    bed.wait_until(token_came + 2_999);
    assert_eq!(bed.ended(), []);
    assert_eq!(bed.sender.due_ms(), token_came + 3_000);
    bed.wait_until(token_came + 3_000);
    assert_eq!(bed.ended(), [(1, Outcome::Down), (2, Outcome::Down)]);
    bed.push(0, 3);
    assert_eq!(bed.ended(), [(3, Outcome::Down)]);
    bed.fail(&batch);
    bed.fail(&question);
    assert!(bed.poll().is_none());
    let question = bed.question();
    bed.answer(&question, 2);
    assert_eq!(bed.sender.state(), State::Up);
    bed.push(0, 4);
    // The receiver need not wait for the dropped batch.
    assert_eq!(bed.poll().unwrap().head.base, 3);
}

#[test]
fn crowded_tenants_wait_until_the_receiver_has_room() {
    let mut bed = Bed::connected();
    bed.push(7, 1);
    let batch = bed.poll().unwrap();
    let answer = |crowded| Answer {
        session: 1,
        next: 3,
        token: 9_000,
        is_late: false,
        crowded,
    };
    let mut done = Vec::new();
    bed.sender
        .handle_answer(bed.now_ms, batch.id, answer(vec![7]), &mut done);
    assert!(bed.sender.must_wait(7) && !bed.sender.must_wait(8));
    assert!(!bed.sender.has_relief());
    bed.now_ms = bed.sender.due_ms();
    assert_eq!(bed.now_ms, 5_000 + Terms::PUBLISHES.relief_ms);
    let question = bed.poll().unwrap();
    bed.sender
        .handle_answer(bed.now_ms, question.id, answer(vec![]), &mut done);
    assert!(bed.sender.has_relief());
    assert!(!bed.sender.must_wait(7));
    assert_eq!(bed.sender.due_ms(), u64::MAX);
}

#[test]
fn the_other_node_is_not_down_because_this_process_stood_still() {
    let terms = Terms::PUBLISHES;
    for pause_ms in [terms.down_after_ms + 100, terms.queued_max_ms + 3_000] {
        let mut bed = Bed::connected();
        bed.now_ms += 2 * terms.ask_after_ms; // The token is too old.
        bed.push(0, 1);
        let question = bed.poll().unwrap();
        bed.now_ms += pause_ms;
        assert!(bed.poll().is_none());
        assert_eq!(bed.ended(), []);
        bed.fail(&question);
        bed.now_ms += terms.retry_ms;
        let question = bed.poll().unwrap();
        bed.answer(&question, 2);
        let batch = bed.poll().unwrap();
        bed.answer(&batch, 3);
        assert_eq!(bed.ended(), [(1, Outcome::Handled)]);
    }
}

#[test]
fn messages_wait_for_a_node_that_stands_still() {
    let mut bed = Bed::connected();
    let heard = bed.now_ms;
    bed.push(0, 1);
    bed.waits = true;
    bed.push(0, 2);
    let first = bed.poll().unwrap();
    bed.now_ms += 500;
    bed.push(0, 3);
    let second = bed.poll().unwrap();
    let question = bed.question();
    bed.wait_until(heard + 3_000);
    bed.fail(&question);
    assert_eq!(bed.ended(), [(1, Outcome::Down)], "it does not wait");
    assert_eq!(bed.sender.state(), State::Silent);
    bed.push(0, 4);
    assert_eq!(bed.ended(), []);
    while bed.now_ms < heard + 11_000 {
        let question = bed.question();
        bed.fail(&question);
    }
    // The node has handled the first batch before it stood still.
    let question = bed.question();
    bed.answer(&question, 3);
    let again = bed.poll().unwrap();
    assert_eq!(again.head.sequence, second.head.sequence);
    assert!(again.head.token > first.head.token);
    assert_eq!(again.payload.len(), 100);
    let last = bed.poll().unwrap();
    assert_eq!(last.payload.len(), 100);
    bed.answer(&last, 5);
    assert_eq!(
        bed.ended(),
        [2, 3, 4].map(|waiter| (waiter, Outcome::Handled))
    );
    assert_eq!(bed.sender.memory.used(), 0);
}

#[test]
fn messages_are_dropped_when_a_node_stands_still_for_too_long() {
    let mut bed = Bed::connected();
    let heard = bed.now_ms;
    bed.waits = true;
    bed.push(0, 1);
    let _lost = bed.poll().unwrap();
    let terms = Terms::PUBLISHES;
    while bed.now_ms < heard + terms.waits_ms {
        assert!(bed.sender.memory.used() > 0);
        bed.now_ms = bed.sender.due_ms();
        if let Some(question) = bed.poll() {
            bed.fail(&question);
        }
    }
    assert_eq!(bed.sender.memory.used(), 0);
    let ends: Vec<_> = bed.done.iter().map(|done| done.outcome).collect();
    assert_eq!(ends, [Outcome::Down]);
    assert_eq!(bed.sender.state(), State::Down);
}

#[test]
fn messages_wait_longer_for_a_node_that_was_heard() {
    let mut bed = Bed::connected();
    bed.waits = true;
    bed.push(0, 1);
    let _lost = bed.poll().unwrap();
    for _ in 0..3 {
        let until_ms = bed.now_ms + 10_000;
        while bed.now_ms < until_ms {
            let question = bed.question();
            bed.fail(&question);
        }
        bed.sender.handle_heard(bed.now_ms);
    }
    let question = bed.question();
    bed.answer(&question, 2);
    assert_eq!(bed.poll().unwrap().head.sequence, 2);
}

#[test]
fn a_closed_port_ends_the_wait_of_messages_that_have_another_way() {
    let mut bed = Bed::connected();
    bed.push(0, 1);
    bed.waits = true;
    bed.push(0, 2);
    let lost = bed.poll().unwrap();
    bed.fail(&lost);
    assert_eq!(bed.ended(), []);
    bed.sender.handle_port_closed(bed.now_ms, &mut bed.done);
    assert_eq!(bed.ended(), [(1, Outcome::Down)]);
    assert_eq!(bed.sender.state(), State::Silent);
}

/// A silent node, for which parcel 1 waits in a batch and parcel 2 in the queue.
fn silent_with_two_parcels() -> Bed {
    let mut bed = Bed::connected();
    bed.waits = true;
    bed.push(0, 1);
    let lost = bed.poll().unwrap();
    // A later answer that confirms nothing, so that the batch has waited for longer than the node has been silent.
    bed.now_ms += 500;
    bed.answer(&lost, lost.head.sequence);
    while bed.sender.state() == State::Up {
        bed.now_ms = bed.sender.due_ms().max(bed.now_ms);
        while let Some(transmission) = bed.poll() {
            bed.fail(&transmission);
        }
    }
    bed.push(0, 2);
    assert_eq!((bed.sender.state(), bed.ended()), (State::Silent, vec![]));
    bed
}

#[test]
fn no_message_outlasts_an_earlier_one_that_waits_for_a_silent_node() {
    let mut bed = silent_with_two_parcels();
    while bed.done.is_empty() {
        bed.now_ms = bed.sender.due_ms();
        if let Some(question) = bed.poll() {
            bed.fail(&question);
        }
    }
    assert_eq!(bed.ended(), [(1, Outcome::Down), (2, Outcome::Down)]);
}

#[test]
fn a_node_that_has_forgotten_the_channel_gets_none_of_the_messages_that_waited() {
    let mut bed = silent_with_two_parcels();
    let question = bed.question();
    let answer = Answer {
        session: 2,
        token: bed.now_ms,
        ..Answer::default()
    };
    (bed.sender).handle_answer(bed.now_ms, question.id, answer, &mut bed.done);
    assert_eq!(bed.ended(), [(1, Outcome::Reset), (2, Outcome::Reset)]);
}

#[test]
fn no_message_of_a_tenant_waits_behind_one_that_found_no_room() {
    let mut bed = silent_with_two_parcels();
    let large = Parcel {
        tenant: 0,
        messages: 1,
        body: Bytes::from(vec![0; 1 << 20]),
        waits: true,
    };
    bed.sender.push(bed.now_ms, large, 3, &mut bed.done);
    bed.push(0, 4);
    bed.push(1, 5);
    assert_eq!(bed.ended(), [(3, Outcome::Full), (4, Outcome::Full)]);
    let question = bed.question();
    bed.answer(&question, 2);
    bed.push(0, 6);
    assert_eq!(bed.ended(), []);
}
