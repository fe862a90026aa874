//! A simulation of channels between two nodes, on virtual time: slow, broken and silent connections, pauses and
//! restarts of either node, and clocks that run at different rates.

mod clock;
mod network;
mod record;
mod schedule;
mod seeds;
mod world;

use crate::channel::ChannelTerms;

use seeds::look_at_all;
use world::World;

#[test]
fn messages_arrive_in_order_once_and_never_late() {
    let expected = [
        "handled", "full", "down", "late", "reset", "arrived", "refused", "restarts", "pauses",
        "breaks", "relieved",
    ];
    look_at_all(&expected, |seed| {
        World::new(seed, ChannelTerms::default()).run()
    });
}

#[test]
fn messages_that_still_wait_15_seconds_after_the_last_publish_end_within_their_limits() {
    let world = World::new(1_798_364_566, ChannelTerms::default());
    assert_eq!(world.run().err(), None);
}

#[test]
fn same_seed_is_the_same_world() {
    let run = || World::new(7, ChannelTerms::default()).run();
    assert_eq!(run(), run());
}

bifrust_planted::with_faults! {
    /// What a simulation does not find, it does not guard.
    #[test]
    fn planted_faults_are_found() {
        /// Worlds in which a planted fault must be found.
        const WORLDS: u64 = 400;
        use bifrust_planted::channel::Fault;
        for fault in Fault::ALL {
            bifrust_planted::plant(fault);
            // Words in the error of the check that has to find the fault, and a seed in which it does.
            let (check, first) = match fault {
                Fault::DuplicateHandled => ("twice", 0),
                Fault::LateHandled | Fault::DroppedTooSoon => ("after the sender got its result", 0),
                Fault::DriftIgnored => ("after the sender got its result", 33),
                Fault::RefusedAcknowledged | Fault::AcknowledgedFirst => ("but the receiver did not handle it", 0),
                Fault::OldSessionHandled => ("after the sender got its result", 6),
                Fault::GapIgnored => ("but the receiver did not handle it", 0),
                Fault::NothingWaits => ("although the other node was back in time", 61),
                Fault::ControlBehindPublishes => ("a control message was delayed", 0),
            };
            let found = (first..WORLDS).chain(0..first).find_map(|seed| {
                let error = World::new(seed, ChannelTerms::default()).run().err()?;
                println!("{fault:?}: seed {seed}: {error}");
                error.contains(check).then_some(seed)
            });
            assert!(found.is_some(), "{fault:?} was not found");
        }
    }
}
