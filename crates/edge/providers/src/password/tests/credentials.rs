//! Generated secrets, proofs, and two passwords.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bifrust_model::{ClientId, ClientInfo, Protocol, TenantName};
use bifrust_plugin_api::{Auth as _, AuthError, Review};
use serde_json::Value;

use super::{Bed, SHA256_OF_S3CRET, ask, bed, quick_hash, user};
use crate::password::REFUSED;
use crate::password::old_password::wall_ms;
use crate::{GeneratedSecret, PasswordAuth, RegistryUser, SharedProof, User, WeakPasswords};

const PUMP: &str = "acme/pump";

fn acme() -> TenantName {
    TenantName::new("acme").unwrap()
}

/// A time that the watcher thread does not reach during a test.
fn tomorrow() -> u64 {
    wall_ms() / 1000 + 86_400
}

/// Stores `TENANT/USER` in the registry, with the hash and the end of its old password.
fn store(auth: &PasswordAuth, name: &str, hash: &str, old: Option<(&str, u64)>) {
    let (tenant, name) = name.split_once('/').unwrap();
    let stored = RegistryUser {
        user: User {
            password: hash.to_owned(),
            ..user(tenant, name, "")
        },
        roles: None,
        old_password: old.map(|(hash, until)| (hash.to_owned(), until)),
    };
    let tenant = TenantName::new(tenant).unwrap();
    auth.change_users(vec![(tenant, name.to_owned(), Some(stored))]);
}

/// A node that refuses as busy each password that needs a hashing thread.
fn without_threads() -> Bed {
    let bed = bed(&[]);
    bed.auth.stop();
    bed
}

fn is_accepted(auth: &PasswordAuth, name: &str, password: &str) -> bool {
    matches!(ask(auth, name, password), Ok(Ok(_)))
}

fn client_of(user: Option<Arc<str>>) -> Arc<ClientInfo> {
    Arc::new(ClientInfo::new(
        acme(),
        user,
        ClientId::new("c").unwrap(),
        None,
        Protocol::V5,
    ))
}

#[track_caller]
fn log_in(auth: &PasswordAuth, password: &str) -> Arc<ClientInfo> {
    let client = client_of(ask(auth, PUMP, password).unwrap().unwrap().user);
    auth.note_login(&client);
    client
}

#[test]
fn only_the_right_secret_is_accepted_without_a_hashing_thread() {
    let bed = without_threads();
    let [own, other] = [(); 2].map(|()| GeneratedSecret::new().unwrap());
    assert_eq!(own.secret.strip_prefix("bfs_").map(str::len), Some(26));
    store(&bed.auth, PUMP, &own.hash, None);
    assert!(is_accepted(&bed.auth, PUMP, &own.secret));
    // A refusal waits for its turn, like the refusal of an unknown user.
    for wrong in [&other.secret, &own.hash] {
        assert_eq!(ask(&bed.auth, PUMP, wrong), Err(AuthError::Busy));
    }
    assert!(bed.auth.users_without_proof().is_empty());
}

#[test]
fn the_hash_of_secrets_matches_no_password_of_another_form() {
    let bed = bed(&[]);
    for (password, is_valid) in [
        ("bfs_0123456789abcdefghjkmnpqrs", true),
        ("bfs_0123456789abcdefghjkmnpqr", false),
        ("bfs_0123456789abcdefghjkmnpqrst", false),
        ("abc_0123456789abcdefghjkmnpqrs", false),
        ("1234", false),
    ] {
        let output = STANDARD_NO_PAD.encode(blake3::hash(password.as_bytes()).as_bytes());
        store(&bed.auth, PUMP, &format!("$secret${output}"), None);
        let answer = ask(&bed.auth, PUMP, password).unwrap();
        assert_eq!(answer.is_ok(), is_valid, "{password}");
    }
    for damaged in ["$secret$", "$secret$c2hvcnQ", "$secret$a$b"] {
        assert!(crate::check_password_hash(damaged).is_err(), "{damaged}");
    }
}

#[test]
fn neither_a_secret_nor_an_old_password_replaces_a_hash() {
    let (bed, weak) = (bed(&[]), Arc::new(WeakPasswords::new(|_| true)));
    bed.auth.collect_weak_passwords(&weak);
    let is_collected = |hash: &str, old: Option<(&str, u64)>, password: &str| {
        store(&bed.auth, PUMP, hash, old);
        assert!(is_accepted(&bed.auth, PUMP, password));
        weak.take().is_some()
    };
    let (generated, old) = (GeneratedSecret::new().unwrap(), quick_hash("old"));
    assert!(!is_collected(&generated.hash, None, &generated.secret));
    // The replacement would make the old password the user's only one.
    let kept = Some((old.as_str(), tomorrow()));
    assert!(!is_collected(SHA256_OF_S3CRET, kept, "old"));
    assert!(is_collected(SHA256_OF_S3CRET, None, "s3cret"));
}

#[test]
fn a_proof_saves_another_node_the_hash_of_only_the_right_password() {
    let (first, second, hash) = (bed(&[]), without_threads(), quick_hash("right"));
    for node in [&first, &second] {
        store(&node.auth, PUMP, &hash, None);
    }
    assert!(first.auth.take_new_proofs().is_empty());
    assert_eq!(ask(&first.auth, PUMP, "wrong"), REFUSED);
    assert!(first.auth.take_new_proofs().is_empty());
    assert!((0..2).all(|_| is_accepted(&first.auth, PUMP, "right")));
    let proofs = first.auth.take_new_proofs();
    assert_eq!((proofs.len(), first.auth.take_new_proofs().len()), (1, 0));

    assert_eq!(second.auth.users_without_proof().len(), 1);
    assert!(!is_accepted(&second.auth, PUMP, "right"));
    second.auth.add_proof(&proofs[0]);
    assert!(second.auth.users_without_proof().is_empty());
    assert!(is_accepted(&second.auth, PUMP, "right"));
    assert_eq!(ask(&second.auth, PUMP, "wrong"), Err(AuthError::Busy));

    // A proof that arrives after a change does not bring the earlier password back.
    store(&second.auth, PUMP, &quick_hash("new"), None);
    second.auth.add_proof(&proofs[0]);
    assert!(second.auth.proofs_of(&acme(), "pump").is_empty());
    assert!(!is_accepted(&second.auth, PUMP, "right"));
}

/// The proof of a new node for the password `right` of the user [`PUMP`], as it is sent.
fn sent_proof(hash: &str) -> Value {
    let bed = bed(&[]);
    store(&bed.auth, PUMP, hash, None);
    log_in(&bed.auth, "right");
    serde_json::to_value(&bed.auth.proofs_of(&acme(), "pump")[0]).unwrap()
}

#[test]
fn a_proof_has_a_random_key_and_binds_tenant_user_and_hash() {
    let (own, other) = (quick_hash("right"), quick_hash("other"));
    let proof = sent_proof(&own);
    assert_ne!(proof["proof"], sent_proof(&own)["proof"]);
    for (tenant, name, hash, is_valid) in [
        ("acme", "pump", &own, true),
        ("globex", "pump", &own, false),
        ("acme", "valve", &own, false),
        ("acme", "pump", &other, false),
        // The same letters, divided at another place.
        ("acmep", "ump", &own, false),
    ] {
        let (bed, full_name) = (without_threads(), format!("{tenant}/{name}"));
        store(&bed.auth, &full_name, hash, None);
        let mut moved = proof.clone();
        moved["tenant"] = tenant.into();
        moved["user"] = name.into();
        moved["hash"] = crate::fingerprint(hash).into();
        let moved: SharedProof = serde_json::from_value(moved).unwrap();
        bed.auth.add_proof(&moved);
        assert!(bed.auth.users_without_proof().is_empty(), "{full_name}");
        let is_known = is_accepted(&bed.auth, &full_name, "right");
        assert_eq!(is_known, is_valid, "{full_name}");
    }
}

/// The user [`PUMP`], whose password `old` stays valid beside `new`.
struct Overlap {
    bed: Bed,
    /// The hashes of `old` and `new`.
    hashes: [String; 2],
    until: u64,
    /// The version of the users before the change.
    before: u64,
    /// Clients with `old` from before the change, with `old` from after the change, and with `new`.
    clients: [Arc<ClientInfo>; 3],
}

impl Overlap {
    fn begin() -> Self {
        let (bed, hashes, until) = (bed(&[]), ["old", "new"].map(quick_hash), tomorrow());
        let (auth, [old, new]) = (&bed.auth, &hashes);
        store(auth, PUMP, old, None);
        let (before, early) = (auth.version(), log_in(auth, "old"));
        store(auth, PUMP, new, Some((old.as_str(), until)));
        let clients = [early, log_in(auth, "old"), log_in(auth, "new")];
        Self {
            bed,
            hashes,
            until,
            before,
            clients,
        }
    }

    /// Which clients a review revokes if their last one was at this version.
    fn revoked(&self, version: u64) -> [bool; 3] {
        let clients = self.clients.each_ref();
        clients.map(|it| self.bed.auth.review(it, version) == Review::Revoked)
    }

    fn accepted(&self) -> [bool; 3] {
        ["old", "new", "third"].map(|it| is_accepted(&self.bed.auth, PUMP, it))
    }

    fn pass_until(&self, seconds: u64) {
        self.bed.auth.inner.accounts.end_old_passwords(seconds);
    }
}

#[test]
fn the_end_of_an_old_password_revokes_only_its_clients() {
    let overlap = Overlap::begin();
    let (auth, during) = (&overlap.bed.auth, overlap.bed.auth.version());
    overlap.pass_until(overlap.until - 1);
    assert_eq!(auth.version(), during);
    assert_eq!(overlap.accepted(), [true, true, false]);
    assert_eq!(overlap.revoked(overlap.before), [false; 3]);

    overlap.pass_until(overlap.until);
    assert!(auth.version() > during);
    assert_eq!(overlap.accepted(), [false, true, false]);
    assert_eq!(overlap.revoked(during), [true, true, false]);
    assert_eq!(overlap.revoked(overlap.before), [true, true, false]);
    // Another change before the review does not hide the end.
    store(auth, PUMP, &overlap.hashes[1], None);
    assert_eq!(overlap.revoked(during), [true, true, false]);
}

#[test]
fn a_further_change_revokes_the_clients_of_each_password_that_it_does_not_keep() {
    // The indexes of the password and of the old password, among `old`, `new` and `third`.
    for (password, old, accepted, revoked) in [
        (2, None, [false, false, true], [true, true, true]),
        (2, Some(0), [true, false, true], [false, false, true]),
        (1, None, [false, true, false], [true, true, false]),
        (0, None, [true, false, false], [false, false, true]),
    ] {
        let (overlap, third) = (Overlap::begin(), quick_hash("third"));
        let hashes = [&overlap.hashes[0], &overlap.hashes[1], &third].map(String::as_str);
        let (auth, during) = (&overlap.bed.auth, overlap.bed.auth.version());
        let kept = old.map(|index: usize| (hashes[index], overlap.until));
        store(auth, PUMP, hashes[password], kept);
        assert_eq!(overlap.accepted(), accepted, "{password}, {old:?}");
        assert_eq!(overlap.revoked(during), revoked, "{password}, {old:?}");
    }
}

#[test]
fn only_the_latest_end_of_an_old_password_counts() {
    let overlap = Overlap::begin();
    let (auth, [old, new]) = (&overlap.bed.auth, &overlap.hashes);
    let end_at = |until| store(auth, PUMP, new, Some((old.as_str(), until)));
    end_at(overlap.until + 1);
    overlap.pass_until(overlap.until);
    assert_eq!(overlap.accepted(), [true, true, false]);
    assert_eq!(overlap.revoked(overlap.before), [false; 3]);
    // The registry keeps an old password after its end, so a node reads it at each start.
    end_at(1);
    assert_eq!(overlap.accepted(), [false, true, false]);
    assert_eq!(overlap.revoked(overlap.before), [true, true, false]);
}

#[test]
fn a_user_that_is_removed_and_added_again_loses_the_clients_of_both_passwords() {
    let overlap = Overlap::begin();
    let (auth, [old, new]) = (&overlap.bed.auth, &overlap.hashes);
    let during = auth.version();
    auth.change_users(vec![(acme(), "pump".to_owned(), None)]);
    store(auth, PUMP, new, Some((old.as_str(), overlap.until)));
    assert_eq!(overlap.revoked(during), [true; 3]);
}

#[test]
fn a_user_needs_its_old_password_until_its_clients_use_the_new_one() {
    let (bed, old) = (bed(&[]), quick_hash("old"));
    let (auth, new) = (&bed.auth, quick_hash("new"));
    let seen = || auth.password_use(&acme(), "pump");
    store(auth, PUMP, &old, None);
    let early = log_in(auth, "old");
    assert!(auth.count_old_password(&early).is_none());
    store(auth, PUMP, &new, Some((old.as_str(), tomorrow())));
    assert!(seen().needs_old(), "no client has used the new password");

    let counted = auth.count_old_password(&early).unwrap();
    assert!(auth.count_old_password(&log_in(auth, "new")).is_none());
    assert_eq!((seen().old_connections, seen().needs_old()), (1, true));
    drop(counted);
    assert_eq!((seen().old_connections, seen().needs_old()), (0, false));
    log_in(auth, "old");
    assert!(seen().needs_old());
}

#[test]
fn a_change_of_a_user_keeps_the_number_of_connections_with_its_old_password() {
    let overlap = Overlap::begin();
    let (auth, [old, new]) = (&overlap.bed.auth, &overlap.hashes);
    let _counted = auth.count_old_password(&overlap.clients[0]).unwrap();
    // The table of users frees the replaced account only later.
    store(auth, PUMP, new, Some((old.as_str(), overlap.until + 60)));
    assert_eq!(auth.password_use(&acme(), "pump").old_connections, 1);
}
