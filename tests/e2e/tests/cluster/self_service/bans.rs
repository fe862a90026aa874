//! Bans, which need no `[self_service]`.

use bifrust_e2e::{Api, Broker, Connect};
use serde_json::json;

use crate::registry::{BANNED, NOT_AUTHORIZED, code, fails, run, until};

#[test]
fn a_ban_ends_and_refuses_the_clients_of_its_owner() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let connects = ["acme/bob", "other/bob"].map(|user| Connect::v5("pump").user(user));
    for subject in ["--client-id pump", "--user bob", "--network 127.0.0.0/8"] {
        let [mut own, mut foreign] = connects.each_ref().map(|it| broker.connect(it));
        run(&api, &format!("ban set b --tenant acme {subject}"), "");
        own.expect_disconnect(NOT_AUTHORIZED);
        assert_eq!(broker.refuse(&connects[0]), BANNED);
        foreign.ping();
        run(&api, &format!("ban set b --all-tenants {subject}"), "");
        foreign.expect_disconnect(NOT_AUTHORIZED);
        assert_eq!(api.list("/v1/bans").len(), 1);
        run(&api, "ban delete b --tenant acme", "");
        assert_eq!(broker.refuse(&connects[0]), BANNED);
        run(&api, "ban delete b --all-tenants", "");
    }
    for command in ["ban set b", "ban set b --all-tenants", "client create c"] {
        let command = format!("{command} --user acme/bob");
        fails(&api, &command, "", "--tenant acme --user bob");
    }
    run(&api, "ban set b --tenant acme --user site/7", "");
    let admin = api.with_key(&api.create_key("admin", Some("acme")));
    admin
        .put("/v1/bans/b", &json!({"user": "bob"}))
        .problem(403);
    fails(
        &api,
        "sink set s --tenant acme --kind topic",
        "",
        "self_service.enabled",
    );
}

#[test]
fn an_expired_ban_has_no_effect_and_gives_up_its_place() {
    let broker = Broker::builder().nodes(1).start();
    let (api, connect) = (Api::of(&broker), Connect::v5("pump").user("acme/bob"));
    run(&api, "tenant create acme --quota TotalBans=1", "");
    run(
        &api,
        "ban set first --tenant acme --user bob --expires 1d",
        "",
    );
    assert_eq!(broker.refuse(&connect), BANNED);
    fails(
        &api,
        "ban set second --tenant acme --user eve",
        "",
        "TotalBans",
    );
    run(
        &api,
        "ban set first --tenant acme --user bob --expires 5s",
        "",
    );
    until("the ban expires", || code(broker.tcp(), &connect) == 0);
    run(&api, "ban set second --tenant acme --user eve", "");
    assert_eq!(api.list("/v1/tenants/acme/bans").len(), 1);
}
