use super::*;
use crate::password::tests::{SHA256_OF_S3CRET, user};

fn account(tenant: &str, hash: &str) -> Account {
    let mut user = user(tenant, "any", "other");
    user.password = hash.to_owned();
    Account::new(&user, Default::default(), None, 1).unwrap()
}

#[test]
fn tenants_take_turns_and_each_keeps_a_few_places() {
    let weak = WeakPasswords::new(|_| true);
    for tenant in ["a", "b", "c", "d", "late"] {
        let account = account(tenant, SHA256_OF_S3CRET);
        for number in 0..=OF_TENANT_MAX {
            let name = number.to_string();
            weak.add(weak.candidate(&account, &name, b"s3cret").unwrap());
        }
    }
    assert_eq!(weak.waiting().len, OF_ALL_MAX + CERTAIN_PLACES);
    let turns = [(); 6].map(|()| weak.take().unwrap().tenant.to_string());
    assert_eq!(turns, ["a", "b", "c", "d", "late", "a"]);
}

#[test]
fn strong_hashes_and_passwords_with_several_spellings_stay() {
    let weak = WeakPasswords::new(|tenant| tenant.as_str() == "acme");
    let bcrypt =
        |cost: &str| format!("$2b${cost}$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyoeW");
    for (tenant, hash, password, is_replaced) in [
        ("acme", bcrypt("05"), &b"U*U"[..], true),
        ("other", bcrypt("05"), b"U*U", false),
        ("acme", bcrypt("10"), b"U*U", false),
        ("acme", bcrypt("05"), b"U*U\0U*U", false),
        ("acme", bcrypt("05"), &[b'x'; 80], false),
        ("acme", SHA256_OF_S3CRET.to_owned(), &[b'x'; 80], true),
        ("acme", user("acme", "any", "x").password, b"x", false),
    ] {
        let candidate = weak.candidate(&account(tenant, &hash), "any", password);
        assert_eq!(candidate.is_some(), is_replaced, "{tenant} {hash}");
    }
}

#[test]
fn a_replacement_is_recognised_only_by_a_salt() {
    let weak = WeakPasswords::new(|_| true);
    let sha256 = |salt: &str| format!("$sha256$prefix${salt}${}", "A".repeat(43));
    let replacement = |hash: &str| {
        let candidate = weak.candidate(&account("acme", hash), "any", b"s3cret");
        candidate.unwrap().replacement().unwrap()
    };
    let [salted, other, unsalted] = ["c2FsdHNhbHQ", "b3RoZXJzYWx0", ""].map(sha256);
    let stored = replacement(&salted);
    assert_eq!(Replaced::of(&stored, &salted), Replaced::Probably);
    for given in [&other, &unsalted, &stored] {
        assert_eq!(Replaced::of(&stored, given), Replaced::No, "{given}");
    }
    assert_eq!(
        Replaced::of(&replacement(&unsalted), &unsalted),
        Replaced::Perhaps
    );
}
