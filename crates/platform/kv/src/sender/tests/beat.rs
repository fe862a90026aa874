//! Commands that wait for a beat.

use std::time::Duration;

use super::{Node, RANGE, Range, refusal};
use crate::ExecuteError;
use crate::sender::WINDOW_COMMANDS;

const BEAT: Duration = Duration::from_millis(10);

/// Submits a command that may wait this long, and gives the sender its turns.
fn submit(node: &mut Node, token: u64, wait: Duration) {
    let mut command = node.command(1, "a", token, 60);
    command.beat = Some(node.now + wait);
    node.sender.submit(command);
    node.turn(RANGE, "");
}

fn sent(node: &Node) -> Vec<usize> {
    node.frames.iter().map(|one| one.commands.len()).collect()
}

#[test]
fn commands_share_a_frame_at_their_earliest_beat() {
    let mut node = Node::new();
    submit(&mut node, 0, 3 * BEAT);
    submit(&mut node, 1, BEAT);
    submit(&mut node, 2, 2 * BEAT);
    assert!(node.frames.is_empty());
    assert_eq!(node.sender.wakes_at(), Some(node.now + BEAT));
    node.now += BEAT;
    node.turn(RANGE, "");
    assert_eq!(sent(&node), [3]);
}

#[test]
fn a_command_without_a_beat_takes_the_waiting_ones_along_in_order() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    submit(&mut node, 0, BEAT);
    node.submit(1, 1, "a", 60);
    submit(&mut node, 2, BEAT);
    assert_eq!(sent(&node), [3]);
    // The command without a beat is under way, so the next one waits again.
    submit(&mut node, 3, BEAT);
    assert_eq!(sent(&node), [3]);
    node.answer(|frame| range.take(frame));
    node.answer(|frame| range.take(frame));
    assert_eq!(range.applied, ["0", "1", "2", "3"]);
}

#[test]
fn a_quarter_of_the_window_does_not_wait_for_its_beat() {
    let (mut node, quarter) = (Node::new(), WINDOW_COMMANDS / 4);
    for token in 0..=quarter {
        submit(&mut node, token as u64, BEAT);
    }
    assert_eq!(sent(&node), [quarter]);
}

#[test]
fn a_refused_command_is_sent_again_after_its_beat() {
    let (mut node, mut range) = (Node::new(), Range::new(""));
    submit(&mut node, 0, BEAT);
    node.pass(1);
    node.answer(|frame| refusal(frame, ExecuteError::Busy));
    node.pass(1);
    node.answer(|frame| range.take(frame));
    assert_eq!(node.answers, [(0, Ok(1))]);
}
