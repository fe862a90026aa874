//! The order of methods, the tenants that they may admit to, and mistakes in their config.

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::nodes::free_address;
use bifrust_e2e::web::WebServer;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Packet, Property, Version};
use serde_json::json;
use tempfile::TempDir;

use crate::auth_methods::http::{self, allowed, answer, echo};
use crate::auth_methods::jwt::{self, Issuer};
use crate::auth_methods::{Bed, NOT_AUTHORIZED, WRONG, login};

#[test]
fn the_chain_goes_on_only_while_a_method_does_not_know_the_client() {
    let mut issuer = Issuer::start();
    let service = WebServer::start(|request| answer(request, echo));
    let config = [
        jwt::method("first", "issuer = \"one\""),
        jwt::method("second", "issuer = \"two\"\nuser_claim = \"email\""),
        http::method(&service.url("/"), ""),
    ];
    let bed = Bed::new(&["first", "second", "web", "anonymous"], &config.concat());
    let by_second = issuer.token(json!({"iss": "two", "email": "a@example.com"}));
    let accepted = [
        login("any", &by_second),
        allowed("guest", json!({})),
        Connect::v5("nameless").user(""),
    ];
    let _clients = accepted.map(|connect| bed.broker.connect(&connect));
    let mut users = bed.users("default");
    users.sort();
    assert_eq!(users, ["a@example.com", "anonymous", "guest", "local"]);

    // The service would accept this password, but the users file knows the user.
    bed.expect_refusal(
        &allowed("local", json!({})),
        "default",
        WRONG,
        "password: user name or password is wrong",
    );
    let denied = Connect::v5("denied").password(r#"{"result": "deny"}"#);
    bed.expect_refusal(&denied, "default", WRONG, "web: the service denies");
    let foreign = Connect::v5("foreign").password(issuer.token(json!({"iss": "three"})));
    bed.expect_refusal(
        &foreign,
        "default",
        WRONG,
        "no authenticator accepts the client (password: the client has no user name; first:",
    );

    let unsigned = login("any", &issuer.sign("none", "", json!({"iss": "two"})));
    bed.expect_refusal(&unsigned, "default", WRONG, "second: the token's header");

    let enhanced =
        |method: &str| Connect::v5("e").property(Property::AuthMethod(method.to_owned()));
    assert_eq!(bed.code(&enhanced("GSSAPI")), 0x8C);
    let mut scram = Client::dial(bed.broker.tcp(), Version::V5);
    let first = Property::AuthData("n,,n=local,r=nonce".into());
    scram.send(&enhanced("SCRAM-SHA-256").property(first).encode());
    assert!(matches!(
        scram.next_packet(),
        Packet::Auth { code: 0x18, .. }
    ));
}

#[test]
fn no_method_admits_to_a_tenant_that_the_listener_or_its_chain_excludes() {
    Carrier::none_is_asked_for(); // the test sets up its own TCP listener
    let mut issuer = Issuer::start();
    let service = WebServer::start(|request| answer(request, echo));
    let fixed = free_address();
    let config = [
        jwt::method("shared", "shared_by = [\"open\"]"),
        "[tenants.closed]\nauth = [\"shared\"]\n".to_owned(),
        http::method(&service.url("/"), ""),
        "[tenants.acme]\nauth = [\"web\"]\n[tenants.open]\nauth = [\"shared\"]\n".to_owned(),
        format!("[[listeners]]\naddress = \"{fixed}\"\ntenant = \"fixed\"\n"),
    ];
    let mut bed = Bed::new(&["shared"], &config.concat());
    let plain = issuer.token(json!({}));
    let mut of = |tenant: &str| issuer.token(json!({ "tenant": tenant }));
    for connect in [
        allowed("acme/bob", json!({})),
        login("any", &of("other")),
        login("any", &of("open")),
        login("open/any", &plain),
    ] {
        assert_eq!(bed.code(&connect), 0, "{connect:?}");
    }
    for (connect, tenant, code, reason) in [
        (
            login("any", &of("acme")),
            "default",
            NOT_AUTHORIZED,
            "tenants.acme.auth does not list this authenticator",
        ),
        (
            login("acme/any", &of("acme")),
            "acme",
            WRONG,
            "web: the service ignores the client",
        ),
        (
            allowed("acme/bob", json!({"tenant": "other"})),
            "acme",
            NOT_AUTHORIZED,
            "for the tenant other",
        ),
        (
            allowed("bob", json!({})),
            "default",
            WRONG,
            "shared: the password is no token",
        ),
        (
            login("other/any", &plain),
            "other",
            NOT_AUTHORIZED,
            "do not prove the tenant other",
        ),
        (
            login("closed/any", &plain),
            "closed",
            NOT_AUTHORIZED,
            "do not prove the tenant closed",
        ),
    ] {
        bed.expect_refusal(&connect, tenant, code, reason);
    }
    let mut client = Client::dial(fixed, Version::V5);
    assert_eq!(client.greet(&login("any", &of("other"))), NOT_AUTHORIZED);
    let _client = Client::connect(fixed, &login("other/any", &plain));
    assert_eq!(bed.users("fixed"), ["bob"]);
    bed.expect_others_served();
}

#[test]
fn a_listener_with_built_in_methods_only_respects_the_chains_of_tenants() {
    let service = WebServer::start(|request| answer(request, echo));
    let config = http::method(&service.url("/"), "[tenants.acme]\nauth = [\"web\"]\n");
    let mut bed = Bed::new(&[], &config);
    assert_eq!(bed.code(&allowed("acme/bob", json!({}))), 0);
    assert_eq!(bed.code(&allowed("bob", json!({}))), WRONG);
    let add = ["user", "add", "--user", "acme/alice", "--all-topics"];
    assert_eq!(Api::of(&bed.broker).cli(&add, "secret").code, 0);
    bed.expect_refusal(
        &login("acme/alice", "secret"),
        "acme",
        WRONG,
        "web: the service ignores",
    );
    bed.expect_others_served();
}

/// The config of an LDAP authenticator whose users get no topic.
fn ldap(more: &str) -> String {
    format!("[auth.ldap.d]\nurl = \"ldap://localhost\"\npublish = []\nsubscribe = []\n{more}")
}

#[test]
fn mistakes_in_methods_and_chains_stop_the_start_and_fail_the_check() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("bifrust.toml");
    let [short, empty] = ["short.json", "empty.json"].map(|name| folder.path().join(name));
    std::fs::write(&short, r#"{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}"#).unwrap();
    std::fs::write(&empty, r#"{"keys": []}"#).unwrap();
    let known = "listen.auth: there is no authenticator \"tokens\"; use one of certificate, password, anonymous, token,";
    for (config, told) in [
        (
            format!(
                "[listen]\nauth = [\"tokens\"]\n{}",
                jwt::method("token", "")
            ),
            known,
        ),
        (
            "[tenants.acme]\nauth = [\"web\"]".to_owned(),
            ":2: tenants.acme.auth: there is no authenticator \"web\"",
        ),
        (
            jwt::method("password", ""),
            "another authenticator has this name",
        ),
        (
            jwt::method("t", "key_file = \"k.pem\""),
            "key_file is set too",
        ),
        (
            jwt::section("t", "key_file = \"none.pem\""),
            "none.pem cannot be read",
        ),
        (
            jwt::section("t", "key_file = \"bifrust.toml\""),
            "neither PEM nor a JWKS",
        ),
        (
            jwt::section("t", "secret = \"short\""),
            "shorter than 32 bytes",
        ),
        (
            jwt::section("t", &format!("key_file = {short:?}")),
            "shorter than 32 bytes",
        ),
        (
            jwt::section("t", &format!("key_file = {empty:?}")),
            "its list \"keys\" is empty",
        ),
        (
            ldap("search_base = \"dc=a\"\nbind_password = 12345678"),
            "bind_password: is a number",
        ),
        (
            "[auth.http]\nurl = \"http://localhost\"".to_owned(),
            "begin one with [auth.http.NAME]",
        ),
        (
            "[auth.http.web]\nurl = \"localhost:80\"".to_owned(),
            "is no valid URL",
        ),
        (
            "[auth.http.web]\nbatch = 1".to_owned(),
            "auth.http.web: needs the key url",
        ),
        (ldap("user_dn = \"cn=admin\""), "needs %u"),
        (
            ldap("search_base = \"dc=a\"\nsearch_filter = \"(uid=%u\""),
            "is no LDAP filter",
        ),
        (
            ldap("user_dn = \"uid=%u\"").replace("publish = []", "publish = [\"a,#\"]"),
            "has a rule with a comma",
        ),
    ] {
        std::fs::write(&file, &config).unwrap();
        let checked = run_cli(&["config", "check", file.to_str().unwrap()], "");
        assert!(
            checked.code != 0 && checked.stderr.contains(told),
            "{told}\n{checked:?}"
        );
        let (status, log) = Broker::builder().strict().config(config).run_to_end();
        assert!(
            status.code() == Some(2) && log.contains(told),
            "{told}\n{log}"
        );
    }
}

#[test]
fn an_empty_variable_does_not_remove_a_restriction() {
    for key in [
        "LDAP__D__SEARCH_FILTER",
        "LDAP__D__STARTTLS",
        "JWT__T__PUBLISH_CLAIM",
        "JWT__T__REQUIRED_CLAIMS",
    ] {
        let variable = format!("BIFRUST__AUTH__{key}");
        let config = jwt::method("t", &ldap("search_base = \"dc=a\""));
        let builder = Broker::builder().strict().config(config);
        let (status, log) = builder.env(&variable, "").run_to_end();
        assert!(!status.success() && log.contains(&variable), "{log}");
    }
}

#[test]
fn development_mode_leaves_a_token_to_the_method_behind_password() {
    let mut issuer = Issuer::start();
    let config = jwt::method("t", "[listen]\nauth = [\"password\", \"t\"]");
    let broker = Broker::builder().nodes(1).config(config).start();
    broker.connect(&login("any", &issuer.token(json!({}))));
    let forged = issuer.sign("HS256", "another secret", json!({}));
    assert_eq!(broker.refuse(&login("any", &forged)), WRONG);
}

#[test]
fn secrets_come_from_the_environment_and_are_never_shown() {
    let mut issuer = Issuer::start();
    let builder = Broker::builder()
        .strict()
        .config(jwt::section("t", "[listen]\nauth = [\"t\"]"));
    let broker = builder
        .env("BIFRUST__AUTH__JWT__T__SECRET", jwt::SECRET)
        .start();
    let token = issuer.token(json!({}));
    broker.connect(&login("any", &token));
    assert!(!broker.log().contains(jwt::SECRET) && !broker.log().contains(&token));

    let file = broker.home().join("shown.toml");
    let others = "[auth.http.web]\nurl = \"https://u:hush@localhost\"\ntoken = \"hush\"\n\
                  [auth.jwt.u]\njwks_url = \"https://localhost/?key=hush\"\npublish = []\nsubscribe = []\n";
    std::fs::write(&file, jwt::method("t", others)).unwrap();
    let shown = run_cli(&["config", "show", "--config", file.to_str().unwrap()], "");
    assert!(
        shown
            .stdout
            .contains("[auth.jwt.\"t\"]\n# secret = \"(hidden)\""),
        "{shown:?}"
    );
    assert!(
        !shown.stdout.contains(jwt::SECRET) && !shown.stdout.contains("hush"),
        "{shown:?}"
    );
}

#[test]
fn the_admin_of_a_tenant_tries_only_its_own_clients_and_learns_nothing_of_others() {
    let mut issuer = Issuer::start();
    let bed = Bed::new(&["shared"], &jwt::method("shared", ""));
    let operator = Api::of(&bed.broker);
    let admin = operator.with_key(&operator.create_key("admin", Some("acme")));
    let user = json!({"password": "pw", "publish": ["up"]});
    operator.put("/v1/tenants/acme/users/pump", &user).ok();
    let ask = |api: &Api, user: &str, password: &str| {
        let trial = json!({"user_name": user, "password": password, "publish": "down"});
        api.post("/v1/auth/test", &trial)
    };

    let report = ask(&admin, "acme/pump", "pw").ok();
    assert_eq!(report["accepted"], true, "{report}");
    assert_eq!(report["may_publish"], false, "{report}");
    let own = issuer.token(json!({"tenant": "acme"}));
    assert_eq!(ask(&admin, "acme/any", &own).ok()["tenant"], "acme");

    let foreign = issuer.token(json!({"tenant": "other"}));
    assert_eq!(ask(&operator, "acme/any", &foreign).ok()["tenant"], "other");
    let report = ask(&admin, "acme/any", &foreign).ok();
    assert_eq!(report, ask(&admin, "acme/any", "no token").ok());
    assert!(!report.to_string().contains("shared"), "{report}");

    for user in ["local", "default/local", "missing/local"] {
        let detail = ask(&admin, user, "secret").problem(400);
        assert!(detail.contains("acme/USER"), "{detail}");
    }
    let certified = json!({"user_name": "acme/pump", "common_name": "default/local"});
    let detail = admin.post("/v1/auth/test", &certified).problem(400);
    assert!(detail.contains("only the operator"), "{detail}");
}
