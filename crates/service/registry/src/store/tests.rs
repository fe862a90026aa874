use bifrust_kv::testing::Bed;

use super::*;
use crate::schema::sequence;

mod audit;
mod declare;
mod rollback;

fn number(name: &str, tenants_max: u64) -> Command {
    Command::NumberTenant {
        name: TenantName::new(name).unwrap(),
        tenants_max,
    }
}

fn given(number: u64) -> Reply {
    Reply::Number(TenantNumber(number))
}

fn known(name: &str, number: u64) -> Known {
    Known {
        name: TenantName::new(name).unwrap(),
        number: TenantNumber(number),
    }
}

fn page(bed: &Bed<Names>, after: Option<Bytes>, limit: u32) -> (Vec<Known>, Option<Bytes>) {
    let Answer::Page { tenants, next } = bed.query(Query::Page { after, limit }) else {
        panic!("the answer is no page");
    };
    (tenants, next)
}

#[test]
fn a_name_gets_one_number_for_good() {
    let mut bed = Bed::new(Names);
    let ((first, effects), (second, more)) = bed.apply_twice(number("acme", 10));
    assert_eq!(first, given(1));
    assert_eq!(effects.len(), 1);
    assert_eq!(second, first);
    assert!(more.is_empty());
    assert_eq!(bed.apply(number("other", 10)).0, given(2));
    // A late copy of the first command.
    assert_eq!(bed.apply(number("acme", 10)).0, given(1));
}

#[test]
fn two_first_sights_in_one_batch_get_the_same_number() {
    let mut bed = Bed::new(Names);
    let (replies, effects) = bed.apply_batch([number("a", 9), number("a", 9), number("b", 9)]);
    let expected = [1, 1, 2].map(given);
    assert_eq!(replies, expected);
    assert_eq!(effects.len(), 2);
}

#[test]
fn the_limit_refuses_new_names_only() {
    let mut bed = Bed::new(Names);
    assert_eq!(bed.apply(number("a", 1)).0, given(1));
    assert_eq!(bed.apply(number("b", 1)).0, Reply::Full);
    assert_eq!(bed.apply(number("a", 1)).0, given(1));
    assert_eq!(bed.apply(number("b", 2)).0, given(2));
}

#[test]
fn all_tenants_are_known_after_a_restart() {
    let mut bed = Bed::new(Names);
    bed.apply_batch([number("b", 9), number("a", 9)]);
    let tenants = [known("a", 2), known("b", 1)].map(Effect::Known);
    assert_eq!(
        bed.reopen(),
        [&tenants[..], &[Effect::Leads(true)]].concat()
    );
    assert_eq!(bed.apply(number("c", 9)).0, given(3));
}

#[test]
fn pages_have_all_tenants_in_the_order_of_their_names() {
    let mut bed = Bed::new(Names);
    assert_eq!(page(&bed, None, 9), (Vec::new(), None));
    bed.apply_batch(["e", "b", "d", "a", "c"].map(|name| number(name, 9)));
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let (tenants, next) = page(&bed, after, 2);
        assert!(tenants.len() <= 2);
        found.extend(tenants);
        after = next;
        if after.is_none() {
            break;
        }
    }
    let expected = [("a", 4), ("b", 2), ("c", 5), ("d", 3), ("e", 1)];
    assert_eq!(found, expected.map(|(name, number)| known(name, number)));
}

#[test]
fn the_last_number_changes_with_each_new_tenant() {
    let mut bed = Bed::new(Names);
    for (name, last) in [("a", 1), ("b", 2), ("a", 2), ("c", 3)] {
        bed.apply(number(name, 9));
        assert_eq!(bed.query(Query::Last), Answer::Last { last, revision: 0 });
    }
}

#[test]
fn no_query_reads_more_than_a_page_or_another_kind_of_row() {
    let mut bed = Bed::new(Names);
    assert_eq!(
        bed.query(Query::Last),
        Answer::Last {
            last: 0,
            revision: 0
        }
    );
    let count = page::TENANTS_MAX as u64 + 1;
    bed.apply_batch((0..count).map(|n| number(&format!("t{n}"), count)));
    let (tenants, next) = page(&bed, None, u32::MAX);
    assert_eq!(tenants.len(), page::TENANTS_MAX);
    let (rest, end) = page(&bed, next, u32::MAX);
    assert_eq!((rest.len(), end), (1, None));
    // A page without tenants would not lead on.
    assert_eq!(page(&bed, None, 0).0.len(), 1);
    assert_eq!(page(&bed, Some(sequence::key()), 9), (Vec::new(), None));
}
