use bifrust_kv::Wire as _;

use super::*;
use crate::schema::command::Bounds;
use crate::{AuditAppend, AuditSection, Change, Item, Target, TenantState};

fn append(tenant: Option<(&str, u64)>, section: AuditSection, records: Vec<Bytes>) -> Command {
    let command = Command::Audit(vec![AuditAppend {
        tenant: tenant.map(|(name, number)| (TenantName::new(name).unwrap(), TenantNumber(number))),
        section,
        records,
    }]);
    Command::decode(command.encode()).unwrap()
}

fn log(bed: &Bed<Names>, owner: u64, limit: u32) -> Vec<Bytes> {
    let owner = TenantNumber(owner);
    let query = Query::decode(Query::Audit { owner, limit }.encode()).unwrap();
    let Ok(Answer::Audit(records)) = Answer::decode(bed.query(query).encode()) else {
        panic!("the answer has no audit records");
    };
    records
}

#[test]
fn each_section_of_each_audit_log_has_a_limit_of_its_own() {
    let mut bed = Bed::new(Names);
    bed.apply_batch([number("quiet", 9), number("loud", 9)]);
    let (quiet, loud) = (Some(("quiet", 1)), Some(("loud", 2)));
    bed.apply(append(quiet, AuditSection::TenantChanges, vec!["q".into()]));
    for owner in [None, loud] {
        bed.apply(append(
            owner,
            AuditSection::OperatorChanges,
            vec!["o".into()],
        ));
        let numbered = (0..1_500).map(|it| it.to_string().into()).collect();
        bed.apply(append(owner, AuditSection::TenantChanges, numbered));
    }
    assert_eq!(log(&bed, 1, u32::MAX), ["q"]);
    assert_eq!(log(&bed, 0, 2), ["o", "1498", "1499"]);
    let all = log(&bed, 2, u32::MAX);
    assert_eq!((all.len(), &all[1][..]), (1_001, &b"500"[..]));

    let large = vec![Bytes::from(vec![0; 100 << 10]); 9];
    bed.apply(append(loud, AuditSection::TenantChanges, large));
    assert_eq!(log(&bed, 2, u32::MAX).len(), 1 + 5);
}

#[test]
fn the_audit_log_of_a_tenant_is_deleted_with_the_tenant() {
    let mut bed = Bed::new(Names);
    bed.apply(number("acme", 9));
    let add = |section| append(Some(("acme", 1)), section, vec!["r".into(); 1_000]);
    bed.apply_batch(AuditSection::ALL.map(add));
    bed.apply(Command::Declare {
        changes: vec![Change {
            target: Target::tenant(&TenantName::new("acme").unwrap()),
            before: Some(Item::Tenant(TenantState::default())),
            after: None,
        }],
        bounds: Bounds {
            tenants_max: 9,
            tenant_bytes_max: u64::MAX,
            bytes_max: u64::MAX,
        },
        stage: crate::schema::command::Stage::Converted,
    });
    while bed.apply(Command::FinishDeletion(TenantNumber(1))).0 == Reply::More {}
    bed.apply(number("acme", 9));
    bed.apply(add(AuditSection::Attempts));
    assert!(log(&bed, 1, u32::MAX).is_empty() && log(&bed, 2, u32::MAX).is_empty());
}
