//! A command with keys in a known and in an unknown range.

use super::*;

#[test]
fn a_later_command_does_not_overtake_the_part_for_a_known_range() {
    let (mut node, mut known) = (Node::new(), Range::new("m"));
    node.submit(0, 1, "p", 60);
    node.turn(RANGE, "m");
    node.submit_many(1, &["a", "p"]);
    node.submit(2, 1, "p", 60);
    // No node says where the other range is.
    for effect in node.sender.turn(node.now, &[NODE]) {
        if let Effect::Send(_, frame, _) = effect {
            node.frames.push_back(frame);
        }
    }
    for frame in &node.frames {
        known.take(frame);
    }
    assert_eq!(known.applied, ["0", "1 p", "2"]);
}

bifrust_planted::with_faults! {
    #[test]
    fn parts_that_wait_together_are_found() {
        let test = a_later_command_does_not_overtake_the_part_for_a_known_range;
        assert!(bifrust_planted::is_found(Fault::PartsTogether, test));
    }
}
