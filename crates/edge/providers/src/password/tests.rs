mod credentials;

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use argon2::{Algorithm, Params, Version};
use bifrust_model::{ClientId, Protocol, Qos, TenantName};
use bifrust_plugin_api::{Credentials, PeerCertificate, PeerTls};

use super::*;
use crate::user_file::User;

/// An imported hash of the password `s3cret`.
pub(super) const SHA256_OF_S3CRET: &str =
    "$sha256$prefix$c2FsdHNhbHQ$fNspeoWI0gSxTFbMQGrZS/q6JyxTR2CpXMIeo7yIdDI";

/// A hash that is fast to check.
pub(crate) fn quick_hash(password: &str) -> String {
    let params = Params::new(8, 1, 1, None).unwrap();
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password(password.as_bytes())
        .unwrap()
        .to_string()
}

struct Bed {
    _folder: tempfile::TempDir,
    auth: PasswordAuth,
}

impl Bed {
    /// Reads the file now. The watcher is stopped first, since it may have read the previous
    /// content.
    fn reload(&self) {
        self.auth.watch.stop();
        self.auth.inner.reload();
    }
}

fn bed(users: &[(&str, &str, &str)]) -> Bed {
    bed_with(users, 1, 1000)
}

fn bed_with(users: &[(&str, &str, &str)], threads: usize, queue_max: usize) -> Bed {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("users.toml");
    let file = UserFile::new(&path);
    for (tenant, name, password) in users {
        file.put(in_file(user(tenant, name, password))).unwrap();
    }
    let config = PasswordConfig {
        file: path,
        threads,
        queue_max,
        wait_max: std::time::Duration::from_secs(300),
        weights: Weights::default(),
    };
    let auth = PasswordAuth::open(&config).unwrap();
    Bed {
        _folder: folder,
        auth,
    }
}

pub(super) fn user(tenant: &str, name: &str, password: &str) -> User {
    User {
        tenant: tenant.to_owned(),
        name: name.to_owned(),
        password: quick_hash(password),
        scram: None,
        acl: None,
        bind_client_id: None,
        default_roles_only: false,
        publish: None,
        subscribe: None,
    }
}

/// The user as a node accepts it in the users file, with or without lists.
fn in_file(mut user: User) -> User {
    user.default_roles_only = false;
    user.default_roles_only = user.lacks_rules();
    user
}

pub(super) fn in_registry(user: User) -> RegistryUser {
    RegistryUser {
        user,
        roles: None,
        old_password: None,
    }
}

pub(crate) fn request(user_name: Option<&str>, password: Option<&str>) -> AuthRequest {
    let mut request = AuthRequest::new(
        Credentials {
            user_name: user_name.map(str::to_owned),
            password: password.map(|text| text.to_owned().into()),
        },
        "c".to_owned(),
        ([127, 0, 0, 1], 1).into(),
        Protocol::V5,
    );
    request.methods = vec![AuthMethod::Password];
    request
}

fn wait<T>(answer: Answer<T>) -> T {
    let mut future = match answer {
        Answer::Now(now) => return now,
        Answer::Later(later) => later,
    };
    loop {
        match Pin::new(&mut future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ready) => return ready,
            Poll::Pending => std::thread::yield_now(),
        }
    }
}

fn ask(auth: &PasswordAuth, user: &str, password: &str) -> AuthAnswer {
    wait(auth.authenticate(request(Some(user), Some(password))))
}

#[test]
fn other_names_get_the_account_for_all_others_and_removed_users_are_revoked() {
    let bed = bed(&[("default", "bob", "secret")]);
    let file = &bed.auth.inner.file;
    let others = |password: &str| User {
        password: password.to_owned(),
        ..user("default", crate::OTHER_USERS, "")
    };
    let accepts = |name: &str, methods: &[AuthMethod]| {
        let mut request = request(Some(name), Some("none"));
        request.methods = methods.to_vec();
        wait(bed.auth.authenticate(request)).unwrap().is_ok()
    };
    let open = [AuthMethod::Anonymous, AuthMethod::Password];
    for (password, is_accepted) in [
        (&quick_hash("none")[..], false),
        ("none", false),
        ("any", true),
    ] {
        file.put(in_file(others(password))).unwrap();
        bed.reload();
        assert_eq!(accepts("eve", &open), is_accepted, "{password}");
        assert!(!accepts("bob", &open) && !accepts("acme/eve", &open));
        assert!(!accepts(
            "eve",
            &[AuthMethod::Password, AuthMethod::Anonymous]
        ));
    }
    let version = bed.auth.version();
    file.remove("default", "bob").unwrap();
    bed.reload();
    bed.reload();
    let review = |name: &str| {
        let client = ClientInfo::new(
            TenantName::new("default").unwrap(),
            Some(name.into()),
            ClientId::new("c").unwrap(),
            None,
            Protocol::V5,
        );
        bed.auth.review(&Arc::new(client), version)
    };
    assert_eq!(["bob", "eve"].map(review), [Review::Revoked, Review::Same]);
}

#[test]
fn the_right_password_is_granted_and_then_known() {
    let bed = bed(&[("acme", "bob", "secret")]);
    let first = bed
        .auth
        .authenticate(request(Some("acme/bob"), Some("secret")));
    assert!(matches!(first, Answer::Later(_)));
    let granted = wait(first).unwrap().unwrap();
    assert_eq!(granted.tenant.as_str(), "acme");
    assert_eq!(granted.user.as_deref(), Some("bob"));
    let again = bed
        .auth
        .authenticate(request(Some("acme/bob"), Some("secret")));
    assert!(matches!(again, Answer::Now(Ok(Ok(_)))));
}

#[test]
fn everything_else_is_refused() {
    let bed = bed(&[("acme", "bob", "secret"), ("default", "eve", "x")]);
    for (user, password) in [
        ("acme/bob", "Secret"),
        ("acme/bob", ""),
        ("bob", "secret"),
        ("acme/eve", "x"),
        ("a b/bob", "secret"),
        ("", ""),
    ] {
        assert_eq!(ask(&bed.auth, user, password), REFUSED, "{user} {password}");
    }
    for request in [
        request(None, None),
        request(Some("acme/bob"), None),
        request(None, Some("secret")),
    ] {
        assert_eq!(wait(bed.auth.authenticate(request)), REFUSED);
    }
    assert!(ask(&bed.auth, "eve", "x").unwrap().is_ok());
}

#[test]
fn an_unknown_user_waits_for_a_hash_like_a_known_one() {
    let bed = bed(&[("acme", "bob", "secret")]);
    let answer = bed
        .auth
        .authenticate(request(Some("acme/unknown"), Some("secret")));
    assert!(matches!(answer, Answer::Later(_)));
    assert_eq!(wait(answer), REFUSED);
}

#[test]
fn a_full_queue_is_busy() {
    let bed = bed_with(&[("acme", "bob", "secret")], 1, 0);
    assert_eq!(ask(&bed.auth, "acme/bob", "secret"), Err(AuthError::Busy));
}

#[test]
fn logins_are_refused_after_the_stop() {
    let bed = bed(&[("acme", "bob", "secret")]);
    bed.auth.stop();
    assert_eq!(ask(&bed.auth, "acme/bob", "secret"), Err(AuthError::Busy));
}

#[test]
fn a_changed_password_ends_the_old_one_and_an_edit_keeps_the_cache() {
    let bed = bed(&[("acme", "bob", "old"), ("acme", "eve", "same")]);
    assert!(ask(&bed.auth, "acme/bob", "old").unwrap().is_ok());
    assert!(ask(&bed.auth, "acme/eve", "same").unwrap().is_ok());
    let version = bed.auth.version();
    bed.auth
        .inner
        .file
        .put(in_file(user("acme", "bob", "new")))
        .unwrap();
    bed.reload();
    assert_ne!(bed.auth.version(), version);
    assert_eq!(ask(&bed.auth, "acme/bob", "old"), REFUSED);
    assert!(ask(&bed.auth, "acme/bob", "new").unwrap().is_ok());
    let eve = bed
        .auth
        .authenticate(request(Some("acme/eve"), Some("same")));
    assert!(matches!(eve, Answer::Now(Ok(Ok(_)))));
}

#[test]
fn a_broken_edit_keeps_the_last_good_users() {
    let bed = bed(&[("acme", "bob", "secret")]);
    std::fs::write(bed.auth.inner.file.path(), "[[user]\n").unwrap();
    bed.reload();
    assert_eq!(bed.auth.user_count(), 1);
    std::fs::remove_file(bed.auth.inner.file.path()).unwrap();
    bed.reload();
    assert!(ask(&bed.auth, "acme/bob", "secret").unwrap().is_ok());
}

#[test]
fn an_edit_is_noticed_without_being_told() {
    let bed = bed(&[]);
    assert_eq!(bed.auth.user_count(), 0);
    let version = bed.auth.version();
    bed.auth
        .inner
        .file
        .put(in_file(user("acme", "bob", "secret")))
        .unwrap();
    let started = std::time::Instant::now();
    while bed.auth.version() == version {
        assert!(started.elapsed().as_secs() < 60, "the edit went unnoticed");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    assert!(ask(&bed.auth, "acme/bob", "secret").unwrap().is_ok());
}

#[test]
fn a_reload_keeps_the_previous_users_if_a_user_has_no_rules() {
    let bed = bed(&[("acme", "bob", "secret")]);
    let (file, bare) = (&bed.auth.inner.file, user("acme", "eve", "secret"));
    let users = [User {
        publish: None,
        subscribe: None,
        ..bare
    }];
    file.replace(&users).unwrap();
    bed.reload();
    assert!(ask(&bed.auth, "acme/bob", "secret").unwrap().is_ok());
    assert!(ask(&bed.auth, "acme/eve", "secret").unwrap().is_err());
    let error = file.load_for_node().unwrap_err().to_string();
    assert!(error.contains("acme/eve has no topic rules"), "{error}");
}

#[test]
fn rules_decide_what_a_user_may_do() {
    let bed = bed(&[("acme", "bare", "x")]);
    let ruled = User {
        publish: Some(vec!["up/%c".to_owned()]),
        bind_client_id: Some(false),
        subscribe: Some(vec!["down/%u/#".to_owned()]),
        ..user("acme", "bob", "x")
    };
    bed.auth.inner.file.put(ruled).unwrap();
    bed.reload();
    let client = |user: &str| {
        Arc::new(ClientInfo::new(
            TenantName::new("acme").unwrap(),
            Some(user.into()),
            ClientId::new("c1").unwrap(),
            None,
            Protocol::V5,
        ))
    };
    let publish = |user: &str, topic| {
        let (qos, retain) = (Qos::AtMostOnce, false);
        let action = Action::Publish { topic, qos, retain };
        wait(bed.auth.access(&client(user), action)).unwrap()
    };
    let subscribe = |user: &str, filter| {
        let qos = Qos::AtMostOnce;
        wait(
            bed.auth
                .access(&client(user), Action::Subscribe { filter, qos }),
        )
        .unwrap()
    };
    assert!(publish("bob", "up/c1") && !publish("bob", "up/c2"));
    assert!(subscribe("bob", "down/bob/+") && !subscribe("bob", "#"));
    assert!(!publish("bare", "thing") && !subscribe("bare", "#"));
    assert!(!publish("gone", "up/c1") && !subscribe("gone", "down/gone/x"));
}

#[test]
fn the_first_way_that_is_tried_decides() {
    use AuthMethod::{Anonymous, Certificate, Password};
    let bed = bed(&[
        ("acme", "pump", "unused"),
        ("acme", "bob", "right"),
        ("acme", "anonymous", "unused"),
    ]);
    let listener = TenantName::new("acme").unwrap();
    let ask = |methods: &[AuthMethod], common_name: Option<&str>, user: Option<&str>| {
        let certificate = common_name.map(|name| {
            let mut certificate = PeerCertificate::default();
            certificate.common_name = Some(name.to_owned());
            certificate
        });
        let answer = wait(bed.auth.authenticate({
            let mut request = request(user, Some("right"));
            request.tls = Some({
                let mut tls = PeerTls::default();
                tls.certificate = certificate;
                tls
            });
            request.methods = methods.to_vec();
            request.listener_tenant = Some(listener.clone());
            request
        }));
        let granted = answer.unwrap();
        granted.map(|granted| granted.user.unwrap().to_string())
    };
    let all = [Certificate, Password, Anonymous];
    let user = |name: &str| Ok(name.to_owned());
    assert_eq!(ask(&all, Some("pump"), Some("bob")), user("pump"));
    assert_eq!(
        ask(&all, Some("unknown"), Some("bob")),
        Err(Refusal::NotAuthorized)
    );
    assert_eq!(ask(&all, None, Some("bob")), user("bob"));
    assert_eq!(ask(&all, None, None), user("anonymous"));
    let names_first = [Password, Certificate];
    assert_eq!(ask(&names_first, Some("pump"), Some("bob")), user("bob"));
    assert_eq!(ask(&names_first, Some("pump"), None), user("pump"));
    let refused = Err(Refusal::BadUserOrPassword);
    assert_eq!(ask(&names_first, None, None), refused);
    assert_eq!(ask(&[Certificate], None, Some("bob")), refused);
    assert_eq!(ask(&[Password], Some("pump"), None), refused);
    assert_eq!(ask(&[], Some("pump"), Some("bob")), refused);
}

#[test]
fn connected_clients_are_told_apart_by_what_changed_for_them() {
    let users = ["same", "rules", "publisher", "password", "gone"];
    let bed = bed(&users.map(|user| ("t", user, "secret")));
    let (auth, file) = (&bed.auth, &bed.auth.inner.file);
    let before = auth.version();
    let mut changed = file.read().unwrap();
    changed[1].subscribe = Some(vec!["a".to_owned()]);
    changed[2].publish = Some(vec![]);
    changed[3].password = quick_hash("another");
    for user in changed.drain(1..4) {
        file.put(in_file(user)).unwrap();
    }
    assert!(file.remove("t", "gone").unwrap());
    let reviews = |version| {
        users.map(|user| {
            let client = ClientInfo::new(
                TenantName::new("t").unwrap(),
                Some(user.into()),
                ClientId::new("c").unwrap(),
                None,
                Protocol::V5,
            );
            auth.review(&Arc::new(client), version)
        })
    };
    // The watcher may have read it first.
    bed.reload();
    let (same, revoked) = (Review::Same, Review::Revoked);
    let found = [same, Review::NewRules, same, revoked, revoked];
    assert_eq!(reviews(before), found);
    assert_eq!(reviews(auth.version()), [same, same, same, same, revoked]);
}

#[test]
fn the_replacement_of_a_weak_hash_keeps_the_clients_and_any_other_hash_does_not() {
    let (bed, acme) = (
        bed(&[("file", "bob", "x")]),
        TenantName::new("acme").unwrap(),
    );
    let weak = Arc::new(WeakPasswords::new(|_| true));
    bed.auth.collect_weak_passwords(&weak);
    let store = |hash: &str| {
        let mut alice = user("acme", "alice", "any");
        alice.password = hash.to_owned();
        let before = bed.auth.version();
        (bed.auth).change_users(vec![(
            acme.clone(),
            "alice".to_owned(),
            Some(in_registry(alice)),
        )]);
        let accounts = &bed.auth.inner.accounts;
        let client = ClientInfo::new(
            acme.clone(),
            Some("alice".into()),
            ClientId::new("c").unwrap(),
            None,
            Protocol::V5,
        );
        accounts.with(&acme, "alice", |account| account.review(&client, before))
    };
    let is_accepted = |password| matches!(ask(&bed.auth, "acme/alice", password), Ok(Ok(_)));
    store(SHA256_OF_S3CRET);
    assert!(!is_accepted("wrong") && weak.take().is_none());
    // The second login is answered from the cache.
    assert!(is_accepted("s3cret") && weak.take().is_some() && is_accepted("s3cret"));
    let replacement = weak.take().unwrap().replacement().unwrap();

    assert_eq!(store(&replacement), Some(Review::Same));
    assert!(is_accepted("s3cret") && !is_accepted("wrong") && weak.take().is_none());
    let with_other_salt = SHA256_OF_S3CRET.replace("$c2Fs", "$c3Fs");
    assert_eq!(store(&with_other_salt), Some(Review::Revoked));
    assert_eq!(store(&replacement), Some(Review::Revoked));
}
