//! The LDAP method, against Debian's OpenLDAP.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::slapd::{Slapd, person};
use bifrust_e2e::{Broker, Client, Version};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::auth_methods::{Bed, NOT_AUTHORIZED, UNAVAILABLE, WRONG, login, publish, wait_until};

const USER_DN: &str = "user_dn = \"uid=%u,ou=default,dc=test\"";
const SEARCH: &str = "search_base = \"ou=%t,dc=test\"\nsearch_filter = \"(&(uid=%u)(businessCategory=mqtt))\"\n\
                      bind_dn = \"cn=admin,dc=test\"\nbind_password = \"admin\"";

/// A directory in which all passwords are `secret`.
fn directory() -> Slapd {
    let mut text = String::new();
    let member = "businessCategory: mqtt\n";
    for (name, tenant, more) in [
        ("bob", "default", member),
        ("a\\,b", "default", member),
        (
            "old",
            "default",
            "businessCategory: mqtt\npwdChangedTime: 20200101000000Z\n",
        ),
        (
            "locked",
            "default",
            "businessCategory: mqtt\npwdAccountLockedTime: 000001010000Z\n",
        ),
        ("clerk", "default", ""),
        (
            "twin1",
            "default",
            "businessCategory: mqtt\nuid: twin\nuid: twin1\n",
        ),
        (
            "twin2",
            "default",
            "businessCategory: mqtt\nuid: twin\nuid: twin2\n",
        ),
        ("eve", "acme", member),
    ] {
        text += &person(name, tenant, more);
    }
    Slapd::start(&text)
}

/// Users may publish to `users/NAME`.
const RULES: &str = "publish = [\"users/%u\"]\nsubscribe = []";

fn bed_with(slapd: &Slapd, more: &str) -> Bed {
    let url = format!("ldap://{}", slapd.plain);
    Bed::new(
        &["dir"],
        &format!("[auth.ldap.dir]\nurl = {url:?}\n{RULES}\n{more}\n"),
    )
}

#[test]
fn a_bind_tells_right_from_wrong_and_expired_passwords() {
    let slapd = directory();
    for entry in [USER_DN, SEARCH] {
        let mut bed = bed_with(&slapd, &format!("{entry}\ntimeout_ms = 30000"));
        let mut bob = bed.broker.connect(&login("bob", "secret"));
        assert_eq!(
            [
                publish(&mut bob, "users/bob"),
                publish(&mut bob, "users/eve")
            ],
            [0, NOT_AUTHORIZED]
        );
        assert_eq!(bed.code(&login("bob", "secret")), 0);
        assert_eq!(
            bed.broker
                .metric("bifrust_auth_requests_total{method=\"dir\"}"),
            1.0
        );
        assert_eq!(bed.code(&login("a,b", "secret")), 0, "the name is escaped");
        for (user, password, code, reason) in [
            ("bob", "wrong", WRONG, "dir: the directory refuses"),
            ("bob", "", WRONG, "dir: the password is missing, empty"),
            (
                "old",
                "secret",
                NOT_AUTHORIZED,
                "dir: the password has expired",
            ),
            (
                "locked",
                "secret",
                NOT_AUTHORIZED,
                "dir: the account is locked",
            ),
        ] {
            bed.expect_refusal(&login(user, password), "default", code, reason);
        }
        for user in ["nobody", "bo*", "bob)(uid=bob", "eve", "%t", "\\"] {
            assert_eq!(bed.code(&login(user, "secret")), WRONG, "{user}");
        }
        assert_eq!(
            bed.broker
                .metric("bifrust_auth_request_failures_total{method=\"dir\"}"),
            0.0
        );
        if entry == USER_DN {
            bed.expect_refusal(
                &login("acme/bob", "secret"),
                "acme",
                NOT_AUTHORIZED,
                "do not prove the tenant",
            );
        } else {
            let _eve = bed.broker.connect(&login("acme/eve", "secret"));
            assert_eq!(bed.users("acme"), ["eve"]);
            assert_eq!(bed.code(&login("ACME/eve", "secret")), NOT_AUTHORIZED);
            assert_eq!(bed.code(&login("acme/bob", "secret")), WRONG);
            bed.expect_refusal(
                &login("clerk", "secret"),
                "default",
                WRONG,
                "finds no entry",
            );
            bed.expect_refusal(
                &login("twin", "secret"),
                "default",
                WRONG,
                "finds several entries",
            );
        }
        bed.expect_others_served();
    }
    let bed = bed_with(&slapd, &SEARCH.replace("\"admin\"", "\"outdated\""));
    bed.expect_refusal(
        &login("bob", "secret"),
        "default",
        UNAVAILABLE,
        "the bind for the search failed",
    );
}

#[test]
fn tls_accepts_only_a_certificate_of_the_configured_authority() {
    let slapd = directory();
    let (right, other) = (
        slapd.folder.path().join("ca.pem"),
        slapd.folder.path().join("other.pem"),
    );
    fs::write(&other, Authority::new("other").pem()).unwrap();
    let servers = [
        format!("url = \"ldaps://{}\"", slapd.tls),
        format!("url = \"ldap://{}\"\nstarttls = true", slapd.plain),
    ];
    for server in servers {
        let bed = |ca_file| {
            let config = format!(
                "[auth.ldap.dir]\n{server}\n{USER_DN}\n{RULES}\ntimeout_ms = 30000\nca_file = {ca_file:?}"
            );
            Bed::new(&["dir"], &config)
        };
        bed(&right).broker.connect(&login("bob", "secret"));
        bed(&other).expect_refusal(
            &login("bob", "secret"),
            "default",
            UNAVAILABLE,
            "invalid peer certificate",
        );
    }
}

#[test]
fn the_authorities_of_the_system_are_read_like_other_pem_files() {
    let slapd = directory();
    let right = fs::read_to_string(slapd.folder.path().join("ca.pem")).unwrap();
    let (file, other) = (
        slapd.folder.path().join("system.pem"),
        Authority::new("other").pem(),
    );
    let config = format!(
        "[listen]\nauth = [\"dir\"]\n[auth.ldap.dir]\nurl = \"ldaps://{}\"\n{USER_DN}\n{RULES}\ntimeout_ms = 30000",
        slapd.tls
    );
    for (before, code) in [("\u{feff}", 0), ("#", UNAVAILABLE)] {
        fs::write(&file, format!("{other}{before}{right}")).unwrap();
        let builder = Broker::builder().strict().config(&config).nodes(1);
        let broker = builder
            .env("SSL_CERT_FILE", file.display().to_string())
            .start();
        let connect = login("bob", "secret");
        assert_eq!(
            Client::dial(broker.tcp(), connect.version).greet(&connect),
            code
        );
    }
}

#[test]
fn a_directory_that_is_slow_down_or_no_directory_refuses_until_it_is_back() {
    let mut slapd = directory();
    let more = "timeout_ms = 1500\ncache_seconds = 0\nconcurrency = 1\nbreaker_failures = 6\nbreaker_seconds = 1";
    let mut bed = bed_with(&slapd, &format!("{USER_DN}\n{more}"));
    let bob = || login("bob", "secret");
    let mut connected = bed.broker.connect(&bob());
    slapd.restart();
    assert_eq!(bed.code(&bob()), 0, "a lost connection is replaced");

    let directory = Pid::from_child(&slapd.child);
    kill_process(directory, Signal::STOP).unwrap();
    // On a busy machine, its threads can still answer after the signal was sent.
    waitpid(Some(directory), WaitOptions::UNTRACED).unwrap();
    bed.expect_refusal(
        &bob(),
        "default",
        UNAVAILABLE,
        "dir: no response within 1500 ms",
    );
    slapd.kill();
    bed.expect_refusal(&bob(), "default", UNAVAILABLE, "Connection refused");
    // An answer of another protocol, a message without a result, and a result without its fields.
    let answers: [&[u8]; 3] = [
        b"HTTP/1.1 200 OK\r\n\r\n",
        &[0x30, 3, 2, 1, 1],
        &[0x30, 5, 2, 1, 1, 0x61, 0],
    ];
    let listener = TcpListener::bind(slapd.plain).unwrap();
    let impostor = std::thread::spawn(move || {
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            assert_ne!(stream.read(&mut [0; 1024]).unwrap(), 0);
            stream.write_all(answer).unwrap();
        }
    });
    for _ in answers {
        assert_eq!(bed.code(&bob()), UNAVAILABLE);
    }
    impostor.join().unwrap();
    assert_eq!(bed.code(&bob()), UNAVAILABLE);
    assert_eq!(
        bed.broker
            .metric("bifrust_auth_breaker_open{method=\"dir\"}"),
        1.0
    );
    assert_eq!(publish(&mut connected, "users/bob"), 0);
    bed.expect_others_served();
    slapd.restart();
    wait_until("the breaker closes", || bed.code(&bob()) == 0);
}

/// A load balancer that forgets a connection after this time without a request, and tells neither side.
fn forgetful_proxy(to: SocketAddr, idle_max: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let relay = move |mut client: TcpStream| -> std::io::Result<u64> {
        let mut server = TcpStream::connect(to)?;
        let (mut answers, mut back) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut answers, &mut back));
        client.set_read_timeout(Some(idle_max))?;
        let _ = std::io::copy(&mut client, &mut server); // Ends with the time limit.
        client.set_read_timeout(None)?;
        std::io::copy(&mut client, &mut std::io::sink())
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || relay(client));
        }
    });
    address
}

#[test]
fn no_login_is_refused_after_a_load_balancer_has_dropped_idle_connections() {
    let slapd = directory();
    let idle_max = Duration::from_secs(2);
    let proxy = forgetful_proxy(slapd.plain, idle_max);
    let config = format!(
        "[auth.ldap.dir]\nurl = \"ldap://{proxy}\"\n{USER_DN}\n{RULES}\ncache_seconds = 0\ntimeout_ms = 4000"
    );
    let bed = Bed::new(&["dir"], &config);
    let address = bed.broker.tcp();
    let many = || {
        let log_in = move || Client::dial(address, Version::V5).greet(&login("bob", "secret"));
        [(); 12]
            .map(|()| std::thread::spawn(log_in))
            .map(|it| it.join().unwrap())
    };
    assert_eq!(many(), [0; 12]);
    std::thread::sleep(idle_max + Duration::from_millis(500));
    assert_eq!(many(), [0; 12], "{}", bed.broker.log());
}

#[test]
fn all_spellings_of_a_name_are_the_user_that_the_entry_names() {
    let slapd = directory();
    for entry in [USER_DN, SEARCH] {
        let bed = bed_with(&slapd, &format!("{entry}\nname_attribute = \"UID\""));
        // The last one comes from the cache.
        let _clients =
            ["bob ", "BOB", "ｂｏｂ", "BOB"].map(|name| bed.broker.connect(&login(name, "secret")));
        let mut users = bed.users("default");
        users.sort();
        assert_eq!(users, ["bob", "bob", "bob", "bob", "local"]);
        bed.expect_refusal(
            &login("twin1", "secret"),
            "default",
            WRONG,
            "several values",
        );
    }
}

#[test]
fn without_an_attribute_all_spellings_of_a_name_are_one_user() {
    let slapd = directory();
    let bed = bed_with(&slapd, &format!("{USER_DN}\ntimeout_ms = 30000"));
    let _clients = ["bob ", "BOB"].map(|name| bed.broker.connect(&login(name, "secret")));
    let mut users = bed.users("default");
    users.sort();
    assert_eq!(users, ["bob", "bob", "local"]);
    bed.expect_refusal(
        &login("ｂｏｂ", "secret"),
        "default",
        WRONG,
        "set name_attribute",
    );

    let own = serde_json::json!({"password": "another", "publish": []});
    bifrust_e2e::Api::of(&bed.broker)
        .put("/v1/tenants/default/users/bob", &own)
        .ok();
    bed.expect_refusal(
        &login("BOB", "secret"),
        "default",
        WRONG,
        "hides the directory's",
    );
}

#[test]
fn the_reason_of_the_directory_reaches_the_operator() {
    let slapd = directory();
    let bed = bed_with(&slapd, &SEARCH.replace("ou=%t", "ou=misspelt"));
    bed.expect_refusal(
        &login("bob", "secret"),
        "default",
        WRONG,
        "does not exist or may not be read (rc=32",
    );
}
