use super::*;
use crate::store::command::InsertMoved;

fn for_group(incarnation: u64, filter: &str, qos: Qos) -> Insert {
    let mut insert = insert(incarnation, "m", qos);
    insert.targets[0].header.group = TopicFilter::new(filter.to_owned().into()).ok();
    insert
}

#[test]
fn a_full_member_takes_messages_up_to_its_reserve() {
    let mut bed = Bed::new(Store::default());
    let incarnation = attached(bed.apply(Command::Attach(Box::new(attach_at(10))))).incarnation;
    let mut insert = for_group(incarnation, "$share/g/t", Qos::AtLeastOnce);
    insert.bounds.bytes = 1 << 20;
    insert.targets[0].header.has_reserve = true;
    bed.apply_batch(vec![Command::Insert(insert); 1_100]);
    assert_eq!(bed.rows(BODY).len(), 1_006);
}

#[test]
fn moved_messages_fill_half_the_queue_of_a_connected_member() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let moved = Command::InsertMoved(InsertMoved {
        session: session(),
        incarnation: opened.incarnation,
        bounds: BOUNDS,
        messages: vec![(header(Qos::AtLeastOnce), message("m", Qos::AtLeastOnce)); 5],
    });
    assert_eq!(
        bed.apply(moved.clone()).0,
        Reply::Taken { taken: 3, end: 4 }
    );
    bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
    assert_eq!(bed.apply(moved).0, Reply::Fenced);
}
