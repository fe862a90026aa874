use super::*;

fn recorded(bed: &Bed<Names>) -> Option<Rollback> {
    match bed.query(Query::Rollback) {
        Answer::Rollback(rollback) => rollback,
        other => panic!("{other:?}"),
    }
}

/// Applies a command as a follower does, from its bytes.
fn apply(bed: &mut Bed<Names>, command: &Command) {
    let decoded = bifrust_kv::Wire::decode(bifrust_kv::Wire::encode(command)).unwrap();
    assert_eq!(bed.apply(decoded).0, Reply::Done);
}

#[test]
fn a_rollback_skips_tenant_numbers_and_leaves_room_for_as_many_tenants() {
    let mut bed = Bed::new(Names);
    assert_eq!(bed.apply(number("a", 2)).0, given(1));
    apply(&mut bed, &Command::RecordRollback);
    assert_eq!(bed.apply(number("b", 2)).0, given(1_000_000_002));
    assert_eq!(bed.apply(number("c", 2)).0, Reply::Full);
}

#[test]
fn the_reconciliation_of_an_earlier_rollback_does_not_finish_a_later_one() {
    let mut bed = Bed::new(Names);
    let finish = |number| Command::FinishRollback {
        number,
        owners: Vec::new(),
    };
    apply(&mut bed, &Command::RecordRollback);
    let first = recorded(&bed).unwrap();
    apply(&mut bed, &Command::MarkRollbackOverdue(first.number));
    assert!(recorded(&bed).unwrap().is_overdue);
    apply(&mut bed, &Command::RecordRollback);
    apply(&mut bed, &Command::MarkRollbackOverdue(first.number));
    apply(&mut bed, &finish(first.number));
    let second = recorded(&bed).unwrap();
    assert!(!second.is_overdue);
    apply(&mut bed, &finish(second.number));
    assert_eq!(recorded(&bed), None);
}

#[test]
fn only_owners_of_data_that_the_registry_has_lost_become_deleted_tenants() {
    let mut bed = Bed::new(Names);
    bed.apply(number("kept", 9));
    apply(&mut bed, &Command::RecordRollback);
    let finish = Command::FinishRollback {
        number: recorded(&bed).unwrap().number,
        owners: vec![TenantNumber(1), TenantNumber(2)],
    };
    apply(&mut bed, &finish);
    let Answer::Items(items) = bed.query(Query::Items(None)) else {
        panic!("the answer has no items");
    };
    let items = items.into_iter();
    let items = items.map(|(id, stored)| (id.owner.0, stored.unwrap().is_deleted));
    assert_eq!(items.collect::<Vec<_>>(), [(2, true)]);
    assert_eq!(page(&bed, None, 9).0, [known("kept", 1)]);
}
