//! Plans, labels, the quotas that BifroMQ lacks, and what a tenant reads about itself.

use std::time::{Duration, Instant};

use bifrust_e2e::rules::open_user;
use bifrust_e2e::{Api, Broker, Connect, Publish};
use serde_json::{Value, json};

use super::Service;
use crate::registry::{fails, login, run, until};

const QUOTA_EXCEEDED: u8 = 0x97;

#[test]
fn a_tenant_that_a_client_creates_has_the_default_plan_until_it_gets_another() {
    let mut broker = Broker::builder().nodes(1).start();
    run(
        &Api::of(&broker),
        "plan set default --quota TotalConnections=1",
        "",
    );
    run(
        &Api::of(&broker),
        "plan set pro --quota TotalConnections=2",
        "",
    );
    broker.kill();
    broker.restart();
    let (api, connect, mut clients) = (Api::of(&broker), Connect::v5("").user("new/u"), Vec::new());
    for raise in [
        "tenant list",
        "tenant set new --plan pro --label customer=7",
        "plan set pro --quota TotalConnections=3",
        "tenant set new --quota TotalConnections=4",
    ] {
        run(&api, raise, "");
        clients.push(broker.connect(&connect));
        assert_eq!(broker.refuse(&connect), QUOTA_EXCEEDED, "{raise}");
    }
    fails(&api, "plan delete pro", "", "the tenant new has this plan");
    fails(
        &api,
        "tenant create other --plan gold",
        "",
        "there is no plan gold",
    );
    run(&api, "tenant create other --label customer=8", "");
    for (only, count) in [
        ("label=customer", 2),
        ("label=customer%3D7", 1),
        ("plan=pro", 1),
    ] {
        assert_eq!(
            api.list(&format!("/v1/tenants?limit=1&{only}")).len(),
            count,
            "{only}"
        );
    }
}

#[test]
fn a_chosen_setting_applies_while_the_plan_allows_it() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let admin = api.with_key(&api.create_key("admin", Some("acme")));
    let choose = |it: Value| {
        admin.send(
            "PATCH",
            "/v1/tenants/acme/settings",
            json!({"settings": it}).to_string().as_bytes(),
        )
    };
    let long = Connect::v5("x".repeat(40)).user("acme/u");
    run(
        &api,
        "plan set default --setting MaxClientIdLength=30 --adjustable MaxClientIdLength=25..40",
        "",
    );
    broker.refuse(&long);
    assert!(
        choose(json!({"MaxClientIdLength": 41}))
            .problem(403)
            .contains("from 25 to 40")
    );
    choose(json!({"MaxInflight": 5})).problem(403);
    choose(json!({"MaxClientIdLength": 40})).ok();
    broker.connect(&long);
    run(
        &api,
        "plan set default --adjustable MaxClientIdLength=25..39",
        "",
    );
    broker.refuse(&long);
    run(&api, "tenant set acme --setting MaxClientIdLength=50", "");
    broker.connect(&long);
    choose(json!({"MaxClientIdLength": 30})).problem(403);
}

#[test]
fn publishers_keep_to_the_messages_per_second_and_lose_none() {
    let broker = Broker::builder().nodes(1).start();
    run(
        &Api::of(&broker),
        "plan set default --quota TotalInboundMessagesPerSecond=100",
        "",
    );
    let [mut subscriber, mut publisher] = ["s", "p"].map(|id| broker.connect(&Connect::v5(id)));
    subscriber.subscribe("t", 0);
    let (began, texts) = (
        Instant::now(),
        Vec::from_iter((0..400).map(|it| it.to_string())),
    );
    for text in &texts {
        publisher.send_publish(&Publish::new("t", text.as_str()));
    }
    assert_eq!(subscriber.receive_texts(texts.len()), texts);
    assert!(
        began.elapsed() > Duration::from_millis(2800),
        "{:?}",
        began.elapsed()
    );
}

#[test]
fn simultaneous_requests_to_three_nodes_exceed_no_quota() {
    let service = Service::start(3);
    let acme = service.tenant("acme");
    bifrust_e2e::nodes::wait_for_voters(&service.broker);
    acme.put("users/early", open_user("secret"));
    run(
        &service.operator,
        "plan set default --quota TotalUsers=3",
        "",
    );
    for (kind, fields, limit) in [
        ("users", open_user("secret"), 3),
        ("sinks", json!({"kind": "topic"}), 4),
    ] {
        std::thread::scope(|scope| {
            for number in 0..9 {
                let (api, path, fields) = (
                    Api::at(service.broker.api_of(number % 3)),
                    acme.path(&format!("{kind}/n{number}")),
                    &fields,
                );
                scope.spawn(move || api.put(&path, fields));
            }
        });
        acme.is_refused(
            &format!("{kind}/late"),
            fields.clone(),
            409,
            "has reached its quota",
        );
        let all = acme.api.list(&acme.path(kind));
        assert_eq!(all.len(), limit);
        acme.delete(&format!("{kind}/{}", all[0]["name"].as_str().unwrap()));
        acme.put(&format!("{kind}/late"), fields);
    }
}

#[test]
fn a_tenant_reads_only_its_own_audit_log_and_metrics() {
    // The counters begin at 0 each day.
    let today = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() / 86_400;
    let first_day = today();
    let service = Service::start(1);
    let [acme, other] = ["acme", "other"].map(|it| service.tenant(it));
    let _clients = [&acme, &other].map(|admin| {
        admin.put("users/bob", open_user("secret"));
        service
            .broker
            .connect(&login("c", &format!("{}/bob", admin.name), "secret"))
    });
    for path in ["audit", "metrics", "sinks"] {
        other.api.get(&acme.path(path)).problem(403);
    }
    run(&service.operator, "tenant set acme --weight 2", "");
    run(&service.operator, "tenant set acme --weight 3", "");
    let records = acme.api.list(&acme.path("audit"));
    let callers: Vec<_> = records
        .iter()
        .map(|it| it["caller"].as_str().unwrap().split('/').next().unwrap())
        .collect();
    assert_eq!(
        callers,
        ["operator", "operator", "acme", "operator", "operator"]
    );
    let metrics = || acme.api.get(&acme.path("metrics")).text();
    until("the connect is metered", || {
        today() != first_day
            || metrics().contains("bifrust_tenant_connects_total{tenant=\"acme\"} 1\n")
    });
    assert!(
        metrics().contains("bifrust_tenant_connections{tenant=\"acme\"} 1\n")
            && !metrics().contains("\"other\"")
    );
    service.operator.delete("/v1/tenants/acme").ok();
    let later = service.tenant("acme");
    assert_eq!(
        later.api.list(&later.path("audit")).len(),
        2,
        "only its own creation and key"
    );
}
