//! These tests have no threads, and count turns: each is one hash.

use std::task::{Context, Poll, Waker};

use bifrust_fair_queue::Weight;
use bifrust_model::{ClientId, ClientInfo, Protocol, TenantName, TenantNumber};
use bifrust_plugin_api::{Answer, Auth as _, Review};
use bytes::Bytes;

use super::*;
use crate::password::hash::Hash;
use crate::password::tests::{SHA256_OF_S3CRET, in_registry, quick_hash, request, user};
use crate::{GeneratedSecret, PasswordAuth, PasswordConfig, User};

const BUSY: Option<AuthAnswer> = Some(Err(AuthError::Busy));
const WAIT_MAX: Duration = Duration::from_secs(100);

struct Bed {
    _folder: tempfile::TempDir,
    auth: PasswordAuth,
}

struct Login(Answer<AuthAnswer>);

impl Login {
    fn answer(&mut self) -> Option<AuthAnswer> {
        if let Answer::Later(later) = &mut self.0
            && let Poll::Ready(answer) =
                later.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            self.0 = Answer::Now(answer);
        }
        match &self.0 {
            Answer::Now(answer) => Some(answer.clone()),
            Answer::Later(_) => None,
        }
    }

    fn is_accepted(&mut self) -> bool {
        matches!(self.answer(), Some(Ok(Ok(_))))
    }
}

impl Bed {
    /// The users are in the registry, and have the password `right`.
    fn new(users: &[&str], queue_max: usize, weights: Weights) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let config = PasswordConfig {
            file: folder.path().join("users.toml"),
            threads: 1,
            queue_max,
            wait_max: WAIT_MAX,
            weights: weights.clone(),
        };
        let mut auth = PasswordAuth::open(&config).unwrap();
        auth.pool.stop();
        auth.pool = Pool::start(0, queue_max, WAIT_MAX, weights).unwrap();
        // Its quick hash also serves for tenants that do not exist.
        (auth.inner.accounts).replace_file(&[user("file", "bob", "right")]);
        let bed = Self {
            _folder: folder,
            auth,
        };
        for (tenant, name) in users.iter().filter_map(|it| it.split_once('/')) {
            bed.change(tenant, name, Some(user(tenant, name, "right")));
        }
        bed
    }

    fn of(users: &[&str], queue_max: usize) -> Self {
        Self::new(users, queue_max, Weights::default())
    }

    fn change(&self, tenant: &str, name: &str, user: Option<User>) {
        let tenant = TenantName::new(tenant).unwrap();
        self.auth
            .change_users(vec![(tenant, name.to_owned(), user.map(in_registry))]);
    }

    fn login(&self, name: &str, password: &str) -> Login {
        Login(self.auth.authenticate(request(Some(name), Some(password))))
    }

    /// Wrong passwords. `N` in the name stands for a number.
    fn flood(&self, name: &str, count: usize) -> Vec<Login> {
        let login = |number: usize| self.login(&name.replace('N', &number.to_string()), "wrong");
        (0..count).map(login).collect()
    }

    fn turn(&self) -> bool {
        let turn = self.auth.pool.inner.state().queue.next();
        turn.map(|turn| self.auth.pool.inner.run(turn)).is_some()
    }

    /// Takes a turn as a thread does at this time.
    fn turn_at(&self, now: Instant) {
        let inner = &self.auth.pool.inner;
        let turn = inner.state().queue.next().unwrap();
        inner.answer_late(&turn.due.job.owner, now);
        inner.run(turn);
    }

    /// Takes all turns. For each login, the number of turns until its answer, and the answer.
    fn finish(&self, logins: &mut [Login]) -> Vec<(usize, AuthAnswer)> {
        let mut answers = vec![None; logins.len()];
        for turns in 0.. {
            for (login, answer) in logins.iter_mut().zip(&mut answers) {
                if answer.is_none() {
                    *answer = login.answer().map(|answer| (turns, answer));
                }
            }
            if !self.turn() {
                break;
            }
        }
        assert_eq!(self.auth.waiting(), 0);
        answers.into_iter().map(Option::unwrap).collect()
    }
}

#[test]
fn checks_take_turns_by_weight_and_two_tenants_cannot_fill_the_queue() {
    let weights = Weights::default();
    let heavy = TenantName::new("heavy").unwrap();
    weights.set(TenantNumber(1), &heavy, Weight::new(3).unwrap());
    let users = ["light/bob", "heavy/bob", "late/bob"];
    let bed = Bed::new(&users, 40, weights);
    let mut floods = users.map(|name| bed.flood(name, 40));
    (floods.iter_mut()).for_each(|flood| flood.retain_mut(|login| login.answer().is_none()));
    assert_eq!(floods.each_ref().map(Vec::len), [20, 10, 5]);
    let next = || {
        let turn = bed.auth.pool.inner.state().queue.next()?;
        Some(turn.due.job.owner.tenant?.to_string())
    };
    let order: Vec<_> = std::iter::from_fn(next).take(6).collect();
    assert_eq!(order, ["light", "heavy", "heavy", "heavy", "late", "light"]);
}

#[test]
fn a_retry_does_not_wait_behind_the_abandoned_checks_for_its_name() {
    let bed = Bed::of(&["acme/fleet", "acme/other"], 200);
    drop(bed.flood("acme/fleet", 30));
    let _others = bed.flood("acme/other", 30);
    let mut retry = bed.login("acme/fleet", "right");
    assert!(bed.turn());
    assert!(retry.is_accepted());
}

#[test]
fn a_waiting_check_does_not_keep_its_packet() {
    let bed = Bed::of(&["acme/bob"], 100);
    for name in ["acme/bob", "acme/nobody", "nowhere/nobody"] {
        let packet = Bytes::from(vec![b'x'; 450_000]);
        let mut request = request(Some(name), None);
        request.credentials.password = Some(packet.slice(..8));
        let mut login = Login(bed.auth.authenticate(request));
        assert!(login.answer().is_none() && packet.is_unique(), "{name}");
    }
}

#[test]
fn large_credentials_fill_only_their_share_of_the_bytes() {
    let large = "x".repeat(60_000);
    let requests = [
        request(Some("nobody"), Some(&large)),
        request(Some(&large), Some("x")),
        {
            let mut request = request(Some("nobody"), Some("x"));
            request.client_id = large.clone();
            request
        },
    ];
    for request in requests {
        let bed = Bed::of(&["acme/bob"], 20_000);
        let login = |_| Login(bed.auth.authenticate(request.clone()));
        let mut flood: Vec<_> = (0..500).map(login).collect();
        assert!(bed.auth.waiting() * large.len() <= 20 << 20);
        assert_eq!(flood[499].answer(), BUSY);
        let mut bob = bed.login("acme/bob", "right");
        assert!(bed.turn() && bed.turn() && bob.is_accepted());
    }
}

#[test]
fn a_flood_for_one_name_or_for_unknown_ones_locks_no_other_user_out() {
    for name in ["acme/bob", "acme/nobody", "acme/guessN", "tenantN/bob"] {
        let bed = Bed::of(&["acme/bob", "acme/alice"], 200);
        let _before = bed.flood(name, 300);
        let mut alice = bed.login("acme/alice", "right");
        let _behind = bed.flood(name, 50);
        assert!(bed.turn() && bed.turn() && alice.is_accepted(), "{name}");
        assert!(bed.auth.waiting() <= 101, "{name}");
    }
}

#[test]
fn floods_in_many_tenants_leave_a_place_for_another() {
    let users: Vec<_> = (0..=10).map(|number| format!("t{number}/bob")).collect();
    let bed = Bed::of(&users.iter().map(String::as_str).collect::<Vec<_>>(), 64);
    let flood = |name: &String| bed.flood(name, 64);
    let _floods: Vec<_> = users[..10].iter().map(flood).collect();
    assert_eq!(bed.auth.waiting(), 64);
    let mut login = bed.login("t10/bob", "right");
    assert_eq!(bed.auth.waiting(), 64);
    assert!((0..11).all(|_| bed.turn()) && login.is_accepted());
}

#[test]
fn one_hash_accepts_all_that_wait_with_the_same_password() {
    let bed = Bed::of(&["acme/fleet", "acme/bob"], 1000);
    let passwords = ["right", "wrong"].repeat(50);
    let mut fleet: Vec<_> = (passwords.iter().map(|it| bed.login("acme/fleet", it))).collect();
    let _flood = bed.flood("acme/bob", 100);
    for (password, (turns, answer)) in passwords.iter().zip(bed.finish(&mut fleet)) {
        match *password {
            "right" => assert!(turns == 1 && matches!(answer, Ok(Ok(_)))),
            _ => assert_eq!(answer, REFUSED),
        }
    }
}

#[test]
fn checks_whose_clients_have_gone_cost_no_hash() {
    let bed = Bed::of(&["acme/bob"], 100);
    drop((bed.flood("acme/bob", 10), bed.flood("acme/guessN", 10)));
    assert!(!bed.turn());
    assert_eq!(bed.auth.waiting(), 0);
}

#[test]
fn checks_that_would_miss_their_deadline_are_refused_early_whether_or_not_their_users_exist() {
    let names: Vec<_> = (0..60).map(|number| format!("acme/u{number}")).collect();
    for existing in [1, 60] {
        let users: Vec<_> = names[..existing].iter().map(String::as_str).collect();
        let bed = Bed::of(&users, 1000);
        let mut logins = bed.flood("acme/uN", 60);
        let start = Instant::now();
        let mut busy_after = |turns: std::ops::Range<u32>| {
            turns.for_each(|turn| bed.turn_at(start + Duration::from_secs(3) * turn));
            let answers = logins.iter_mut().map(Login::answer).enumerate();
            let busy = answers.filter(|(_, answer)| *answer == BUSY);
            busy.map(|(index, _)| index).collect::<Vec<_>>()
        };
        assert!(busy_after(0..8).is_empty());
        // At 3 s each, 33 checks end within the deadline.
        assert_eq!(busy_after(8..9), Vec::from_iter(33..60));
        assert_eq!(bed.auth.waiting(), 33 - 9);
    }
}

#[test]
fn devices_that_share_a_user_are_not_refused_while_its_one_hash_is_in_time() {
    let names: Vec<_> = (0..20).map(|number| format!("acme/u{number}")).collect();
    let users: Vec<_> = names.iter().map(String::as_str).collect();
    let bed = Bed::of(&users, 1000);
    let devices = users.iter().cycle().take(200);
    let mut logins: Vec<_> = devices.map(|name| bed.login(name, "right")).collect();
    let start = Instant::now();
    // At 3 s each, 20 hashes end within the deadline, and 200 would not.
    (0..20_u32).for_each(|turn| bed.turn_at(start + Duration::from_secs(3) * turn));
    assert!(logins.iter_mut().all(Login::is_accepted));
}

#[test]
fn a_right_password_gets_in_behind_more_guesses_than_its_deadline_allows() {
    let bed = Bed::of(&["acme/alice"], 1000);
    let _guesses = bed.flood("acme/guessN", 100);
    let start = Instant::now();
    let turn = |number: u32| bed.turn_at(start + Duration::from_secs(3) * number);
    (0..4).for_each(turn);
    let mut alice = bed.login("acme/alice", "right");
    turn(4);
    assert!(alice.is_accepted());
}

#[test]
fn the_hash_for_a_client_that_gives_up_meanwhile_serves_its_next_attempt() {
    let bed = Bed::of(&["acme/bob"], 100);
    let first = bed.login("acme/bob", "right");
    let turn = bed.auth.pool.inner.state().queue.next().unwrap();
    drop(first);
    bed.auth.pool.inner.run(turn);
    assert!(bed.login("acme/bob", "right").is_accepted());
}

#[test]
fn an_unknown_user_costs_as_much_as_most_users_of_its_tenant() {
    let bed = Bed::of(&["acme/alice"], 100);
    let cost = |text: &str| Some(Hash::parse(text).unwrap().cost());
    let decoy = || {
        let decoy = (bed.auth.inner.accounts).decoys_of(&TenantName::new("acme").unwrap());
        decoy.first().map(|hash| hash.cost())
    };
    let quick = user("acme", "any", "right");
    let slow = User {
        password: quick.password.replace("t=1", "t=3"),
        ..quick.clone()
    };
    assert_eq!(decoy(), cost(&quick.password));
    for name in ["bob", "eve", "eve"] {
        bed.change("acme", name, Some(slow.clone()));
    }
    assert_eq!(decoy(), cost(&slow.password));
    for name in ["bob", "eve"] {
        bed.change("acme", name, None);
    }
    assert_eq!(decoy(), cost(&quick.password));
    bed.change("acme", "alice", None);
    assert_eq!(decoy(), None);
    (bed.auth.inner.accounts).replace_file(&[user("other", "bob", "x"), slow.clone()]);
    assert_eq!(decoy(), cost(&slow.password));
}

/// A user with a bcrypt hash that no password matches.
fn with_bcrypt(tenant: &str, name: &str, cost: &str) -> User {
    User {
        password: format!("$2b${cost}${}", ".".repeat(53)),
        ..user(tenant, name, "right")
    }
}

#[test]
fn all_refusals_of_a_tenant_with_mixed_hashes_compute_the_same_costs() {
    let bed = Bed::of(&["acme/own"], 100);
    bed.change("acme", "bcrypt", Some(with_bcrypt("acme", "bcrypt", "04")));
    for name in ["sha-1", "sha-2"] {
        let mut imported = user("acme", name, "right");
        imported.password = SHA256_OF_S3CRET.to_owned();
        bed.change("acme", name, Some(imported));
    }
    let costs = ["own", "bcrypt", "sha-1", "unknown"].map(|name| {
        let _login = bed.login(&format!("acme/{name}"), "wrong");
        let turn = bed.auth.pool.inner.state().queue.next().unwrap();
        let mut costs: Vec<_> = turn.due.job.costs().collect();
        costs.sort();
        costs
    });
    assert_eq!(costs[0].len(), 3);
    assert!(costs.iter().all(|it| *it == costs[0]), "{costs:?}");
}

#[test]
fn a_tenant_with_costly_hashes_gets_fewer_turns() {
    let bed = Bed::of(&["quick/alice"], 1000);
    bed.change("costly", "bob", Some(with_bcrypt("costly", "bob", "12")));
    let _logins = [bed.flood("quick/N", 100), bed.flood("costly/N", 100)];
    let mut state = bed.auth.pool.inner.state();
    let turns = std::iter::from_fn(|| state.queue.next()?.due.job.owner.tenant).take(100);
    // One hash of this cost takes as long as nine of the broker's own.
    let costly = turns.filter(|it| it.as_str() == "costly").count();
    assert!((9..=11).contains(&costly), "{costly}");
}

#[test]
fn correct_logins_are_not_charged_for_decoys() {
    let names = ["mixed/a", "mixed/b", "mixed/c"];
    let bed = Bed::of(&[&names[..], &["other/alice"]].concat(), 1000);
    bed.change("mixed", "bob", Some(with_bcrypt("mixed", "bob", "12")));
    let _others = bed.flood("other/N", 30);
    let mut logins = names.map(|name| bed.login(name, "right"));
    for _ in 0..2 * names.len() {
        bed.turn();
    }
    assert!(logins.iter_mut().all(Login::is_accepted));
}

#[test]
fn refusals_compute_the_same_costs_for_users_with_no_one_or_two_passwords() {
    let (bed, until) = (Bed::of(&["acme/one"], 100), u64::MAX - 1);
    let (acme, quick) = (TenantName::new("acme").unwrap(), quick_hash("right"));
    let secret = GeneratedSecret::new().unwrap().hash;
    for (name, hash, old) in [
        ("two", &quick, Some(quick_hash("old"))),
        ("secret", &secret, None),
        ("moved", &secret, Some(SHA256_OF_S3CRET.to_owned())),
    ] {
        let mut stored = in_registry(user("acme", name, ""));
        stored.user.password.clone_from(hash);
        stored.old_password = old.map(|hash| (hash, until));
        (bed.auth).change_users(vec![(acme.clone(), name.to_owned(), Some(stored))]);
    }
    let assert_hashes = |count: usize| {
        let costs = ["unknown", "one", "two", "secret", "moved"].map(|name| {
            let _login = bed.login(&format!("acme/{name}"), "wrong");
            let turn = bed.auth.pool.inner.state().queue.next().unwrap();
            let mut costs: Vec<_> = turn.due.job.costs().collect();
            costs.sort();
            costs
        });
        assert_eq!(costs[0].len(), count);
        assert!(costs.iter().all(|it| *it == costs[0]), "{costs:?}");
    };
    assert_hashes(4);
    bed.auth.inner.accounts.end_old_passwords(until);
    assert_hashes(2);
}

#[test]
fn a_password_that_is_changed_during_its_check_does_not_survive_the_first_review() {
    let bed = Bed::of(&["acme/bob"], 100);
    let (version, mut login) = (bed.auth.version(), bed.login("acme/bob", "right"));
    bed.change("acme", "bob", Some(user("acme", "bob", "new")));
    assert!(bed.turn());
    let granted = login.answer().unwrap().unwrap().unwrap();
    let client = Arc::new(ClientInfo::new(
        granted.tenant,
        granted.user,
        ClientId::new("c").unwrap(),
        None,
        Protocol::V5,
    ));
    assert_eq!(bed.auth.review(&client, version), Review::Revoked);
    // The check has left no proof for the new hash.
    let answers = bed.finish(&mut [bed.login("acme/bob", "right")]);
    assert_eq!(answers, [(1, REFUSED)]);
}

#[test]
fn the_thread_of_normal_priority_works_only_while_passwords_are_right() {
    let bed = Bed::of(&["acme/alice", "acme/bob"], 1000);
    let has_priority = || {
        let state = bed.auth.pool.inner.state();
        let has_credit = state.is_on_duty(Duty::WithCredit);
        assert_ne!(state.is_on_duty(Duty::WithoutCredit), has_credit);
        assert!(state.is_on_duty(Duty::Always));
        has_credit
    };
    let refuse = |count: usize| bed.finish(&mut bed.flood("acme/guessN", count));
    let accept = |name: &str| bed.finish(&mut [bed.login(name, "right")]);
    // Right passwords save up no credit beyond the maximum.
    accept("acme/alice");
    refuse(CREDIT_MAX - 1);
    assert!(has_priority());
    refuse(1);
    assert!(!has_priority());
    // A password with a proof is not hashed, so its owner cannot buy credit for a flood.
    accept("acme/alice");
    assert!(!has_priority());
    accept("acme/bob");
    refuse(CREDIT_PER_LOGIN - 1);
    assert!(has_priority());
    refuse(1);
    assert!(!has_priority());
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]

    #[test]
    fn refusals_come_at_the_same_turns_whichever_users_exist(
        steps in proptest::collection::vec(("[ab]/[p-u]", 0..4), 1..80),
        users in proptest::collection::vec("[ab]/[p-u]", 1..8),
    ) {
        let observe = |users: &[String]| {
            let users: Vec<_> = users.iter().map(String::as_str).chain(["a/z", "b/z"]).collect();
            let bed = Bed::of(&users, 30);
            let (mut logins, mut seen) = (Vec::new(), Vec::new());
            for (name, pause) in &steps {
                logins.push(bed.login(name, "wrong"));
                if *pause == 0 {
                    bed.turn();
                }
                seen.push(logins.iter_mut().map(Login::answer).collect::<Vec<_>>());
            }
            (seen, bed.finish(&mut logins))
        };
        proptest::prop_assert!(observe(&users) == observe(&[]));
    }

    #[test]
    fn only_right_passwords_are_accepted_in_any_order(
        steps in proptest::collection::vec(("[abc]/[p-s]", "right|wrong", 0..4), 1..60),
    ) {
        let users = ["a/p", "a/q", "a/r", "b/p"];
        let bed = Bed::of(&users, 1000);
        let mut logins = Vec::new();
        for (name, password, pause) in &steps {
            logins.push(bed.login(name, password));
            if *pause == 0 {
                bed.turn();
            }
        }
        for ((name, password, _), (_, answer)) in steps.iter().zip(bed.finish(&mut logins)) {
            let granted = answer.unwrap().ok().map(|it| format!("{}/{}", it.tenant, it.user.unwrap()));
            let is_right = users.contains(&name.as_str()) && password == "right";
            proptest::prop_assert_eq!(granted.as_ref(), is_right.then_some(name));
        }
    }
}
