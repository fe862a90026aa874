//! The files are made by `tests/files/pki/make` and `tests/files/cfssl/make` of the crate `bifrust-tls-files`.

use bifrust_tls_files::Issued;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;

use super::*;

fn file(name: &str) -> String {
    let folder = env!("CARGO_MANIFEST_DIR");
    let set = if name.contains('/') { "" } else { "pki/" };
    let path = format!("{folder}/../../platform/tls-files/tests/files/{set}{name}.pem");
    std::fs::read_to_string(path).unwrap()
}

fn der(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(file(name).as_bytes()).unwrap()
}

fn list(name: &str) -> Value {
    json!({LISTS: file(&format!("{name}.crl"))})
}

/// The authorities of a tenant.
struct Bed {
    stored: BTreeMap<String, Item>,
}

impl Bed {
    /// With the authority `ca` as 0.2.0 has stored it.
    fn new(first: &str) -> Self {
        Self::with(&json!({"certificate": file("ca"), LISTS: list(first)[LISTS]}))
    }

    fn with(fields: &Value) -> Self {
        let object = object(Kind::Authority, fields.as_object().unwrap().clone());
        let stored = [("ca".to_owned(), Item::Object(object))].into();
        Self { stored }
    }

    fn fields(&self, name: &str) -> Fields {
        let stored = self.stored.get(name).and_then(Item::object);
        stored.map(stored_fields).unwrap_or_default()
    }

    /// Makes the changes of one request. Null deletes an authority.
    fn change(&mut self, all: &[(&str, Value)]) -> Result<(), String> {
        let tenant = TenantName::new("acme").unwrap();
        let changes = all.iter().map(|(name, given)| Change {
            target: Target::new(Some(&tenant), Kind::Authority, name),
            before: self.stored.get(*name).cloned(),
            after: given.as_object().map(|given| {
                let mut fields = self.fields(name);
                fields.extend(given.clone());
                fields.retain(|_, value| !value.is_null());
                Item::Object(object(Kind::Authority, fields))
            }),
        });
        let drops = |_: &str| all[0].1.as_object().is_some_and(drops_revocations);
        let items = self.stored.clone().into_iter().collect();
        let stored = StoredAuthorities::new(&tenant, items);
        let changes = stored.complete(changes.collect(), drops);
        for Change { target, after, .. } in changes.map_err(|it| it.1)? {
            match after {
                Some(item) => self.stored.insert(target.name, item),
                None => self.stored.remove(&target.name),
            };
        }
        Ok(())
    }

    fn put(&mut self, name: &str, given: Value) -> Result<(), String> {
        self.change(&[(name, given)])
    }

    fn register(&mut self, name: &str) {
        self.put(name, json!({"certificate": file(name)})).unwrap();
    }

    /// The devices for which `is_chosen` is true with the revocations of any authority.
    fn devices(&self, is_chosen: fn(&Revoked, &Issued) -> bool) -> Vec<&'static str> {
        let open = |name: &String| DeviceAuthority::open(&parse(&self.fields(name)).unwrap());
        let all: Vec<_> = self.stored.keys().map(|it| open(it).unwrap()).collect();
        let chosen = ["one", "two"].into_iter().filter(|name| {
            (all.iter()).any(|it| is_chosen(&it.revoked, &Issued::read(&der(name)).unwrap()))
        });
        chosen.collect()
    }

    /// Whether the authority `ca` revokes the devices 1 and 2 of an issuer.
    fn revokes(&self, issuer: &str) -> [bool; 2] {
        let own = DeviceAuthority::open(&parse(&self.fields("ca")).unwrap()).unwrap();
        [1, 2].map(|number| {
            let chain = [&format!("{issuer}-{number}"), issuer].map(der);
            own.signer
                .serials(&chain)
                .iter()
                .any(|it| own.revoked.is_withdrawn(it))
        })
    }

    fn warnings(&self) -> BTreeMap<String, String> {
        let all = self.stored.iter();
        let all = all.map(|(name, it)| (name.clone(), it.object().unwrap().clone()));
        crate::authority_warnings(&all.collect())
    }

    fn revoked(&self) -> Vec<&'static str> {
        self.devices(|revoked, it| revoked.contains(&it.serial))
    }
}

#[test]
fn a_new_list_drops_no_revocation_unless_the_request_says_so() {
    let cases: [(_, &[_], &[_]); 4] = [
        ("delta", &["one", "two"], &["two"]),
        ("part", &["one", "two"], &["two"]),
        ("next", &["one"], &[]),
        ("empty", &["one"], &[]),
    ];
    for (name, kept, listed) in cases {
        let mut bed = Bed::new("base");
        bed.register("next");
        bed.put("ca", list(name)).unwrap();
        assert_eq!(bed.revoked(), kept, "{name}");
        let count = bed.stored["ca"].object().map(revocation_count);
        assert_eq!(count, Some(kept.len()), "{name}");
        bed.put("ca", json!({KEPT: null})).unwrap();
        assert_eq!(bed.revoked(), listed, "{name}");
    }
}

#[test]
fn a_superseded_certificate_is_revoked_but_not_withdrawn() {
    let mut bed = Bed::new("base");
    bed.put("ca", list("delta")).unwrap();
    assert_eq!(bed.revoked(), ["one", "two"]);
    let withdrawn = bed.devices(|revoked, it| revoked.is_withdrawn(&it.serial));
    assert_eq!(withdrawn, ["one"]);
}

#[test]
fn only_a_later_list_of_its_series_lifts_a_hold() {
    for lifting in ["release", "empty"] {
        let mut bed = Bed::new("hold");
        bed.register("next");
        for other in ["next", "base"] {
            bed.put("ca", list(other)).unwrap();
            assert_eq!(bed.revoked(), ["one", "two"], "{other}");
        }
        bed.put("ca", list(lifting)).unwrap();
        assert_eq!(bed.revoked(), ["one"], "{lifting}");
    }
}

#[test]
fn a_new_list_is_checked_and_a_stored_one_is_not() {
    for (name, words) in [
        (
            "old",
            "list number 4 of CN=Devices is older than the stored list number 5",
        ),
        (
            "root",
            "has only lists of CN=Root, which the tenant has not registered",
        ),
        ("next", "no registered authority of that name has signed it"),
        ("critical", "critical extension 1.3.6.1.4.1.32473.1"),
    ] {
        let error = Bed::new("base").put("ca", list(name)).unwrap_err();
        assert!(error.contains(words), "{error}");
        Bed::new(name).put("ca", json!({"publish": []})).unwrap();
    }
}

#[test]
fn complete_lists_and_delta_lists_share_their_numbers() {
    for (stored, given) in [("release", "hold"), ("delta", "old"), ("empty", "hold")] {
        let error = Bed::new(stored).put("ca", list(given)).unwrap_err();
        assert!(error.contains("is older than the stored"), "{error}");
    }
}

#[test]
fn an_intermediate_authority_with_wider_rules_gets_a_warning() {
    let mut bed = Bed::new("base");
    let root = json!({"certificate": file("root"), "publish": ["a/%u"]});
    bed.put("root", root).unwrap();
    let warned = |bed: &Bed| Vec::from_iter(bed.warnings().into_keys());
    assert!(warned(&bed).is_empty(), "no rule allows nothing");
    bed.put("ca", json!({"publish": ["#"]})).unwrap();
    assert_eq!(warned(&bed), ["ca"]);
    bed.put("ca", json!({"publish": ["a/%u"]})).unwrap();
    assert!(warned(&bed).is_empty());
}

#[test]
fn the_revocations_of_a_deleted_or_replaced_authority_stay() {
    let root = json!({"certificate": file("root"), LISTS: list("root")[LISTS]});
    let requests = [
        vec![("ca", root.clone())],
        vec![("ca", Value::Null), ("root", root.clone())],
    ];
    for request in requests {
        let mut bed = Bed::new("base");
        bed.change(&request).unwrap();
        assert_eq!((bed.revoked(), bed.stored.len()), (vec!["one"], 1));
    }
    let mut bed = Bed::new("base");
    bed.register("root");
    bed.put("ca", Value::Null).unwrap();
    assert_eq!((bed.revoked(), bed.stored.len()), (vec!["one"], 1));
}

#[test]
fn only_a_new_authority_is_strict() {
    let mut bed = Bed::new("base");
    bed.register("root");
    bed.put("ca", list("hold")).unwrap();
    bed.put("renamed", json!({"certificate": file("ca")}))
        .unwrap();
    let is_strict = ["root", "ca", "renamed"].map(|it| bed.fields(it).contains_key(STRICT));
    assert_eq!(is_strict, [true, false, false]);
    let error = bed.put("unfit", json!({"certificate": file("unfit")}));
    assert!(error.unwrap_err().contains("lacks keyCertSign"));
}

#[test]
fn a_list_of_cfssl_revokes_whether_it_is_new_stored_or_kept() {
    let issuers = ["cfssl/root", "cfssl/keyed", "cfssl/named"];
    for (owner, issuer) in issuers
        .into_iter()
        .flat_map(|it| [(it, it), (issuers[0], it)])
    {
        let mut bed = Bed::with(&json!({"certificate": file(owner)}));
        let stored = json!({"certificate": file(owner), LISTS: list(issuer)[LISTS]});
        let check = |bed: &Bed| {
            let expected = issuers.map(|it| [it == issuer, false]);
            assert_eq!(
                issuers.map(|it| bed.revokes(it)),
                expected,
                "{issuer} at {owner}"
            );
            assert_eq!(bed.stored["ca"].object().map(revocation_count), Some(1));
        };
        check(&Bed::with(&stored));
        bed.put("ca", list(issuer)).unwrap();
        check(&bed);
        let mut bed = Bed::with(&json!({"certificate": file(issuers[0])}));
        bed.put("deleted", stored).unwrap();
        bed.put("deleted", Value::Null).unwrap();
        check(&bed);
    }
}

#[test]
fn a_list_that_fits_no_registered_authority_gets_a_warning() {
    for issuer in ["cfssl/keyed", "cfssl/named"] {
        let mut bed = Bed::new(issuer);
        assert!(bed.warnings()["ca"].contains("fits no registered authority"));
        bed.put("issuer", json!({"certificate": file(issuer)}))
            .unwrap();
        assert!(bed.warnings().is_empty());
    }
    assert!(Bed::new("root").warnings().is_empty());
}

#[test]
fn revocations_that_were_kept_without_their_signer_get_a_warning() {
    let lists = &list("cfssl/root")[LISTS];
    let mut bed =
        Bed::with(&json!({"certificate": file("cfssl/root"), LISTS: lists, KEPT: "0".repeat(32)}));
    assert!(bed.warnings()["ca"].contains("1 kept revocations have no effect if"));
    bed.put("ca", json!({KEPT: null})).unwrap();
    assert!(bed.warnings().is_empty());
}

#[test]
fn a_delta_list_whose_base_is_missing_applies_with_a_warning() {
    for (stored, new, has_gap) in [
        ("old", "delta", true),
        ("base", "delta", false),
        ("delta", "release", false),
        ("old", "base", false),
    ] {
        let mut bed = Bed::new(stored);
        let before = bed.stored["ca"].clone();
        bed.put("ca", list(new)).unwrap();
        let told = revocation_gap(before.object(), bed.stored["ca"].object().unwrap());
        assert_eq!(told.is_some(), has_gap, "{new} after {stored}: {told:?}");
    }
    let mut bed = Bed::new("old");
    bed.put("ca", json!({LISTS: file("old.crl") + &file("delta.crl")}))
        .unwrap();
    assert_eq!(bed.revoked(), ["two"]);
    assert!(bed.warnings()["ca"].contains("since list number 5, which is missing"));
    bed.put("ca", json!({LISTS: file("base.crl") + &file("delta.crl")}))
        .unwrap();
    assert!(bed.warnings().is_empty());
}
