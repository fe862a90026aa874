//! Channels over real links.

#![allow(clippy::unwrap_used)] // helpers of tests

mod harness;
mod stopped;

use std::time::Duration;

use bifrust_channel::{Lane, Outcome, Parcel};

use harness::{LONG, Member, PATIENT, parcel, send};

#[test]
fn messages_of_many_threads_arrive_once_and_in_order() {
    const THREADS: u64 = 4;
    const TURNS: u64 = 500;
    let (a, b) = (Member::start(1, PATIENT), Member::start(2, PATIENT));
    let to_b = a.channels.to(b.id, b.address);
    let lane_of = |turn| match turn % 10 {
        0 => Lane::Control,
        _ => Lane::Publishes,
    };
    let send_all = |tenant| {
        let sent: Vec<_> = (0..TURNS)
            .map(|turn| send(&to_b, lane_of(turn), parcel(tenant, turn)))
            .collect();
        for end in sent {
            assert_eq!(end.recv_timeout(LONG), Ok(Outcome::Handled));
        }
    };
    std::thread::scope(|scope| {
        for tenant in 0..THREADS {
            scope.spawn(move || send_all(tenant));
        }
    });
    let handled = b.handled.lock();
    for lane in Lane::ALL {
        for tenant in 0..THREADS {
            let own = handled
                .iter()
                .filter(|one| (one.0, one.1) == (lane, tenant));
            let expected = (0..TURNS).filter(|turn| lane_of(*turn) == lane);
            assert!(own.map(|one| one.2).eq(expected), "{lane:?}, {tenant}");
        }
    }
    assert_eq!(a.channels.memory_used(), 0);
}

#[test]
fn messages_for_a_node_that_is_gone_are_dropped() {
    let (a, b) = (Member::start(1, PATIENT), Member::start(2, PATIENT));
    let to_b = a.channels.to(b.id, b.address);
    let end_of = |number| {
        let end = send(&to_b, Lane::Publishes, parcel(1, number));
        end.recv_timeout(LONG).unwrap()
    };
    assert_eq!(end_of(1), Outcome::Handled);
    b.runtime.block_on(b.rpc.stop(Duration::ZERO));
    assert_eq!(end_of(2), Outcome::Down);
    a.channels.retain(&[]);
    assert_eq!(end_of(3), Outcome::Reset);
}

#[test]
fn messages_that_no_link_accepts_are_dropped_at_once() {
    let (a, b) = (Member::start(1, PATIENT), Member::start(2, PATIENT));
    let to_b = a.channels.to(b.id, b.address);
    for (lane, bytes) in [(Lane::Control, 3 << 20), (Lane::Publishes, 20 << 20)] {
        let huge = Parcel {
            body: vec![0; bytes].into(),
            ..Parcel::default()
        };
        assert_eq!(send(&to_b, lane, huge).try_recv(), Ok(Outcome::TooLarge));
    }
}
