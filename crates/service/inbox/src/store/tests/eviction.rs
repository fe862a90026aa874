//! Which sessions may end to free disk space.

use super::*;
use crate::SessionLimits;

/// An absent session with one message, and its numbers.
fn absent() -> (Bed<Store>, Attached) {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(1_000)))));
    bed.apply(Command::Detach(Box::new(detach_at(2_000, opened.epoch))));
    bed.apply(Command::Insert(insert(
        opened.incarnation,
        "kept",
        Qos::AtLeastOnce,
    )));
    (bed, opened)
}

fn lose_message(bed: &mut Bed<Store>, opened: &Attached) {
    let mut insert = insert(opened.incarnation, "lost", Qos::AtLeastOnce);
    insert.bounds.room = Some(Room::AMPLE.below(0).into());
    bed.apply(Command::Insert(insert));
}

/// Whether the query offers the session, and whether the command ends it.
fn evict(bed: &mut Bed<Store>, opened: &Attached) -> (bool, bool) {
    let Answer::QueueSize(size) = bed.query(Query::Evictable(session())) else {
        panic!("another answer");
    };
    bed.apply(Command::EndMarked(End {
        session: session(),
        epoch: opened.epoch,
        stamp: at(9_000),
    }));
    (
        size.bytes > 0,
        bed.query(Query::Exists(session())) == Answer::Exists(false),
    )
}

#[test]
fn only_a_session_whose_own_queue_drops_messages_ends() {
    let (mut bed, opened) = absent();
    assert_eq!(evict(&mut bed, &opened), (false, false));
    bed.apply(Command::MarkLoss(MarkLoss {
        session: session(),
        incarnation: opened.incarnation,
        lost_ms: Some(3_000),
        closes: true,
    }));
    assert_eq!(evict(&mut bed, &opened), (false, false));
    lose_message(&mut bed, &opened);
    assert_eq!(evict(&mut bed, &opened), (true, true));
}

#[test]
fn a_session_stays_if_it_refuses_publishers_or_its_client_has_returned() {
    let (mut bed, opened) = absent();
    lose_message(&mut bed, &opened);
    bed.apply(Command::SetLimits(SetLimits {
        session: session(),
        incarnation: opened.incarnation,
        limits: SessionLimits {
            refuses_publishers: true,
            ..SessionLimits::default()
        },
    }));
    assert_eq!(evict(&mut bed, &opened), (false, false));

    let (mut bed, opened) = absent();
    lose_message(&mut bed, &opened);
    bed.apply(Command::Attach(Box::new(attach_at(4_000))));
    assert_eq!(evict(&mut bed, &opened), (false, false));
}
