//! Setups that BifRust cannot copy: clients get fewer rights, or the import stops.

use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Carrier, Publish};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::import::observe::{Guest, Process, accepted, isolate, observe};
use crate::import::{MORE_RIGHTS, Site, assert_has};

#[test]
fn a_user_with_other_rules_on_each_listener_keeps_the_shared_ones() {
    let conf = "per_listener_settings true\nlistener 1883\npassword_file passwd\nacl_file one\n\
                listener 1884\npassword_file passwd\nacl_file two\nlistener 1885\n\
                listener 1886\nmount_point m/\npassword_file passwd\nlistener 1887\nallow_anonymous true\nacl_file three\n";
    let site = Site::new(conf);
    let _network = isolate();
    site.add_users("passwd", &["bob"]);
    site.write("one", "user bob\ntopic a\ntopic b\ntopic c/#\n");
    site.write(
        "two",
        "user bob\ntopic b\ntopic c/#\ntopic deny c/x\ntopic d\n",
    );
    site.write("three", "topic read b\n");
    let report = site.import(&[]);
    assert_has(
        &report,
        &[
            "mosquitto.conf:2: port 1883: these users keep only the rules",
            "mosquitto.conf:8: port 1885: not imported",
            "mosquitto.conf:10: mount_point: port 1886 is not imported",
            "mosquitto.conf:12: port 1887: refuses the names of the password file",
        ],
    );
    let guests = [1883, 1884, 1885, 1887]
        .map(|port| Guest::user(&port.to_string(), "bob").on(Carrier::Tcp, port));
    let [before, after] = observe(&site, &guests, &["a", "b", "c/x", "c/y", "d"], false);
    assert_eq!(accepted(&after), ["1883", "1884"]);
    // Which publisher's message is retained depends on who may publish.
    let gained: Vec<_> = after
        .difference(&before)
        .filter(|fact| !fact.starts_with("retained"))
        .collect();
    assert!(gained.is_empty(), "{gained:#?}");
    assert!(
        after.contains("1884 is acknowledged for b")
            && after.contains("1883 is acknowledged for c/y")
    );
}

#[test]
fn nothing_is_written_until_more_rights_are_accepted() {
    let certificates = "certfile server.pem\nkeyfile server.key\ncafile ca.pem\nrequire_certificate true\n\
                        use_identity_as_username true\nacl_file acl\n";
    let first = "per_listener_settings true\nlistener 1883\npassword_file one.pw\n";
    for (rest, finding) in [
        (
            "clientid_prefixes secure-\n",
            "mosquitto.conf:4: clientid_prefixes: ",
        ),
        (
            "plugin /usr/lib/go-auth.so\nauth_opt_pg_password hunter2\n",
            "mosquitto.conf:4: plugin: the users of port 1883",
        ),
        (
            "listener 1884\npassword_file two.pw\n",
            "mosquitto.conf:4: port 1884: these users of another password file",
        ),
        (
            "listener 1884 ::\npassword_file one.pw\n",
            "mosquitto.conf:4: port 1884: also accepts clients over IPv4",
        ),
        (
            &format!("listener 8883\n{certificates}"),
            "mosquitto.conf:4: port 8883: if your authority signs",
        ),
        (
            "password_file plain.pw\n",
            "plain.pw:2: user \"eve\": the password is in plain text",
        ),
    ] {
        let site = Site::new(&format!("{first}{rest}"));
        site.add_users("one.pw", &["alice"]);
        site.add_users("two.pw", &["bob"]);
        site.write("plain.pw", "# not hashed yet\neve:hunter2\n");
        site.write("acl", "pattern read %u\n");
        let refused = site.try_import(&[]);
        assert_eq!(
            (refused.code, site.path("new").exists()),
            (1, false),
            "{refused:?}"
        );
        let loud = refused.stdout.split("\n\n").next().unwrap();
        assert_has(loud, &[MORE_RIGHTS, finding]);
        let report = site.import(&["--accept-more-rights"]);
        assert!(
            !(report + &site.read("new/users.toml") + &site.read("new/bifrust.toml"))
                .contains("hunter2")
        );
    }
}

#[test]
fn the_report_names_a_listener_that_refuses_web_pages() {
    for (login, is_named) in [
        ("allow_anonymous true", true),
        ("password_file passwd", false),
    ] {
        let site = Site::new(&format!("listener 9001\nprotocol websockets\n{login}\n"));
        site.add_users("passwd", &["bob"]);
        let report = site.import(&[]);
        assert_eq!(report.contains("allowed_origins"), is_named, "{report}");
    }
}

#[test]
fn a_plugin_never_leaves_the_broker_open() {
    let conf = "listener 1883\nallow_anonymous true\nplugin /usr/lib/mosquitto_dynamic_security.so\nplugin_opt_config_file x\n";
    let site = Site::new(conf);
    assert_has(
        &site.import(&[]),
        &[
            "mosquitto.conf:3: plugin: BifRust cannot load",
            "from-mosquitto.md#dynamic-security",
            "no client can connect",
        ],
    );
    assert_has(&site.read("new/bifrust.toml"), &["auth = [\"password\"]"]);
    assert_has(&site.read("new/users.toml"), &["user = []"]);
}

#[test]
fn an_acl_that_is_added_later_applies_to_connected_clients_and_survives_a_new_password() {
    let site = Site::new("listener 1883\npassword_file passwd\n");
    let _network = isolate();
    site.write("passwd", "admin:pw-admin\nbob: pw-bob \n");
    site.import(&["--accept-more-rights"]);
    let _broker = Process::bifrust(&site);
    let enter = |name| {
        Guest::user(name, name)
            .enter(&site, false)
            .expect("the plain password was hashed")
    };
    let (mut admin, mut bob) = (enter("admin"), enter("bob"));
    bob.subscribe("#", 0);
    let users = site
        .read("new/users.toml")
        .replace("name = \"bob\"", "name = \"bob\"\nacl = [\"read open\"]");
    site.write("new/users.toml", &users);
    let deadline = Instant::now() + PATIENCE;
    loop {
        admin.publish(&Publish::new("secret", "").qos(1));
        admin.publish(&Publish::new("open", "").qos(1));
        if bob.receive().topic == "open" {
            break;
        }
        assert_eq!(bob.receive().topic, "open");
        assert!(Instant::now() < deadline, "the acl is not applied");
        thread::sleep(Duration::from_millis(20));
    }
    let api = Api::at(([127, 0, 0, 1], 8091).into());
    while api
        .get("/metrics")
        .text()
        .contains("bifrust_messages_withheld_total 0")
    {
        assert!(
            Instant::now() < deadline,
            "withheld messages are not counted"
        );
        thread::sleep(Duration::from_millis(20));
    }
    assert_has(
        &api.get("/metrics").text(),
        &["\nbifrust_messages_withheld_total "],
    );
    let explained = site.run(
        &["explain", "message", "--topic", "secret", "--to", "bob"],
        "",
    );
    assert_has(&explained.stdout, &["does not allow it to read the topic"]);
    assert_eq!(
        site.run(
            &["user", "add", "--file", "new/users.toml", "--user", "bob"],
            "other"
        )
        .code,
        0
    );
    let list = site.run(&["user", "list", "--file", "new/users.toml"], "");
    assert_has(&list.stdout, &["$connect/#  acl: [\"read open\"]"]);
}

#[test]
fn imported_users_neither_hide_nor_limit_clients_with_a_token() {
    const SECRET: &str = "a secret of at least thirty-two bytes";
    let site = Site::new("listener 1883\nallow_anonymous true\nacl_file acl\n");
    let _network = isolate();
    site.write("acl", "pattern read news\n");
    site.import(&[]);
    let config = site
        .read("new/bifrust.toml")
        .replace("\"anonymous\", \"password\"", "\"password\", \"tokens\"");
    site.write(
        "new/bifrust.toml",
        &format!("{config}\n[auth.jwt.tokens]\nsecret = \"{SECRET}\"\npublish = [\"#\"]\nsubscribe = [\"#\"]\n"),
    );
    let _broker = Process::bifrust(&site);
    let parts = [r#"{"alg":"HS256"}"#, r#"{"sub":"bob","exp":4000000000}"#];
    let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let mac = Hmac::<Sha256>::new_from_slice(SECRET.as_bytes())
        .unwrap()
        .chain_update(&signed);
    let token = format!(
        "{signed}.{}",
        URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes())
    );
    let guest = Guest::user("bob", "bob").with(|it| it.password(token));
    let mut bob = guest.enter(&site, false).expect("the token is accepted");
    bob.subscribe("#", 0);
    bob.publish(&Publish::new("other", "mine"));
    assert_eq!(bob.receive().text(), "mine");
    let explained = site.run(
        &["explain", "message", "--topic", "other", "--to", "bob"],
        "",
    );
    assert!(
        explained.stdout.contains("matches") && !explained.stdout.contains("acl"),
        "{explained:?}"
    );
}
