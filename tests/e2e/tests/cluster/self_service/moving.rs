//! A tenant moves to another cluster.

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::rules::{open_user, with_all_topics};
use bifrust_e2e::{Connect, Publish, Version, nodes};
use serde_json::json;

use super::{Admin, KEY, LOOPBACK, NO_HOST, SECRET, Service, issue, token};
use crate::registry::{BANNED, fails, login, run, until};

/// In all names and messages of the other tenants.
const FOREIGN: &str = "foreign";

/// Runs `work` for each number below `count`, in several threads.
fn for_each(count: usize, work: impl Fn(usize) + Sync) {
    std::thread::scope(|scope| {
        for first in 0..8 {
            let work = &work;
            scope.spawn(move || (first..count).step_by(8).for_each(work));
        }
    });
}

/// A tenant with an item of most kinds. Each has the tenant's name in it.
fn furnish(service: &Service, name: &str, authority: &Authority) -> Admin {
    let (admin, api) = (service.tenant(name), &service.operator);
    run(
        api,
        &format!("plan set {name}-plan --quota TotalConnections=5000"),
        "",
    );
    run(
        api,
        &format!("tenant set {name} --plan {name}-plan --quota TotalUsers=7 --label of={name}"),
        "",
    );
    run(
        api,
        &format!("host set {name}.own.test --tenant {name}"),
        "",
    );
    admin.put(&format!("users/{name}"), open_user("secret"));
    admin.put(
        "methods/tokens",
        with_all_topics(json!({"kind": "jwt", "secret": SECRET})),
    );
    admin.put("bans/one", json!({"client_id": name}));
    admin.register(authority);
    admin
}

#[test]
fn devices_find_their_queues_in_another_cluster_and_the_file_has_no_other_tenant() {
    move_tenant(150);
}

mod full {
    #[test]
    fn a_thousand_devices_find_their_queues_in_another_cluster() {
        super::move_tenant(1000);
    }
}

fn move_tenant(sessions: usize) {
    let session = |name: &str, number| Connect::persistent(Version::V5, format!("{name}-{number}"));
    let old = Service::start(3);
    nodes::wait_for_voters(&old.broker);
    let [_, (acme, devices), _] =
        [("foreign1", 100), ("acme", sessions), ("foreign2", 100)].map(|(name, count)| {
            let authority = Authority::new(name);
            let admin = furnish(&old, name, &authority);
            let devices = Vec::from_iter(
                (0..count).map(|number| issue(&authority, &format!("{name}-{number}"), 0)),
            );
            for_each(count, |number| {
                let mut client = old
                    .connect(0, NO_HOST, Some(&devices[number]), &session(name, number))
                    .expect("the device connects");
                client.subscribe(&format!("{name}/{number}"), 1);
                client.disconnect();
            });
            let mut publisher = old
                .device(NO_HOST, &devices[0])
                .expect("the device connects");
            for number in 0..count {
                assert_eq!(
                    publisher.publish(
                        &Publish::new(format!("{name}/{number}"), number.to_string()).qos(1)
                    ),
                    0
                );
            }
            publisher.publish(&Publish::new(name, name).qos(1).retain());
            (admin, devices)
        });
    run(&old.operator, "tenant suspend acme", "");
    let (folder, state) = (
        tempfile::TempDir::new().expect("a temporary folder"),
        old.operator.get("/v1/state").ok(),
    );
    let file = folder.path().join("acme").display().to_string();
    for (flag, has_others) in [("", true), (" --tenant acme", false)] {
        run(&old.operator, &format!("backup --to {file}{flag}"), "");
        let text = String::from_utf8_lossy(&std::fs::read(&file).expect("the backup was written"))
            .into_owned();
        assert_eq!(
            [FOREIGN, SECRET, KEY].map(|it| text.contains(it)),
            [has_others, false, false]
        );
    }
    drop(old);

    let new = Service::start(3);
    nodes::wait_for_voters(&new.broker);
    run(
        &new.operator,
        &format!("restore --from {file} --tenant acme --all"),
        "",
    );
    let moved = new.operator.get("/v1/state").ok();
    assert_eq!(moved["tenants"]["acme"], state["tenants"]["acme"]);
    assert_eq!(
        moved["plans"],
        json!({"acme-plan": state["plans"]["acme-plan"]})
    );
    assert_eq!(new.device(NO_HOST, &devices[0]).err(), Some(BANNED));
    run(&new.operator, "tenant resume acme", "");
    let by_token = login("", "any", &token(SECRET, json!({})));
    until("all nodes accept the tenant", || {
        (0..3).all(|node| new.connect(node, "acme.own.test", None, &by_token).is_ok())
    });
    for_each(sessions, |number| {
        let mut client = new
            .connect(
                number % 3,
                "acme.own.test",
                Some(&devices[number]),
                &session("acme", number),
            )
            .expect("the device connects to the new cluster");
        assert!(client.is_present);
        assert_eq!(client.receive().text(), number.to_string());
    });
    let mut user = new.broker.connect(&login("", "acme/acme", "secret"));
    user.subscribe("#", 1);
    assert_eq!(user.receive().text(), "acme");
    new.operator
        .with_key(&acme.key)
        .get("/v1/tenants/acme")
        .ok();
}

#[test]
fn a_restore_says_what_it_leaves_out_and_what_has_to_be_entered_again() {
    const AGAIN: &str = "method acme/tokens: its secret has to be entered again";
    let (old, new) = (
        Service::start(1),
        Service::with(1, &KEY.to_uppercase(), LOOPBACK),
    );
    furnish(&old, "acme", &Authority::new("devices"));
    run(&old.operator, "tenant suspend acme", "");
    let [whole, part] = ["whole", "part"].map(|name| old.file(name, ""));
    run(&old.operator, &format!("backup --to {whole}"), "");
    run(
        &old.operator,
        &format!("backup --to {part} --tenant acme"),
        "",
    );
    fails(
        &old.operator,
        &format!("backup --to {part} --tenant none"),
        "",
        "no such tenant",
    );
    for (file, code, words) in [(&whole, 0, AGAIN), (&part, 1, "has only one tenant")] {
        let output = run_cli(
            &["restore", "--from", file, "--data", &format!("{file}-data")],
            "",
        );
        assert!(
            output.code == code && output.stderr.contains(words),
            "{output:?}"
        );
    }

    run(
        &new.operator,
        &format!("restore --from {whole} --tenant acme"),
        "",
    );
    assert_eq!(
        new.operator.get("/v1/state").ok()["tenants"]["acme"],
        json!({})
    );
    let [acme, _] = ["acme", "other"].map(|it| new.tenant(it));
    acme.put("bans/one", json!({"user": "newer"}));
    run(&new.operator, "host set acme.own.test --tenant other", "");
    let output = new.operator.cli(
        &["restore", "--from", &whole, "--tenant", "acme", "--all"],
        "",
    );
    for words in [
        AGAIN,
        "ban acme/one: left out",
        "another tenant has this name",
        "4 of 6 users",
        "suspended in the backup",
    ] {
        assert!(output.stderr.contains(words), "{words}: {output:?}");
    }
    assert_eq!(
        new.operator.get("/v1/tenants/acme").ok()["suspended"],
        false,
        "it was in use"
    );
    acme.put("methods/tokens", json!({"secret": SECRET}));
    new.broker
        .connect(&login("", "acme/any", &token(SECRET, json!({}))));
}
