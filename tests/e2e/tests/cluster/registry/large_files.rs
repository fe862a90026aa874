//! Large files for `diff`, `apply` and imports: the memory that they take, their limits, and what refusals repeat of them.

use std::fs;
use std::time::Duration;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Api, Broker};
use serde_json::json;

use crate::registry::{fails, run, start};

const HASH: &str = "$secret$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// A node with a memory ceiling.
struct Node {
    broker: Broker,
    api: Api,
    ceiling_mib: usize,
    /// The pages of the program at the start. They count towards no ceiling, and the kernel may drop some later.
    program_mib: usize,
}

fn status_mib(broker: &Broker, name: &str) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("it runs");
    let line = status.lines().find_map(|it| it.strip_prefix(name));
    let kib = line.and_then(|it| it.trim_end_matches("kB").trim().parse::<usize>().ok());
    kib.expect("a number") >> 10
}

impl Node {
    fn start(ceiling_mib: usize) -> Self {
        let config = format!("[limits]\nmemory_ceiling = \"{ceiling_mib}MiB\"\n");
        let broker = Broker::builder().nodes(1).config(config).start();
        broker.wait_metric("bifrust_memory_ceiling_bytes", (ceiling_mib << 20) as f64);
        Self {
            api: Api::of(&broker),
            ceiling_mib,
            program_mib: status_mib(&broker, "RssFile:"),
            broker,
        }
    }

    /// Checks the most memory that the node has had, and all its processor time.
    #[track_caller]
    fn assert_within(&self, seconds: u64, what: &str) {
        let program = status_mib(&self.broker, "RssFile:").max(self.program_mib);
        let peak = status_mib(&self.broker, "VmHWM:").saturating_sub(program);
        let time = self.broker.processor_time();
        println!("{what}: {peak} of {} MiB, {time:?}", self.ceiling_mib);
        assert!(peak < self.ceiling_mib, "{what}: {peak} MiB");
        assert!(time < Duration::from_secs(seconds), "{what}: {time:?}");
    }
}

/// What `bifrust get` prints for a tenant with these users.
fn export(users: std::ops::Range<usize>, quota: usize) -> String {
    let user = |number: usize| {
        format!(
            "\n[tenants.acme.users.device-{number:07}]\npassword_hash = \"{HASH}\"\npublish = [\"devices/%u/up\"]\n\
             subscribe = [\"devices/%u/down\"]\n"
        )
    };
    format!("[tenants.acme.quotas]\nTotalUsers = {quota}\n") + &String::from_iter(users.map(user))
}

#[test]
fn an_export_is_compared_below_the_memory_ceiling() {
    let node = Node::start(80);
    let shown = run(&node.api, "diff -f -", &export(0..20_000, 20_000));
    assert_eq!(shown.matches("+ user ").count(), 20_000);
    node.assert_within(60, "diff");
}

#[test]
fn changes_in_many_parts_are_made_and_exported() {
    let (_broker, api) = start();
    let (first, second) = (export(0..2_100, 2_100), export(1_050..3_150, 2_100));
    run(&api, "apply -f -", &first);
    let shown = run(&api, "apply -f - --prune", &second);
    let counts = ["- user ", "+ user "].map(|it| shown.matches(it).count());
    assert_eq!(counts, [1_050, 1_050]);
    assert!(run(&api, "get", "") == second, "the export differs");
}

#[test]
fn no_shape_of_a_file_takes_the_node_above_its_ceiling() {
    let node = Node::start(96);
    let many = |text: &str| text.repeat((2 << 20) / text.len());
    let numbered = |text: &str| {
        let numbers = (0..(2 << 20) / text.len()).map(|it| it.to_string());
        String::from_iter(numbers.map(|it| text.replace('N', &it)))
    };
    let (diff, import) = ("/v1/state/diff", "/v1/tenants/a/user-import?dry_run=true");
    for (path, body) in [
        (diff, format!("[bans.a]\nb = [{}]", many("{a=0},"))),
        (
            diff,
            format!("[tenants.a.users.u]\nroles = [{}]", many("0,")),
        ),
        (diff, numbered("[bans.N.a.b.c.d]\n")),
        (diff, numbered("bans.N.a.b.c.d = 0\n")),
        (diff, numbered("[tenants.N]\n")),
        (diff, many("\n") + &many("#\n") + "x"),
        (
            diff,
            format!(r#"{{"bans": {{"a": {{"b": [{}0]}}}}}}"#, many(r#"{"":0},"#)),
        ),
        (
            diff,
            format!(r#"{{"tenants": {{{}"a": {{}}}}}}"#, numbered(r#""N":{},"#)),
        ),
        (import, format!("user_id,publish\n{}", numbered("N,a\n"))),
    ] {
        let (status, what) = (
            node.api.send("POST", path, body.as_bytes()).status,
            &body[..30],
        );
        node.assert_within(60, what);
        assert!(matches!(status, 400 | 409 | 503), "{what}: {status}");
    }
    let refused = node.api.send("POST", diff, &vec![b' '; 120 << 20]);
    assert!(refused.problem(503).contains("give the node more memory"));
    node.assert_within(60, "a body that is larger than the free memory");
    run(&node.api, "apply -f -", &export(0..100, 100));
}

#[test]
fn a_file_beyond_a_limit_or_a_quota_changes_nothing() {
    let config = "[limits]\nmax_tenants = 300\nregistry_bytes = \"4MiB\"\n";
    let broker = Broker::builder().nodes(1).config(config).start();
    let (api, before) = (Api::of(&broker), Api::of(&broker).get("/v1/state").ok());
    let numbered = |count: usize, text: &str| {
        String::from_iter((0..count).map(|it| text.replace('N', &it.to_string())))
    };
    let plan = "[plans.default.quotas]\nTotalUsers = 300\n";
    let users = export(0..301, 0).replace("TotalUsers = 0", "");
    for (file, words) in [
        (numbered(301, "[tenants.tN]\n"), "raise limits.max_tenants"),
        (export(0..301, 300), "quota TotalUsers"),
        (plan.to_owned() + &users, "quota TotalUsers"),
        (
            export(0..300, 300).replace("%u/up", &"x".repeat(15_000)),
            "raise limits.registry_bytes",
        ),
        (
            numbered(250, "[tenants.aN]\n")
                + &numbered(101, "[tenants.z.roles.rN]\npublish = []\n"),
            "quota TotalRoles",
        ),
    ] {
        fails(&api, "apply -f -", &file, words);
        assert!(
            api.get("/v1/state").ok() == before,
            "{words}: changes were made"
        );
        fails(&api, "diff -f -", &file, words);
    }
    run(&api, "apply -f -", &export(0..300, 300));
    let lowered = api.cli(&["diff", "-f", "-"], &export(0..0, 1)).stderr;
    assert!(
        lowered.contains("TotalUsers is below its present 300"),
        "{lowered}"
    );
}

#[test]
fn a_refusal_repeats_little_of_a_long_input() {
    let (broker, api) = start();
    let long = "x".repeat(900 << 10);
    let document = |text: String| api.send("POST", "/v1/state/apply", text.as_bytes());
    for answer in [
        document(format!("[tenants.a]\n{long} = 1")),
        document(format!("[tenants.a.groups.{long}]")),
        document(format!("[tenants.a]\n{} = 1", long.repeat(4))),
        document(json!({"tenants": {"a": {"suspended": long}}}).to_string()),
        api.post("/v1/tenants", &json!({"name": "a", &long: 1})),
        api.put("/v1/tenants/a/users/u", &json!({"publish": long})),
    ] {
        let detail = answer.problem(400);
        assert!(detail.len() < 2_000, "{} bytes: {detail:.99}", detail.len());
    }
    let file = broker.home().join("long.toml").display().to_string();
    fs::write(&file, format!("[limits]\n{long} = 1\n")).expect("written");
    let told = run_cli(&["config", "check", &file], "").stderr;
    let is_brief = told.len() < 4_000 && told.contains("long.toml:2: ");
    assert!(is_brief, "{} bytes: {told:.99}", told.len());
    let audit = api.get("/v1/audit").body;
    assert!(broker.log().len() + audit.len() < 100 << 10);
}

mod full {
    use super::*;

    #[test]
    fn an_export_of_a_million_users_is_checked_whole_and_applied_below_the_ceiling() {
        const USERS: usize = 1_000_000;
        let node = Node::start(2048);
        let words = "device-0999999: the tenant has reached its quota TotalUsers";
        fails(&node.api, "apply -f -", &export(0..USERS, USERS - 1), words);
        node.api.get("/v1/tenants/acme").problem(404);
        node.assert_within(600, "one user too many");

        let file = export(0..USERS, USERS);
        let shown = run(&node.api, "apply -f -", &file);
        assert_eq!(shown.matches("+ user ").count(), USERS);
        node.assert_within(1800, "apply");
        assert!(run(&node.api, "get", "") == file, "the export differs");
        node.assert_within(2400, "get");
    }
}
