//! API keys: their secrets, scopes and ends.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::rules::open_user;
use serde_json::json;

use crate::registry::{fails, run, start, until};

#[test]
fn a_key_works_until_it_is_deleted_or_expires_and_its_secret_is_shown_once() {
    let (broker, api) = start();
    let secret = run(&api, "key create reader --role viewer", "");
    let (secret, reader) = (secret.trim(), api.with_key(secret.trim()));
    assert_eq!(reader.get("/v1/caller").ok()["name"], "reader");
    fails(&api, "key create reader --role admin", "", "exists");
    fails(
        &api,
        "key create uid:0 --role admin",
        "",
        "not a name for a key",
    );
    reader
        .post("/v1/tenants", &json!({"name": "a"}))
        .problem(403);
    reader.get("/v1/state").problem(403);
    for shown in [run(&api, "key list", ""), run(&api, "get", "")] {
        assert!(
            shown.contains("reader") && !shown.contains(secret),
            "{shown}"
        );
    }
    assert!(!broker.log().contains(secret));
    run(&api, "key delete reader", "");
    reader.get("/v1/caller").problem(401);

    let lasting = run(&api, "key create lasting --role viewer --expires 1h", "");
    let brief = run(&api, "key create brief --role viewer --expires 1s", "");
    let brief = api.with_key(brief.trim());
    until("the key's end", || brief.get("/v1/caller").status == 401);
    api.with_key(lasting.trim()).get("/v1/caller").ok();
}

#[test]
fn the_admin_of_a_tenant_manages_only_its_users_and_keys() {
    let (_broker, api) = start();
    run(&api, "key create root --role admin", "");
    run(&api, "tenant create acme", "");
    run(&api, "tenant create other", "");
    run(&api, "key create root --role admin --tenant other", "");
    run(&api, "user add --user other/u --all-topics", "secret");
    let secret = run(&api, "key create own --role admin --tenant acme", "");
    let own = api.with_key(secret.trim());

    let made = own.post("/v1/keys", &json!({"name": "root", "role": "admin"}));
    assert_eq!(made.ok()["tenant"], "acme");
    own.put("/v1/tenants/acme/users/u", &open_user("p")).ok();
    let of_acme = |path: &str, member: &str, count| {
        let items = own.list(path);
        let is_own = items.iter().all(|item| item[member] == "acme");
        assert!(is_own && items.len() == count, "{items:?}");
    };
    of_acme("/v1/keys?limit=1", "tenant", 2);
    of_acme("/v1/users", "tenant", 1);
    of_acme("/v1/users?after=other/", "tenant", 1);
    of_acme("/v1/tenants?limit=1", "name", 1);

    let foreign = json!({"name": "k", "role": "viewer", "tenant": "other"});
    own.post("/v1/keys", &foreign).problem(403);
    own.get("/v1/keys?tenant=other").problem(403);
    own.delete("/v1/keys/root?tenant=other").problem(403);
    own.send("PATCH", "/v1/tenants/acme", b"{}").problem(403);
    own.send("POST", "/v1/tenants/acme/resume", b"")
        .problem(403);
    own.delete("/v1/tenants/acme").problem(403);
    own.post("/v1/state/apply", &json!({})).problem(403);
    own.delete("/v1/keys/root").ok();
    assert_eq!(api.list("/v1/keys?limit=1").len(), 3);
}

#[test]
fn a_request_is_refused_if_its_tenant_is_suspended_before_its_body_arrives() {
    let (broker, api) = start();
    let (key, address) = (api.create_key("admin", Some("acme")), broker.api());
    let body = json!({"filter": "#"}).to_string();
    let head = format!(
        "POST /v1/tenants/acme/traces HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {key}\r\n\
         Expect: 100-continue\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let mut stream = TcpStream::connect(address).expect("the API accepts");
    stream
        .set_read_timeout(Some(PATIENCE))
        .expect("a time limit");
    let mut exchange = |text: &str| {
        stream.write_all(text.as_bytes()).expect("it is open");
        let mut answer = [0; 4_096];
        let len = stream.read(&mut answer).expect("an answer");
        String::from_utf8_lossy(&answer[..len]).into_owned()
    };
    assert!(exchange(&head).starts_with("HTTP/1.1 100"));
    run(&api, "tenant suspend acme", "");
    let answer = exchange(&body);
    assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
}

#[test]
fn a_suspended_tenant_can_delete_a_leaked_key_but_create_none() {
    let (_broker, api) = start();
    let own = api.with_key(&api.create_key("admin", Some("acme")));
    let leaked = json!({"name": "leaked", "role": "admin"});
    let secret = own.post("/v1/keys", &leaked).ok()["secret"].take();
    own.put("/v1/tenants/acme/users/u", &open_user("p")).ok();
    run(&api, "tenant suspend acme", "");
    assert_eq!(own.list("/v1/keys").len(), 2);
    own.delete("/v1/keys/leaked").ok();
    api.with_key(secret.as_str().expect("a secret"))
        .get("/v1/caller")
        .problem(401);
    own.post("/v1/keys", &leaked).problem(403);
    own.delete("/v1/tenants/acme/users/u").problem(403);
    own.delete("/v1/tenants/acme/sinks/none").problem(404);
    own.delete("/v1/login").ok();
}

#[test]
fn a_key_of_a_tenant_neither_reads_nor_deletes_the_traces_of_the_operator() {
    let (_broker, api) = start();
    let own = api.with_key(&api.create_key("admin", Some("acme")));
    let traces = "/v1/tenants/acme/traces";
    let [of_operator, of_tenant] = [&api, &own].map(|caller| {
        let started = caller.post(traces, &json!({"filter": "#"})).ok();
        format!("{traces}/{}", started["id"].as_str().expect("an id"))
    });
    assert_eq!([&api, &own].map(|it| it.list(traces).len()), [2, 1]);
    own.get(&format!("{of_operator}/entries")).problem(404);
    own.delete(&of_operator).problem(404);
    api.get(&format!("{of_operator}/entries")).ok();
    api.get(&format!("{of_tenant}/entries")).ok();
    run(&api, "tenant suspend acme", "");
    own.delete(&of_tenant).ok();
}
