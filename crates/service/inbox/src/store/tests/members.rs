use super::*;

fn for_group(incarnation: u64, filter: &str, qos: Qos) -> Insert {
    let mut insert = insert(incarnation, "m", qos);
    insert.targets[0].header.group = TopicFilter::new(filter.to_owned().into()).ok();
    insert
}

#[test]
fn a_full_member_is_named_and_takes_messages_up_to_its_reserve() {
    let mut bed = Bed::new(Store::default());
    let incarnation = attached(bed.apply(Command::Attach(Box::new(attach_at(10))))).incarnation;
    let mut insert = for_group(incarnation, "$share/g/t", Qos::AtLeastOnce);
    insert.bounds.bytes = 1 << 20;
    insert.targets[0].header.has_reserve = true;
    let (replies, _) = bed.apply_batch(vec![Command::Insert(insert.clone()); 1_100]);
    let full = Reply::of_insert(Vec::new(), vec![(client(), incarnation)]);
    assert_eq!(replies[4..6], [Reply::Done, full]);
    assert_eq!(bed.rows(BODY).len(), 1_006);
    let check = |messages| {
        Command::CheckMember(CheckRoom {
            session: session(),
            incarnation,
            bounds: Bounds {
                messages,
                ..insert.bounds
            },
        })
    };
    let (replies, _) = bed.apply_batch([check(1_006), check(1_007)]);
    assert_eq!(replies, [Reply::Refused, Reply::Done]);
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
    let again = bed.apply(Store::repetition(moved.clone())).0;
    assert_eq!(again, Reply::Taken { taken: 0, end: 1 });
    assert_eq!(
        bed.apply(moved.clone()).0,
        Reply::Taken { taken: 3, end: 4 }
    );
    bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
    assert_eq!(bed.apply(moved).0, Reply::Fenced);
}

#[test]
fn only_qos_1_messages_of_unordered_groups_are_offered_and_reported() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let incarnation = opened.incarnation;
    bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
    let reports = [
        insert(incarnation, "m", Qos::AtLeastOnce),
        for_group(incarnation, "$oshare/g/t", Qos::AtLeastOnce),
        for_group(incarnation, "$share/g/t", Qos::ExactlyOnce),
        for_group(incarnation, "$share/g/t", Qos::AtLeastOnce),
        for_group(incarnation, "$share/g/t", Qos::AtLeastOnce),
    ]
    .map(|insert| bed.apply(Command::Insert(insert)).1.len());
    assert_eq!(reports, [0, 0, 0, 1, 0]);
    let Answer::Movable(page) = bed.query(Query::Movable {
        session: session(),
        incarnation,
        from: 0,
        before: u64::MAX,
        limit: 1,
    }) else {
        panic!("not a page");
    };
    let seqs = Vec::from_iter(page.entries.iter().map(|(seq, _)| *seq));
    assert_eq!((seqs, page.next), (vec![4], None));
    assert_eq!(page.absent_epoch, Some(opened.epoch));
}
