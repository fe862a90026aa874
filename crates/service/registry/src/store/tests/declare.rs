use super::*;
use crate::schema::command::{Bounds, Stage};
use crate::store::declare::{HISTORY_MAX, REMOVED_MAX};
use crate::{Change, Item, Target, TenantState, User};

const ROOMY: Bounds = Bounds {
    tenants_max: 9,
    tenant_bytes_max: u64::MAX,
    bytes_max: u64::MAX,
};

fn tenant(name: &str) -> Change {
    Change {
        target: Target::tenant(&TenantName::new(name).unwrap()),
        before: None,
        after: Some(Item::Tenant(TenantState::default())),
    }
}

fn user(tenant: &str, name: &str, password: &str) -> Change {
    Change {
        target: Target::user(&TenantName::new(tenant).unwrap(), name),
        before: None,
        after: Some(Item::User(User {
            password_hash: password.to_owned(),
            scram: None,
            publish: None,
            subscribe: None,
            acl: None,
            binds_client_id: false,
            old_password: None,
            roles: None,
        })),
    }
}

fn undo(change: Change) -> Change {
    Change {
        target: change.target,
        before: change.after,
        after: change.before,
    }
}

fn declare(bed: &mut Bed<Names>, bounds: Bounds, changes: impl Into<Vec<Change>>) -> Reply {
    let changes = changes.into();
    let stage = Stage::Unconverted;
    bed.apply(Command::Declare {
        changes,
        bounds,
        stage,
    })
    .0
}

fn refused(index: u32, why: Refusal) -> Reply {
    Reply::Refused { index, why }
}

#[test]
fn a_client_writes_only_the_rows_of_older_programs_until_something_is_declared() {
    let mut bed = Bed::new(Names);
    bed.apply(number("a", 9));
    assert_eq!(bed.rows(REGISTRY).len(), 2);
    declare(&mut bed, ROOMY, [user("a", "u", "p")]);
    bed.apply(number("b", 9));
    let Answer::Items(rows) = bed.query(Query::Changes(1)) else {
        panic!("the answer has no items");
    };
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].0, Id::tenant(TenantNumber(2)));
}

#[test]
fn a_refused_or_repeated_command_changes_no_row() {
    let mut bed = Bed::new(Names);
    let first = [tenant("a"), user("a", "u", "p")];
    assert_eq!(declare(&mut bed, ROOMY, first.clone()), Reply::Done);
    let rows = bed.rows(REGISTRY);
    assert_eq!(declare(&mut bed, ROOMY, first), Reply::Done);
    let stale = declare(&mut bed, ROOMY, [tenant("b"), user("a", "u", "other")]);
    assert_eq!(stale, refused(1, Refusal::Conflict));
    let orphan = declare(&mut bed, ROOMY, [user("c", "u", "p")]);
    assert_eq!(orphan, refused(0, Refusal::NoTenant));
    assert_eq!(bed.rows(REGISTRY), rows);
}

#[test]
fn bounds_refuse_growth_and_removals_make_room() {
    let mut bed = Bed::new(Names);
    let tight = Bounds {
        tenants_max: 2,
        tenant_bytes_max: 1_200,
        bytes_max: 1_800,
    };
    let mut declare = |change| declare(&mut bed, tight, [change]);
    let users = [("a", "1"), ("a", "2"), ("b", "1")].map(|(of, name)| user(of, name, "p"));
    for change in [tenant("a"), tenant("b")].into_iter().chain(users) {
        assert_eq!(declare(change), Reply::Done);
    }
    assert_eq!(declare(tenant("c")), refused(0, Refusal::TooManyTenants));
    let (third, fourth) = (user("a", "3", "p"), user("b", "2", "p"));
    assert_eq!(declare(third), refused(0, Refusal::TenantFull));
    assert_eq!(declare(fourth.clone()), refused(0, Refusal::RegistryFull));
    assert_eq!(declare(undo(user("a", "1", "p"))), Reply::Done);
    assert_eq!(declare(fourth), Reply::Done);
    for change in ["a", "c"].map(tenant) {
        declare(change.clone());
        assert_eq!(declare(undo(change)), Reply::Done);
    }
    let third = declare(undo(tenant("b")));
    assert_eq!(third, refused(0, Refusal::TooManyDeletions));
}

#[test]
fn a_finished_deletion_leaves_no_item_and_spares_a_later_tenant() {
    let mut bed = Bed::new(Names);
    declare(&mut bed, ROOMY, [tenant("a")]);
    let users = (0..=REMOVED_MAX).map(|n| user("a", &n.to_string(), "p"));
    declare(&mut bed, ROOMY, users.collect::<Vec<_>>());
    let finish = Command::FinishDeletion(TenantNumber(1));
    let rows = bed.rows(REGISTRY);
    bed.apply(finish.clone());
    assert_eq!(bed.rows(REGISTRY), rows, "the tenant is not deleted");

    declare(&mut bed, ROOMY, [undo(tenant("a"))]);
    assert_eq!(bed.apply(number("a", 9)).0, given(2));
    assert_eq!(bed.apply(finish.clone()).0, Reply::More);
    assert_eq!(bed.apply(finish).0, Reply::Done);
    let Answer::Items(rows) = bed.query(Query::Items(None)) else {
        panic!("the answer has no items");
    };
    let ids: Vec<_> = rows.into_iter().map(|(id, _)| id).collect();
    assert_eq!(ids, [Id::tenant(TenantNumber(2))]);
}

#[test]
fn the_history_is_bounded() {
    let mut bed = Bed::new(Names);
    declare(&mut bed, ROOMY, [tenant("a")]);
    let pairs = (0..HISTORY_MAX / 2).flat_map(|_| [user("a", "u", ""), undo(user("a", "u", ""))]);
    declare(&mut bed, ROOMY, pairs.collect::<Vec<_>>());
    assert_eq!(bed.query(Query::Changes(0)), Answer::Forgotten);
    assert!(matches!(bed.query(Query::Changes(1)), Answer::Items(_)));
    assert_eq!(bed.rows(REGISTRY).len() as u64, HISTORY_MAX + 4);
}

#[test]
fn a_quota_counts_earlier_users_and_those_of_its_own_command() {
    let (mut bed, of_a) = (Bed::new(Names), |name| user("a", name, "p"));
    declare(&mut bed, ROOMY, [tenant("a"), of_a("1"), of_a("2")]);
    let count = crate::schema::history::count_key(TenantNumber(1), Kind::User);
    assert!(
        bed.rows(REGISTRY).iter().all(|(key, _)| *key != count),
        "older programs write no count"
    );
    let mut plan = crate::Plan::default();
    plan.quotas.set(crate::Quota::TotalUsers, Some(4));
    let limit = Change {
        target: Target::plan(crate::DEFAULT_PLAN),
        before: None,
        after: Some(Item::Plan(plan)),
    };
    let changes = [
        undo(of_a("1")),
        of_a("3"),
        of_a("4"),
        limit,
        of_a("5"),
        of_a("6"),
    ];
    assert_eq!(
        declare(&mut bed, ROOMY, changes.clone()),
        refused(5, Refusal::Quota)
    );
    assert_eq!(declare(&mut bed, ROOMY, &changes[..5]), Reply::Done);
    assert_eq!(
        declare(&mut bed, ROOMY, [of_a("6")]),
        refused(0, Refusal::Quota)
    );
}

#[test]
fn the_end_of_a_deletion_does_not_free_a_host_that_has_a_new_tenant() {
    let host = |tenant| Change {
        target: Target::new(Some(&TenantName::new(tenant).unwrap()), Kind::Host, "h"),
        before: None,
        after: Some(Item::Object(crate::Object {
            kind: Kind::Host,
            json: "{}".into(),
        })),
    };
    let mut bed = Bed::new(Names);
    let changes = [
        tenant("a"),
        tenant("b"),
        tenant("c"),
        host("a"),
        undo(tenant("a")),
        host("b"),
    ];
    assert_eq!(declare(&mut bed, ROOMY, changes), Reply::Done);
    assert_eq!(
        bed.apply(Command::FinishDeletion(TenantNumber(1))).0,
        Reply::Done
    );
    assert_eq!(
        declare(&mut bed, ROOMY, [host("c")]),
        refused(0, Refusal::Taken)
    );
    assert_eq!(
        declare(&mut bed, ROOMY, [undo(host("b")), host("c")]),
        Reply::Done
    );
}
