//! Imports and exports of users. The tests of the console do the same on three nodes.

use bifrust_e2e::{Api, Broker};
use serde_json::json;

use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, fails, login, run, until};

/// The password of `pump` is `old`, as SHA-256 with the salt before it. The password of `valve` is `U*U`.
const EMQX: &str = "user_id,password_hash,salt,is_superuser
pump,a17981f8d6f861c0aab6ea074513c2bd78067e6c34a28dc57866a74d77cbf85d,0f1e2d3c4b5a69788796a5b4c3d2e1f0,true
valve,$2b$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW,$2b$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW,false
";

const IMPORT: &str = "user import - --tenant acme --salt-position prefix --all-topics";

fn start() -> (Broker, Api) {
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    (broker, api)
}

#[test]
fn imported_users_connect_with_their_old_passwords_and_only_replace_changes_them() {
    let (broker, api) = start();
    let broken = format!("{EMQX}meter,abcd,,false\n");
    fails(
        &api,
        IMPORT,
        &broken,
        "error: line 4: this hash has 4 hex digits",
    );
    let path = "/v1/tenants/acme/user-import?salt_position=prefix&all_topics=true";
    assert!(
        api.send("POST", path, broken.as_bytes())
            .problem(400)
            .contains("line 4")
    );
    assert!(run(&api, &format!("{IMPORT} --dry-run"), EMQX).contains("2 added"));
    api.get("/v1/tenants/acme").problem(404);

    let imported = run(&api, IMPORT, EMQX);
    assert_eq!(
        imported,
        "imported 2 users: 2 added, 0 replaced, 0 unchanged, 0 kept in the tenant acme\n"
    );
    let mut pump = broker.connect(&login("pump", "acme/pump", "old"));
    let mut valve = broker.connect(&login("valve", "acme/valve", "U*U"));
    assert_eq!(
        broker.refuse(&login("c", "acme/pump", "new")),
        WRONG_PASSWORD
    );
    assert!(run(&api, IMPORT, EMQX).contains("2 unchanged"));
    let state = api.get("/v1/state").ok();
    assert_eq!(
        api.post("/v1/state/diff?prune=true", &state).ok()["items"],
        json!([])
    );

    let plain = "user_id,password\npump,old\nvalve,new\nmeter,first\n";
    assert!(run(&api, IMPORT, plain).contains("1 added, 0 replaced, 0 unchanged, 2 kept"));
    let replaced = run(&api, &format!("{IMPORT} --replace"), plain);
    assert!(
        replaced.contains("0 added, 1 replaced, 2 unchanged, 0 kept"),
        "{replaced}"
    );
    valve.expect_disconnect(NOT_AUTHORIZED);
    pump.ping();
    broker.connect(&login("valve", "acme/valve", "new")).ping();
    broker
        .connect(&login("meter", "acme/meter", "first"))
        .ping();
}

#[test]
fn a_login_replaces_a_weak_hash_and_the_client_stays_connected() {
    let (broker, api) = start();
    run(&api, IMPORT, EMQX);
    run(&api, "user add --user acme/witness --all-topics", "first");
    let export = || run(&api, "user export --tenant acme --with-hashes", "");
    run(
        &api,
        "tenant set acme --setting ReplaceWeakHashes=false",
        "",
    );
    let mut before = broker.connect(&login("before", "acme/valve", "U*U"));
    run(&api, "tenant set acme --setting ReplaceWeakHashes=", "");
    let mut pump = broker.connect(&login("pump", "acme/pump", "old"));
    until("the hash is replaced", || {
        export().contains(r#""pump","$argon2id$"#)
    });
    assert!(
        export().contains(r#""valve","$2"#),
        "it logged in while the setting was off"
    );

    // The node has reviewed its clients when this one is disconnected.
    let mut witness = broker.connect(&login("witness", "acme/witness", "first"));
    run(&api, "user add --user acme/witness", "second");
    witness.expect_disconnect(NOT_AUTHORIZED);
    pump.ping();
    before.ping();
    broker.connect(&login("again", "acme/pump", "old")).ping();
}

#[test]
fn a_users_file_moves_into_a_tenant_with_its_rules_and_an_export_counts_the_users() {
    let (broker, api) = start();
    let file = r#"[[user]]
tenant = "default"
name = "valve"
password = "$2b$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW"
acl = ["read plant/#"]
"#;
    let import = "user import - --tenant acme";
    fails(
        &api,
        &format!("{import} --algorithm plain"),
        file,
        "remove --algorithm",
    );
    assert!(run(&api, import, file).contains("1 added"));
    broker.connect(&login("valve", "acme/valve", "U*U")).ping();
    let export = api.cli(&["user", "export", "--tenant", "acme"], "");
    assert!(export.stdout.contains("read plant/#"), "{export:?}");
    assert!(export.stderr.contains("exported 1 user\n"), "{export:?}");
}
