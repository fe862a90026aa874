//! A declared group keeps its jobs, whatever its members and other readers do.

use bifrust_e2e::api::encoded;
use bifrust_e2e::broker::run_command;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Publish, Version, tools, wire};
use serde_json::{Value, json};

use super::start;
use crate::registry::{fails, login, run, until};

const JOBS: &str = "$share/workers/jobs/#";

on_one_node_and_three!(
    the_groups_of_a_reader_do_not_push_out_a_declared_one,
    the_members_of_groups_beyond_the_fanout_are_told,
    a_crash_hides_no_loss_of_a_group_beyond_the_fanout,
    refused_jobs_can_be_requeued,
    a_job_with_qos_2_outlasts_the_session_of_its_member,
    mosquitto_sub_takes_no_job,
    a_hung_worker_has_a_time_limit,
    a_paused_group_delivers_no_message_of_qos_0,
    a_new_group_says_who_may_join,
    an_absent_member_that_a_rule_excludes_takes_no_message,
);

/// Starts the nodes, and declares the group with all defaults.
fn declared(nodes: usize) -> (Broker, Api) {
    let (broker, api) = start(Broker::builder(), nodes);
    run(&api, "tenant create acme", "");
    run(&api, &format!("group declare {JOBS} --tenant acme"), "");
    (broker, api)
}

fn client(broker: &Broker, node: usize, connect: Connect) -> Client {
    Client::connect(broker.tcp_of(node), &connect.user("acme/app"))
}

fn worker(broker: &Broker, node: usize, qos: u8) -> Client {
    let mut worker = client(broker, node, Connect::v5("worker"));
    worker.subscribe(JOBS, qos);
    worker
}

fn publish_jobs(broker: &Broker, count: u64) {
    let mut publisher = client(broker, 0, Connect::v5("publisher"));
    for some in Vec::from_iter(0..count).chunks(50) {
        for number in some {
            publisher.send_publish(&Publish::new("jobs/print", number.to_string()).qos(1));
        }
        some.iter()
            .for_each(|_| assert_eq!(publisher.next_ack().code, 0));
    }
}

fn shown(api: &Api) -> Value {
    api.get(&format!("/v1/tenants/acme/groups/{}", encoded(JOBS)))
        .ok()
}

/// The numbers of waiting and of set-aside messages, once no member has any.
fn settled(api: &Api) -> [Value; 2] {
    until("no message is lent", || shown(api)["lent"] == 0);
    let group = shown(api);
    ["waiting", "set_aside"].map(|field| group[field].clone())
}

fn the_groups_of_a_reader_do_not_push_out_a_declared_one(nodes: usize) {
    let (broker, api) = declared(nodes);
    let mut reader = client(&broker, 0, Connect::v5("reader"));
    // These names come before that of the declared group.
    let filters =
        Vec::from_iter((0..1_250).map(|it| Filter::new(format!("$share/v{it}/jobs/#"), 0)));
    for some in filters.chunks(250) {
        assert_eq!(reader.subscribe_all(some), [0; 250]);
    }
    publish_jobs(&broker, 100);
    assert_eq!(shown(&api)["waiting"], 100, "the stored jobs");
}

fn the_members_of_groups_beyond_the_fanout_are_told(nodes: usize) {
    let (broker, _) = start(Broker::builder().setting("MaxGroupFanout", 1), nodes);
    let persistent = |id| Connect::persistent(Version::V5, id);
    let connects = [persistent("a"), persistent("b"), Connect::v5("c")];
    let [mut served, with_queue, without_queue] = connects.map(|connect| {
        let filter = format!("$share/{}/jobs/#", connect.client_id);
        let mut member = client(&broker, nodes - 1, connect);
        member.subscribe(&filter, 1);
        member
    });
    publish_jobs(&broker, 1);
    assert_eq!(served.receive().text(), "0");
    for mut left_out in [with_queue, without_queue] {
        left_out.expect_disconnect(0x97);
    }
    assert!(!client(&broker, 0, persistent("b")).is_present);
}

fn a_crash_hides_no_loss_of_a_group_beyond_the_fanout(nodes: usize) {
    let (mut broker, _) = start(Broker::builder().setting("MaxGroupFanout", 1), nodes);
    let persistent = |id| Connect::persistent(Version::V5, id);
    for id in ["a", "b"] {
        let mut member = client(&broker, 0, persistent(id));
        member.subscribe(&format!("$share/{id}/jobs/#"), 1);
        member.disconnect();
    }
    publish_jobs(&broker, 1);
    broker.kill_and_restart(0, |_| {});
    until("the member of the group that was left out is told", || {
        let member = client(&broker, 0, persistent("b"));
        !member.is_present
    });
}

fn refused_jobs_can_be_requeued(nodes: usize) {
    const COUNT: u64 = 500;
    let (broker, api) = declared(nodes);
    publish_jobs(&broker, COUNT);
    let mut failing = worker(&broker, nodes - 1, 1);
    for _ in 0..COUNT {
        let [high, low] = failing.next_publish().id.to_be_bytes();
        failing.send(&wire::packet(0x40, &[high, low, 0x80]));
    }
    assert_eq!(settled(&api), [0, COUNT], "the refused jobs");
    run(&api, &format!("group requeue {JOBS} --tenant acme"), "");
    let expected = Vec::from_iter((0..COUNT).map(|it| it.to_string()));
    assert_eq!(failing.receive_texts(expected.len()), expected);
}

fn a_job_with_qos_2_outlasts_the_session_of_its_member(nodes: usize) {
    let (broker, api) = declared(nodes);
    let job = Publish::new("jobs/print", "x").qos(2);
    assert_eq!(
        client(&broker, 0, Connect::v5("publisher")).publish(&job),
        0
    );
    let mut crashing = worker(&broker, nodes - 1, 2);
    crashing.next_publish();
    crashing.cut();
    assert_eq!(settled(&api), [0, 1], "the unanswered job");
}

fn mosquitto_sub_takes_no_job(nodes: usize) {
    let (broker, api) = declared(nodes);
    publish_jobs(&broker, 20);
    let (address, mut command) = (broker.tcp_of(nodes - 1), tools::command("mosquitto_sub"));
    command.args([
        "-h",
        &address.ip().to_string(),
        "-p",
        &address.port().to_string(),
    ]);
    command.args(["-u", "acme/app", "-t", JOBS, "-C", "20", "-W", "30"]);
    let output = run_command(&mut command, "");
    assert_eq!(settled(&api), [20, 0], "the jobs after {output:?}");
    assert!(output.stderr.contains("denied"), "{output:?}");
}

/// The tests of the MQTT server let these 30 minutes pass.
fn a_hung_worker_has_a_time_limit(nodes: usize) {
    let (_broker, api) = declared(nodes);
    let limit = || shown(&api)["declaration"]["ack_timeout_seconds"].clone();
    assert_eq!(limit(), 1_800, "the time limit");
    for flags in ["--ack-timeout 0", "--max-deliveries 3"] {
        run(
            &api,
            &format!("group declare {JOBS} --tenant acme {flags}"),
            "",
        );
        assert_eq!(limit(), 0);
    }
}

fn a_paused_group_delivers_no_message_of_qos_0(nodes: usize) {
    let (broker, api) = declared(nodes);
    let mut worker = worker(&broker, nodes - 1, 1);
    let mut publisher = client(&broker, 0, Connect::v5("publisher"));
    for command in ["pause", "resume"] {
        run(&api, &format!("group {command} {JOBS} --tenant acme"), "");
        publisher.send_publish(&Publish::new("jobs/print", command));
        // Its answer shows that the first message has been routed.
        publisher.publish(&Publish::new("other", "x").qos(1));
    }
    assert_eq!(worker.receive().text(), "resume", "the first message");
}

fn a_new_group_says_who_may_join(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    run(&api, "tenant create acme", "");
    let declare = format!("group declare {JOBS} --tenant acme");
    fails(&api, &declare, "", "--anyone");
    let table = "[tenants.acme.groups.'$share/open/jobs']\n";
    fails(&api, "apply -f -", table, "anyone = true");
    run(&api, "apply -f -", &format!("{table}anyone = true\n"));
    for user in ["worker", "reader"] {
        run(
            &api,
            &format!("user add --user acme/{user} --all-topics"),
            "secret",
        );
    }
    run(&api, &format!("{declare} --user worker"), "");
    run(&api, &format!("{declare} --max-deliveries 3"), "");
    let warnings = api.put(
        &format!("/v1/tenants/acme/groups/{}", encoded(JOBS)),
        &json!({"anyone": true}),
    );
    assert!(
        warnings.text().contains("join rule stays"),
        "{}",
        warnings.text()
    );
    let code = |user: &str| {
        let connect = login(user, &format!("acme/{user}"), "secret");
        Client::connect(broker.tcp_of(0), &connect).subscribe_all(&[Filter::new(JOBS, 1)])[0]
    };
    until("only the worker may join", || {
        [code("worker"), code("reader")] == [1, 0x87]
    });

    let exported = run(&api, "get", "");
    assert_eq!(exported.matches("anyone = true").count(), 1, "{exported}");
    let other = Broker::builder().strict().nodes(1).start();
    run(&Api::of(&other), "apply -f -", &exported);
    assert_eq!(
        shown(&Api::of(&other))["join_rule"]["users"],
        json!(["worker"])
    );
}

fn an_absent_member_that_a_rule_excludes_takes_no_message(nodes: usize) {
    const ROUND: u64 = 40;
    let (broker, api) = start(Broker::builder().setting("QoS0OfflineQueue", true), nodes);
    let session = |user: &str| api.get(&format!("/v1/tenants/acme/clients/{user}")).ok();
    for user in ["admitted", "excluded"] {
        let connect = Connect::persistent(Version::V5, user).user(format!("acme/{user}"));
        let mut member = Client::connect(broker.tcp_of(0), &connect);
        member.subscribe(JOBS, 0);
        member.disconnect();
        until("the member is absent", || {
            session(user)["connected"] == false
        });
    }
    run(
        &api,
        &format!("group allow {JOBS} --user admitted --tenant acme"),
        "",
    );
    let queued = |user| session(user)["queued_messages"].as_u64().expect("a number");
    let mut publisher = client(&broker, nodes - 1, Connect::v5("publisher"));
    let mut published = 0;
    // A rule takes up to two seconds.
    until("the excluded member takes no message of a round", || {
        let before = queued("excluded");
        for _ in 0..ROUND {
            publisher.send_publish(&Publish::new("jobs/print", "x"));
        }
        published += ROUND;
        until("the round is queued", || {
            queued("admitted") + queued("excluded") == published
        });
        queued("excluded") == before
    });
}
