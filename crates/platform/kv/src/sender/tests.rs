use std::collections::VecDeque;

use bifrust_storage::open_memory;

use super::*;
use crate::rows::streams::Streams;
use crate::stream::Span;

mod beat;
mod parts;

const NODE: NodeId = NodeId(1);
const RANGE: RangeId = RangeId(7);

/// A range without replication that applies what it is sent.
struct Range {
    bounds: Bounds,
    streams: Streams,
    applied: Vec<Bytes>,
}

impl Range {
    fn new(start: &'static str) -> Self {
        let engine = open_memory(crate::keyspaces());
        Self {
            bounds: Bounds {
                start: start.into(),
                end: None,
            },
            streams: Streams::load(&engine, RANGE).unwrap(),
            applied: Vec::new(),
        }
    }

    fn take(&mut self, frame: &Frame) -> Answer<usize> {
        let mut answer = Answer::lost();
        for (mark, keys, bytes) in &frame.commands {
            let outcome = if self.streams.has(*mark) {
                Err(ExecuteError::AppliedBefore)
            } else if !keys.is_within(&self.bounds) {
                answer.bounds = Some(self.bounds.clone());
                Err(ExecuteError::Elsewhere)
            } else {
                self.streams.admit(*mark, 1).map(|()| {
                    self.applied.push(bytes.clone());
                    self.applied.len()
                })
            };
            answer.outcomes.push(outcome);
        }
        answer
    }
}

/// A command with several keys: its name, and the keys.
fn command(name: &str, keys: &[&str]) -> (Span, Bytes) {
    let key = |key: Option<&&str>| Bytes::copy_from_slice(key.unwrap().as_bytes());
    let span = Span {
        first: key(keys.first()),
        last: key(keys.last()),
    };
    (span, format!("{name} {}", keys.join(" ")).into())
}

fn divide(bytes: &Bytes, at: &Bytes) -> Option<[(Span, Bytes); 2]> {
    let text = std::str::from_utf8(bytes).unwrap();
    let (name, keys) = text.split_once(' ')?;
    let (before, behind): (Vec<_>, Vec<_>) = keys.split(' ').partition(|key| key.as_bytes() < at);
    Some([command(name, &before), command(name, &behind)])
}

/// A sender whose frames are answered when the test says so.
struct Node {
    sender: Sender<usize>,
    now: Instant,
    /// The chain of the next commands.
    chain: Option<CommandChain>,
    frames: VecDeque<Frame>,
    answers: Vec<(u64, Result<usize, ExecuteError>)>,
}

impl Node {
    fn new() -> Self {
        Self {
            sender: Sender::new(1, 10_000, 1 << 20).dividing(Arc::new(divide)),
            now: Instant::now(),
            chain: None,
            frames: VecDeque::new(),
            answers: Vec::new(),
        }
    }

    fn command(&self, tenant: u64, key: &'static str, token: u64, seconds: u64) -> Command {
        let (keys, bytes) = (Span::of(key.into()), token.to_string().into());
        let deadline = self.now + Duration::from_secs(seconds);
        Command {
            token,
            ..Command::new(TenantNumber(tenant), keys, bytes, deadline)
        }
    }

    /// Submits a command for `key` with a deadline in `seconds`.
    fn submit(&mut self, token: u64, tenant: u64, key: &'static str, seconds: u64) {
        self.sender.submit(Command {
            chain: self.chain.clone(),
            ..self.command(tenant, key, token, seconds)
        });
    }

    /// Submits a command with these keys, which are in order.
    fn submit_many(&mut self, token: u64, keys: &[&str]) {
        let (keys, bytes) = command(&token.to_string(), keys);
        self.sender.submit(Command {
            keys,
            bytes,
            chain: self.chain.clone(),
            ..self.command(1, "", token, 60)
        });
    }

    /// Gives the sender its turns. All keys from `start` on are in this range.
    fn turn(&mut self, range: RangeId, start: &'static str) {
        for _ in 0..4 {
            for effect in self.sender.turn(self.now, &[NODE]) {
                match effect {
                    Effect::Find(node, key) => {
                        let bounds = Bounds {
                            start: start.into(),
                            end: None,
                        };
                        let found = Found {
                            range,
                            bounds,
                            leader: Some(node),
                        };
                        self.sender.handle_found(node, &key, Some(found));
                    }
                    Effect::Send(_, frame, _) => self.frames.push_back(frame),
                    Effect::Answer(token, outcome) => self.answers.push((token, outcome)),
                }
            }
        }
    }

    fn answer(&mut self, answer: impl FnOnce(&Frame) -> Answer<usize>) {
        let frame = self.frames.pop_front().unwrap();
        let answer = answer(&frame);
        self.sender.handle_answer(NODE, &frame, answer);
        self.pass(1);
    }

    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.turn(RANGE, "");
    }
}

fn refusal(frame: &Frame, why: ExecuteError) -> Answer<usize> {
    Answer {
        outcomes: vec![Err(why); frame.commands.len()],
        ..Answer::lost()
    }
}

#[test]
fn a_window_of_commands_is_under_way_without_an_answer() {
    let mut node = Node::new();
    node.submit(0, 1, "a", 60);
    node.turn(RANGE, "");
    for token in 1..3_000 {
        node.submit(token, 1, "a", 60);
    }
    node.turn(RANGE, "");
    let sent = node.frames.iter().map(|frame| frame.commands.len());
    assert_eq!(sent.sum::<usize>(), WINDOW_COMMANDS);
}

#[test]
fn commands_gather_while_several_frames_are_under_way() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    for token in 0..10 {
        node.submit(token, 1, "a", 60);
        node.turn(RANGE, "");
    }
    assert_eq!(node.frames.len(), 4);
    node.answer(|frame| range.take(frame));
    let sent: Vec<_> = node.frames.iter().map(|one| one.commands.len()).collect();
    assert_eq!(sent, [1, 1, 1, 6]);
}

#[test]
fn after_a_refusal_everything_is_sent_again_in_order() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    for token in 0..20 {
        node.submit(token, 1, "a", 60);
        node.turn(RANGE, "");
    }
    assert_eq!(node.frames.len(), 4);
    node.answer(|frame| refusal(frame, ExecuteError::NotLeader));
    for _ in 0..20 {
        node.pass(1);
        if !node.frames.is_empty() {
            node.answer(|frame| range.take(frame));
        }
    }
    let expected: Vec<Bytes> = (0..20).map(|token: u64| token.to_string().into()).collect();
    assert_eq!(range.applied, expected);
    assert!(node.answers.iter().all(|(_, outcome)| outcome.is_ok()));
    assert_eq!(node.answers.len(), 20);
}

#[test]
fn a_command_whose_answer_is_lost_is_not_applied_again() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    node.submit(0, 1, "a", 60);
    node.turn(RANGE, "");
    node.answer(|frame| {
        range.take(frame);
        Answer::lost()
    });
    node.pass(1);
    node.answer(|frame| range.take(frame));
    assert_eq!(range.applied.len(), 1);
    assert_eq!(node.answers, [(0, Err(ExecuteError::AppliedBefore))]);
}

#[test]
fn a_command_given_up_at_its_deadline_is_skipped_and_never_applied_late() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    node.submit(0, 1, "a", 2);
    node.turn(RANGE, "");
    node.submit(1, 2, "a", 60);
    node.turn(RANGE, "");
    let late = node.frames.pop_front().unwrap();
    node.pass(3);
    assert_eq!(node.answers, [(0, Err(ExecuteError::Unknown))]);
    while !node.frames.is_empty() {
        node.answer(|frame| range.take(frame));
    }
    assert_eq!(range.applied, ["1"]);
    range.take(&late);
    assert_eq!(range.applied, ["1"]);
}

#[test]
fn later_commands_of_a_chain_do_not_overtake_one_that_was_given_up() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    let chain = Some(CommandChain::default());
    node.chain = chain.clone();
    node.submit(0, 1, "a", 2);
    node.turn(RANGE, "");
    node.frames.clear();
    node.submit(1, 1, "a", 60);
    node.chain = Some(CommandChain::default());
    node.submit(2, 1, "a", 60);
    node.turn(RANGE, "");
    node.pass(3);
    assert_eq!(
        node.answers,
        [0, 1].map(|token| (token, Err(ExecuteError::Unknown)))
    );
    // Its caller has not heard of the failure yet.
    node.chain = chain;
    node.submit(3, 1, "a", 60);
    node.turn(RANGE, "");
    assert_eq!(node.answers[2], (3, Err(ExecuteError::NotLeader)));
    while !node.frames.is_empty() {
        node.answer(|frame| range.take(frame));
    }
    assert_eq!(range.applied, ["2"]);
}

#[test]
fn a_command_that_was_certainly_refused_is_reported_as_not_applied() {
    let mut node = Node::new();
    node.submit(0, 1, "a", 1);
    node.turn(RANGE, "");
    node.answer(|frame| refusal(frame, ExecuteError::NotLeader));
    assert_eq!(node.answers, [(0, Err(ExecuteError::NotLeader))]);
}

#[test]
fn after_a_split_commands_move_to_the_new_range_in_order() {
    let (mut node, mut before, mut behind) = (Node::new(), Range::new(""), Range::new("m"));
    for (token, key) in [(0, "a"), (1, "p"), (2, "a"), (3, "p"), (4, "q")] {
        node.submit(token, 1, key, 60);
        node.turn(RANGE, "");
    }
    before.bounds.end = Some("m".into());
    for _ in 0..20 {
        node.now += Duration::from_secs(1);
        node.turn(RangeId(8), "m");
        if let Some(frame) = node.frames.pop_front() {
            let range = match frame.range {
                RANGE => &mut before,
                _ => &mut behind,
            };
            let answer = range.take(&frame);
            node.sender.handle_answer(NODE, &frame, answer);
        }
    }
    assert_eq!(before.applied, ["0", "2"]);
    assert_eq!(behind.applied, ["1", "3", "4"]);
    assert_eq!(node.answers.len(), 5);
}

#[test]
fn commands_with_keys_in_two_ranges_are_divided_in_place() {
    let (mut node, mut before, mut behind) = (Node::new(), Range::new(""), Range::new("m"));
    for round in 0..2 {
        for token in 4 * round..4 * round + 4 {
            match token % 4 {
                0 => node.submit(token, 1, "a", 60),
                1 => node.submit_many(token, &["a", "p"]),
                2 => node.submit(token, 1, "p", 60),
                _ => node.submit_many(token, &["a", "b", "q"]),
            }
            node.turn(RANGE, "");
        }
        before.bounds.end = Some("m".into());
        for _ in 0..20 {
            node.now += Duration::from_secs(1);
            node.turn(RangeId(8), "m");
            while let Some(frame) = node.frames.pop_front() {
                let range = match frame.range {
                    RANGE => &mut before,
                    _ => &mut behind,
                };
                let answer = range.take(&frame);
                node.sender.handle_answer(NODE, &frame, answer);
            }
        }
    }
    let expected = ["0", "1 a", "3 a b", "4", "5 a", "7 a b"];
    assert_eq!(before.applied, expected);
    assert_eq!(behind.applied, ["1 p", "2", "3 q", "5 p", "6", "7 q"]);
    assert_eq!(node.answers.len(), 8, "each caller gets one answer");
    assert!(node.answers.iter().all(|(_, outcome)| outcome.is_ok()));
    assert_eq!(node.sender.room.used().items, 0);
}

#[test]
fn a_chain_breaks_if_its_command_may_have_been_applied_in_a_forgotten_stream() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    node.submit(0, 1, "a", 60);
    node.turn(RANGE, "");
    node.answer(|frame| range.take(frame));
    node.chain = Some(CommandChain::default());
    node.submit(1, 1, "a", 60);
    node.turn(RANGE, "");
    node.answer(|_| Answer::lost());
    range.streams = Range::new("").streams;
    node.submit(2, 1, "a", 60);
    node.pass(3);
    while !node.frames.is_empty() {
        node.answer(|frame| range.take(frame));
    }
    assert_eq!(range.applied, ["0"]);
    assert_eq!(
        node.answers[1..],
        [1, 2].map(|token| (token, Err(ExecuteError::Unknown)))
    );
}

#[test]
fn a_stream_that_the_range_has_forgotten_is_replaced() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    node.submit(0, 1, "a", 60);
    node.turn(RANGE, "");
    node.answer(|frame| range.take(frame));
    range.streams = Range::new("").streams;
    node.submit(1, 1, "a", 60);
    node.turn(RANGE, "");
    while !node.frames.is_empty() {
        node.answer(|frame| range.take(frame));
    }
    assert_eq!(range.applied, ["0", "1"]);
}

#[test]
fn tenants_fill_the_window_by_weight() {
    let (mut node, weights) = (Node::new(), Weights::default());
    let name = bifrust_model::TenantName::new("heavy").unwrap();
    let weight = bifrust_fair_queue::Weight::new(3).unwrap();
    weights.set(TenantNumber(2), &name, weight);
    node.sender = node.sender.weighted(weights);
    for token in 0..1_024 {
        node.submit(token, 1, "light", 60);
        node.submit(1_024 + token, 2, "heavy", 60);
    }
    node.turn(RANGE, "");
    let sent = node.frames.iter().flat_map(|frame| &frame.commands);
    let heavy = sent.filter(|(_, keys, _)| keys.first == "heavy").count();
    assert!((650..850).contains(&heavy), "{heavy} of {WINDOW_COMMANDS}");
}

#[test]
fn a_tenant_that_floods_delays_itself() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    for token in 0..3_000 {
        node.submit(token, 1, "a", 60);
    }
    node.submit(3_000, 2, "b", 60);
    node.turn(RANGE, "");
    node.answer(|frame| range.take(frame));
    assert!(range.applied.contains(&"3000".into()));
}

#[test]
fn commands_with_a_common_key_keep_their_order_while_ranges_are_found() {
    const STARTS: [&str; 5] = ["", "c", "f", "i", "l"];
    const KEYS: [&str; 7] = ["a", "b", "d", "g", "h", "j", "m"];
    let range_of = |key: &[u8]| STARTS.partition_point(|start| start.as_bytes() <= key) - 1;
    for seed in 0..300 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut node = Node::new();
        let mut sent: Vec<Vec<String>> = vec![Vec::new(); STARTS.len()];
        let mut asked: Option<Bytes> = None;
        for token in 0..80 {
            if token < 40 {
                let mut keys = KEYS.to_vec();
                keys.retain(|_| rng.bool());
                if !keys.is_empty() {
                    node.submit_many(token, &keys);
                }
            }
            if let Some(key) = asked.take_if(|_| rng.u8(..4) == 0) {
                let at = range_of(&key);
                let bounds = Bounds {
                    start: STARTS[at].into(),
                    end: STARTS.get(at + 1).map(|end| (*end).into()),
                };
                let found = Found {
                    range: RangeId(at as u64),
                    bounds,
                    leader: Some(NODE),
                };
                node.sender.handle_found(NODE, &key, Some(found));
            }
            node.now += Duration::from_millis(10);
            for effect in node.sender.turn(node.now, &[NODE]) {
                match effect {
                    Effect::Find(_, key) => asked = Some(key),
                    Effect::Send(_, frame, _) => {
                        let texts = frame.commands.iter();
                        let texts = texts.map(|(.., bytes)| String::from_utf8(bytes.to_vec()));
                        sent[frame.range.0 as usize].extend(texts.map(Result::unwrap));
                        let outcomes = vec![Ok(0); frame.commands.len()];
                        let answer = Answer {
                            outcomes,
                            ..Answer::lost()
                        };
                        node.sender.handle_answer(NODE, &frame, answer);
                    }
                    Effect::Answer(..) => {}
                }
            }
        }
        for key in KEYS {
            let with_key = sent[range_of(key.as_bytes())].iter();
            let with_key = with_key.filter(|text| text.split(' ').skip(1).any(|one| one == key));
            let tokens = with_key.map(|text| text.split(' ').next().unwrap().parse::<u64>());
            let tokens: Vec<_> = tokens.map(Result::unwrap).collect();
            assert!(
                tokens.is_sorted() && tokens.len() > 5,
                "seed {seed}, key {key}: {tokens:?}"
            );
        }
    }
}

#[test]
fn while_tenants_compete_a_flood_has_few_commands_under_way() {
    let weights = Weights::default();
    weights.set_contended(true);
    let (mut node, range) = (Node::new(), Range::new(""));
    node.sender = Sender::new(1, 10_000, 1 << 22).weighted(weights);
    (0..1_000).for_each(|token| node.submit(token, 1, "a", 60));
    let (range, bounds, leader) = (RANGE, range.bounds, Some(NODE));
    (node.sender).handle_found(
        NODE,
        b"a",
        Some(Found {
            range,
            bounds,
            leader,
        }),
    );
    let next_frame = |node: &mut Node| {
        let mut effects = node.sender.turn(node.now, &[NODE]).into_iter();
        effects.find_map(|effect| match effect {
            Effect::Send(_, frame, _) => Some(frame),
            _ => None,
        })
    };
    let first = next_frame(&mut node).unwrap();
    assert_eq!(first.commands.len(), 64);
    assert!(next_frame(&mut node).is_none());
    node.submit(1_000, 2, "b", 60);
    assert_eq!(next_frame(&mut node).unwrap().commands.len(), 1);
    (node.sender).handle_answer(NODE, &first, Range::new("").take(&first));
    assert_eq!(next_frame(&mut node).unwrap().commands.len(), 64);
}

/// Submits patient commands that each fill the window, so that the range gets one at a time.
fn submit_backlog(node: &mut Node, commands: u64) {
    for token in 0..commands {
        let mut command = node.command(1, "a", token, 10).patient();
        command.rows = 1 << 20;
        node.sender.submit(command);
    }
    node.turn(RANGE, "");
}

#[test]
fn patient_commands_wait_while_their_range_answers_and_fail_when_it_is_silent() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    submit_backlog(&mut node, 40);
    // Each answer takes a second.
    (0..30).for_each(|_| node.answer(|frame| range.take(frame)));
    assert!(node.answers.iter().all(|(_, outcome)| outcome.is_ok()));
    assert_eq!(node.answers.len(), 30);
    node.pass(10);
    assert_eq!(node.answers.len(), 40);
}

#[test]
fn the_commands_of_a_set_are_all_accepted_or_all_refused() {
    let mut node = Node::new();
    node.sender = Sender::new(1, 10, 1 << 20);
    for tokens in [0..8, 8..16] {
        let set = Some(CommandSet::default());
        for token in tokens {
            let mut command = node.command(1, "a", token, 60);
            command.set.clone_from(&set);
            node.sender.submit(command);
        }
    }
    node.turn(RANGE, "");
    let refused = (8..16).map(|token| (token, Err(ExecuteError::Busy)));
    assert_eq!(node.answers, Vec::from_iter(refused));
}

#[test]
fn the_narrow_window_follows_a_slow_network() {
    let weights = Weights::default();
    weights.set_contended(true);
    let (mut node, mut range) = (Node::new(), Range::new(""));
    node.sender = Sender::new(1, 10_000, 1 << 22).weighted(weights);
    node.submit(0, 1, "a", 60);
    node.turn(RANGE, "");
    let probe = node.frames.pop_front().unwrap();
    node.now += Duration::from_millis(9);
    node.sender.handle_answer(NODE, &probe, range.take(&probe));
    (1..1_000).for_each(|token| node.submit(token, 1, "a", 60));
    node.turn(RANGE, "");
    assert_eq!(node.frames[0].commands.len(), 564);
}

#[test]
fn large_commands_fill_the_narrow_window_with_their_bytes() {
    let weights = Weights::default();
    weights.set_contended(true);
    (0..300).for_each(|_| weights.note_sync(Duration::from_millis(5)));
    let mut node = Node::new();
    node.sender = Sender::new(1, 10_000, 1 << 22).weighted(weights);
    for token in 0..20 {
        let mut command = node.command(1, "a", token, 10);
        command.bytes = vec![0; 64 << 10].into();
        node.sender.submit(command);
    }
    node.turn(RANGE, "");
    assert_eq!(node.frames[0].commands.len(), 4);
}
