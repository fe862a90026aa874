//! The resulting rights of users, and what commands show and ask before they change them.

use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{START_WITHIN, bifrust};
use bifrust_e2e::{Api, Broker, Connect, Publish, Version};
use serde_json::{Value, json};

const TENANT: &str = "/v1/tenants/default";

/// The arguments of a command, in which `~` stands for a space.
fn words(command: &str) -> Vec<String> {
    command.split(' ').map(|it| it.replace('~', " ")).collect()
}

/// Runs a command as a script does. Returns all that it prints, with single spaces.
#[track_caller]
fn run(api: &Api, command: &str, input: &str) -> String {
    let words = words(command);
    let output = api.cli(&Vec::from_iter(words.iter().map(String::as_str)), input);
    assert_eq!(output.code, 0, "{command}: {output:?}");
    Vec::from_iter((output.stdout + &output.stderr).split_whitespace()).join(" ")
}

/// Runs a command at a terminal. Returns whether it has succeeded, and its stderr.
fn answer(broker: &Broker, command: &str, typed: &str) -> (bool, String) {
    // The master side of a pseudo-terminal is a terminal too, and reads the echo of what is written to it.
    let mut options = std::fs::File::options();
    let mut terminal = options
        .read(true)
        .write(true)
        .open("/dev/ptmx")
        .expect("a terminal");
    writeln!(terminal, "{typed}").expect("the terminal takes a line");
    let mut program = Command::new(bifrust());
    program.args(words(&format!("{command} --api {}", broker.api())));
    let output = program.stdin(terminal).output().expect("the program runs");
    (
        output.status.success(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    )
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

#[track_caller]
fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_done() {
        assert!(begun.elapsed() < START_WITHIN, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The user `backend` has all topics, and an offline session with two subscriptions and three messages.
fn start_with_consumer() -> (Broker, Api) {
    let broker = Broker::builder().strict().start();
    let api = Api::of(&broker);
    run(&api, "user add --user backend --all-topics", "pw");
    run(
        &api,
        "user add --user pump --publish up/%u --subscribe down/%u",
        "pw",
    );
    let login = |user| Connect::v5(user).user(user).password("pw");
    let mut consumer = broker.connect(&login("backend").expiry(600));
    consumer.subscribe("up/#", 1);
    consumer.subscribe("news", 1);
    consumer.disconnect();
    let mut pump = broker.connect(&login("pump"));
    for _ in 0..3 {
        assert_eq!(pump.publish(&Publish::new("up/pump", "1").qos(1)), 0);
    }
    (broker, api)
}

#[test]
fn a_default_role_that_only_denies_takes_only_the_topics_that_it_names() {
    let (_broker, api) = start_with_consumer();
    let set = |filter: &str| format!("role set base --default true --rule deny~all~{filter}");
    assert_has(
        &run(&api, &format!("{} --dry-run", set("up/#")), ""),
        &[
            "1 user of default would lose the right to subscribe to up/#",
            "1 subscription would stop",
            "have 3 queued messages",
        ],
    );
    api.get(&format!("{TENANT}/roles/base")).problem(404);

    let role = json!({"default": true, "rules": ["deny all firmware/#"]});
    let effect = api
        .post(&format!("{TENANT}/roles/base/preview"), &role)
        .ok();
    let numbers =
        ["losing_users", "gaining_users", "subscriptions", "warnings"].map(|it| &effect[it]);
    assert_eq!(json!(numbers), json!([1, 0, 0, []]));
    assert_has(
        &effect["summary"].to_string(),
        &["publish to firmware/#", "subscribe to a part of #"],
    );

    run(&api, &set("firmware/#"), "");
    assert_has(
        &run(&api, "user rights --user backend", ""),
        &[
            "publish firmware/# denied default role base",
            "publish # allowed the user's own list",
        ],
    );
}

#[test]
fn subscriptions_of_an_offline_client_are_shown_with_its_present_rights() {
    let (broker, api) = start_with_consumer();
    let set = |filter: &str| {
        let command = format!("user add --user backend --keep-password --subscribe {filter}");
        run(&api, &command, "");
    };
    let expect = |is_dormant: bool| {
        for path in ["subscriptions", "clients/backend/subscriptions"] {
            wait_until("the list follows the rules", || {
                let all = api.list(&format!("{TENANT}/{path}"));
                all[0]["dormant"] == is_dormant && all[1]["dormant"] == false
            });
        }
    };
    set("up/#");
    expect(true);
    // The connection stores the mark.
    let login = Connect::persistent(Version::V5, "backend");
    let consumer = broker.connect(&login.user("backend").password("pw"));
    wait_until("the mark is stored", || {
        api.list(&format!("{TENANT}/subscriptions"))[0]["dormant"] == true
    });
    drop(consumer);
    set("#");
    expect(false);

    run(
        &api,
        "tenant set default --setting DormantSubscriptionSeconds=0",
        "",
    );
    assert_has(
        &run(
            &api,
            "user add --user backend --subscribe news --dry-run",
            "",
        ),
        &["1 subscription would end for good"],
    );
}

#[test]
fn the_dormant_backlog_of_a_connected_client_counts_as_queued() {
    let (broker, api) = start_with_consumer();
    run(
        &api,
        "user add --user backend --keep-password --subscribe news",
        "",
    );
    let login = Connect::persistent(Version::V5, "backend");
    let mut consumer = broker.connect(&login.user("backend").password("pw"));
    // The connection has passed the backlog once a later message arrives.
    let mut editor = broker.connect(&Connect::v5("editor").user("backend").password("pw"));
    assert_eq!(editor.publish(&Publish::new("news", "later").qos(1)), 0);
    assert_eq!(consumer.receive_texts(1), ["later"]);
    assert_has(
        &run(&api, "client show backend", ""),
        &["queued messages: 3"],
    );
}

#[test]
fn limits_that_would_cost_messages_get_a_warning() {
    let (_broker, api) = start_with_consumer();
    let limit = |flags: &str| run(&api, &format!("client limit backend {flags}"), "");
    assert!(!limit("--max-messages 70000").contains("warning"));
    assert_has(
        &limit("--refuse-publishers"),
        &["with --max-messages 70000"],
    );
    assert_has(&limit("--max-messages 2"), &["already has 3 messages"]);
    assert_has(
        &run(&api, "client limit backend", ""),
        &["with --refuse-publishers"],
    );
}

#[test]
fn dry_runs_count_what_a_change_of_users_would_hit() {
    let (_broker, api) = start_with_consumer();
    let before = api.get("/v1/state").ok();
    for (command, input) in [
        ("user add --user backend --subscribe news --dry-run", ""),
        (
            "diff -f -",
            "[tenants.default.users.backend]\nsubscribe = ['news']",
        ),
        (
            "user import - --replace --dry-run",
            "user_id,subscribe\nbackend,news",
        ),
    ] {
        assert_has(
            &run(&api, command, input),
            &[
                "1 user of default would lose",
                "1 subscription would",
                "3 queued",
            ],
        );
    }
    let removal = "user remove --user backend";
    assert_has(
        &run(&api, &format!("{removal} --dry-run"), ""),
        &["1 persistent session with 3 queued messages would be deleted"],
    );
    assert_eq!(api.get("/v1/state").ok(), before);
    assert_has(&run(&api, removal, ""), &["their queued messages: 3"]);
}

#[test]
fn a_terminal_is_asked_before_users_lose_topics_or_gain_all() {
    let (broker, api) = start_with_consumer();
    let folder = tempfile::TempDir::new().expect("a folder");
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("the file is written");
        path.display().to_string()
    };
    let import = format!(
        "user import --replace {}",
        file("u.csv", "user_id,publish,subscribe\npump,,")
    );
    let apply = format!(
        "apply -f {}",
        file("s.toml", "[tenants.default.users.pump]\npublish = []")
    );
    let before = api.get("/v1/state").ok();
    for (command, effect) in [
        (
            "user add --user pmup --no-password --publish #",
            "gain the right to publish to all topics",
        ),
        (import.as_str(), "lose the right to publish to up/%u"),
        (apply.as_str(), "lose the right to publish to up/%u"),
        (
            "role set base --default true --rule deny~all~#",
            "2 subscriptions",
        ),
        ("user remove --user backend", "3 queued messages"),
    ] {
        let (has_succeeded, text) = answer(&broker, command, "n");
        assert!(!has_succeeded, "{command}");
        assert_has(&text, &[effect, "[y/N]"]);
    }
    assert_eq!(api.get("/v1/state").ok(), before);
    assert!(
        answer(
            &broker,
            "user add --user pump --keep-password --append --publish alarm",
            "n"
        )
        .0
    );
    assert_eq!(
        api.get(&format!("{TENANT}/users/pump")).ok()["publish"],
        json!(["up/%u", "alarm"])
    );
    assert!(answer(&broker, "user remove --user pump --yes", "n").0);
    assert!(answer(&broker, "user remove --user backend", "y").0);
    assert_eq!(api.list(&format!("{TENANT}/users")), Vec::<Value>::new());
}

#[test]
fn rights_have_their_sources_and_doubtful_rules_get_warnings() {
    let (broker, api) = start_with_consumer();
    let set = |flags: &str| run(&api, &format!("role set staff {flags}"), "");
    assert!(!set("--rule allow~publish~plant/#").contains("warning"));
    assert_has(
        &set("--append --rule deny~publish~plant/safety"),
        &["put the denial first"],
    );
    assert_has(
        &set("--dry-run --rule deny~all~a~user=default/pump"),
        &["do not include their tenant"],
    );
    assert_has(
        &run(
            &api,
            "user import - --dry-run",
            "user_id,password,publish\nx,pw,\"a/b,c/d\"",
        ),
        &["has a comma"],
    );
    let wide = run(&api, "user add --user wide --all-topics --role staff", "pw");
    assert_has(&wide, &["still allow all topics"]);
    let add = "user add --user pump --keep-password --role staff --publish-nothing";
    assert_has(&run(&api, add, ""), &["does not limit the roles"]);
    assert_has(
        &run(&api, "user rights --user pump", ""),
        &[
            "publish plant/# allowed role staff: allow publish plant/#",
            "publish plant/safety allowed despite role staff: deny",
            "subscribe down/%u allowed the user's own list",
            "subscribe # denied no rule allows",
        ],
    );

    assert!(!set("--prepend --rule deny~publish~plant/safety").contains("warning"));
    assert_has(
        &run(&api, "user rights --user pump", ""),
        &["publish plant/safety denied role staff"],
    );
    let mut pump = broker.connect(&Connect::v5("p").user("pump").password("pw"));
    assert!(pump.publish(&Publish::new("plant/1", "").qos(1)) < 0x80);
    assert_eq!(pump.publish(&Publish::new("plant/safety", "").qos(1)), 0x87);
}
