//! Setups in which clients can do exactly the same with both brokers.

use std::fs;

use bifrust_e2e::Carrier;
use bifrust_e2e::tools;

use crate::import::observe::{Facts, Guest, OUTSIDE, accepted, isolate, observe};
use crate::import::{MORE_RIGHTS, Site, assert_has};

fn compare(site: &Site, guests: &[Guest], topics: &[&str], expected: &[&str]) -> Facts {
    let _network = isolate();
    assert!(!site.import(&[]).contains(MORE_RIGHTS));
    let [before, after] = observe(site, guests, topics, true);
    assert_eq!(accepted(&before), expected);
    let lost: Vec<_> = before.difference(&after).collect();
    let gained: Vec<_> = after.difference(&before).collect();
    assert!(
        lost.is_empty() && gained.is_empty(),
        "lost {lost:#?}\ngained {gained:#?}"
    );
    for round in ["live", "retained", "queued"] {
        assert!(
            after.iter().any(|fact| fact.starts_with(round)),
            "no message is {round}"
        );
    }
    eprintln!(
        "{} clients, {} topics: {} equal facts",
        guests.len(),
        topics.len(),
        after.len()
    );
    after
}

/// Debian's config, with its folders moved into the site.
fn debian() -> Site {
    tools::require_programs(&["mosquitto"]);
    let site = Site::new("");
    let mut conf = fs::read_to_string("/etc/mosquitto/mosquitto.conf").expect("Debian's config");
    for folder in [
        "/etc/mosquitto",
        "/run/mosquitto",
        "/var/lib/mosquitto",
        "/var/log/mosquitto",
    ] {
        conf = conf.replace(folder, "HERE");
    }
    site.write("mosquitto.conf", &conf);
    site.write("conf.d/README", "Only files that end in .conf count.");
    site
}

fn example(name: &str) -> String {
    tools::require_programs(&["mosquitto"]);
    fs::read_to_string(format!("/usr/share/doc/mosquitto/examples/{name}"))
        .expect("Debian's example")
}

#[test]
fn debians_config_accepts_any_client_of_this_machine() {
    let site = debian();
    let guests = [
        Guest::new("anonymous"),
        Guest::user("named", "acme/any one").v3(),
        Guest::new("no password").with(|it| it.user("x")),
        Guest::new("outside").at(OUTSIDE),
    ];
    compare(
        &site,
        &guests,
        &["a", "b/c"],
        &["anonymous", "named", "no password"],
    );
    // The installed file itself, which is the default.
    let output = site.run(&["import", "mosquitto", "--to", "default"], "");
    assert_eq!(output.code, 0, "{output:?}");
    assert_has(
        &output.stdout,
        &[
            "/etc/mosquitto/mosquitto.conf:",
            ": persistence: ",
            ": pid_file: ",
            "has no ACL file, so its users get the rules for all topics",
        ],
    );
}

#[test]
fn debians_examples() {
    let conf = example("mosquitto.conf")
        + "\nlistener 1883\nallow_anonymous true\npassword_file pwfile\nacl_file aclfile\n";
    let site = Site::new(&conf);
    site.write("aclfile", &example("aclfile.example"));
    site.write("pwfile", &example("pwfile.example"));
    // The later line replaces the example's password.
    site.add_users("pwfile", &["roger"]);
    let guests = [
        Guest::new("anonymous").at(OUTSIDE),
        Guest::user("roger", "roger"),
        Guest::user("wrong", "sub_client"),
    ];
    let facts = compare(&site, &guests, &["foo/bar", "foo"], &["anonymous", "roger"]);
    assert!(facts.contains("retained: anonymous gets $SYS/broker/version"));
    assert_has(&site.read("new/users.toml"), &["pub_client", "sub_client"]);
}

const ACL: &str = "\
# Anonymous clients
topic read public/#
topic write guest book

user admin
topic #
topic read $SYS/#
topic readwrite $app/#

user sensor
topic write home/+/temperature
topic read home/#
topic deny home/safe/#

user Jane Doe
topic readwrite living room/#
topic 100%/%u

pattern readwrite users/%u/#
pattern write devices/%c/up
pattern deny users/+/locked
pattern read news

user only-in-acl
topic #

user sensor
topic read $app/x
user a+b
topic read public/+
";

#[test]
fn passwords_and_acl_in_an_included_file() {
    let site = debian();
    site.write(
        "conf.d/a.conf",
        "allow_anonymous true\r\nlistener 9001\r\nprotocol websockets\r\n",
    );
    site.write(
        "conf.d/B.conf",
        "listener 1883 0.0.0.0 # plain\nlistener 1883 ::\npassword_file HERE/passwd\nacl_file HERE/acl\n",
    );
    site.write("conf.d/A.conf", "allow_anonymous false\n");
    site.write("acl", ACL);
    site.add_users(
        "passwd",
        &[
            "admin",
            "sensor",
            "Jane Doe",
            "site/7",
            "jo@example.com",
            "a+b",
            "kühler",
        ],
    );
    let guests = [
        Guest::user("admin", "admin"),
        Guest::user("d1", "sensor").v3().at(OUTSIDE),
        Guest::user("jane", "Jane Doe").on(Carrier::Ws, 9001),
        Guest::user("slash", "site/7"),
        Guest::user("mail", "jo@example.com").v3(),
        Guest::user("plus", "a+b"),
        Guest::user("umlaut", "kühler").at("::1"),
        Guest::new("guest"),
        Guest::user("wrong 7", "admin").with(|it| it.password("pw-Admin")),
        Guest::user("wrong 6", "sensor")
            .with(|it| it.password(""))
            .v3(),
        Guest::new("no password").with(|it| it.user("admin")),
        Guest::user("unknown", "only-in-acl"),
        Guest::user("tenant", "default/admin"),
        Guest::new("named anonymous").with(|it| it.user("anonymous").password("none")),
    ];
    let topics = [
        "public/a",
        "guest book",
        "home",
        "home/hall/temperature",
        "home/safe/temperature",
        "living room/lamp",
        "100%/%u",
        "100%/Jane Doe",
        "users/sensor/a",
        "users/sensor/locked",
        "users/site/7/a",
        "users/site/a",
        "users/jo@example.com",
        "users/anonymous/a",
        "users/kühler/a",
        "devices/d1/up",
        "devices/guest/up",
        "news",
        "$app/x",
        "$app/y",
    ];
    let expected = [
        "admin", "d1", "guest", "jane", "mail", "plus", "slash", "umlaut",
    ];
    let facts = compare(&site, &guests, &topics, &expected);
    assert!(facts.contains("queued: d1 gets home from admin"));
    assert!(facts.contains("live: admin gets users/sensor/locked from admin"));
    assert!(!facts.iter().any(|fact| fact.contains("d1 gets home/safe")));
}

#[test]
fn an_acl_without_passwords_trusts_user_names() {
    let site = Site::new("port 1884\nallow_anonymous true\nacl_file acl\n");
    site.write("acl", ACL);
    let guests = [
        Guest::new("admin").with(|it| it.user("admin")),
        Guest::user("other", "other").v3(),
        Guest::new("guest").at(OUTSIDE),
        Guest::user("wildcard", "x#"),
    ];
    let guests = guests.map(|guest| guest.on(Carrier::Tcp, 1884));
    let topics = [
        "public/a",
        "users/other/a",
        "users/*/a",
        "users/other/locked",
        "news",
    ];
    compare(
        &site,
        &guests,
        &topics,
        &["admin", "guest", "other", "wildcard"],
    );
}

#[test]
fn certificates_and_passwords_over_tls() {
    let tls = "certfile server.pem\nkeyfile server.key\ncafile ca.pem\n";
    let conf = format!(
        "password_file passwd\nacl_file acl\nlistener 1883 localhost\nlistener 8883\n{tls}\
         listener 8884\n{tls}require_certificate true\nuse_identity_as_username true\ncrlfile crl.pem\n\
         listener 8885\n{tls}require_certificate true\ntls_version tlsv1.3\nlistener 8084\nprotocol websockets\n{tls}"
    );
    let site = Site::new(&conf);
    site.write("acl", ACL);
    site.write("crl.pem", &site.authority.revoke(&[77]));
    site.add_users("passwd", &["admin", "sensor"]);
    let guests = [
        Guest::user("admin", "admin").on(Carrier::Tls, 8883),
        Guest::user("wss", "sensor").on(Carrier::Wss, 8084),
        Guest::user("both", "sensor").certified("x", 8885),
        Guest::new("listed").certified("Jane Doe", 8884),
        Guest::user("unlisted", "admin")
            .certified("pump-7", 8884)
            .v3(),
        Guest::new("no password").certified("admin", 8885),
        Guest::user("no certificate", "admin").on(Carrier::Tls, 8884),
        Guest::user("outside", "admin").at(OUTSIDE),
        Guest::user("name of a certificate", "pump-7").with(|it| it.password("none")),
        Guest::new("anonymous"),
    ];
    let topics = [
        "home/a/temperature",
        "living room/a",
        "users/pump-7/a",
        "public/a",
        "news",
    ];
    compare(
        &site,
        &guests,
        &topics,
        &["admin", "both", "listed", "unlisted", "wss"],
    );
}

#[test]
fn an_open_local_listener_beside_one_with_passwords() {
    let conf = "per_listener_settings true\nlistener 1883 127.0.0.1\nallow_anonymous true\n\
                listener 1884\npassword_file passwd\nacl_file acl\nuse_username_as_clientid true\n";
    let site = Site::new(conf);
    site.write("acl", ACL);
    site.add_users("passwd", &["sensor"]);
    let guests = [
        Guest::new("local"),
        Guest::user("local named", "any"),
        Guest::user("d1", "sensor").on(Carrier::Tcp, 1884).v3(),
        Guest::user("unknown", "any").on(Carrier::Tcp, 1884),
        Guest::new("anonymous").on(Carrier::Tcp, 1884),
    ];
    let topics = ["home/a", "devices/d1/up", "devices/sensor/up", "other"];
    compare(&site, &guests, &topics, &["d1", "local", "local named"]);
}
