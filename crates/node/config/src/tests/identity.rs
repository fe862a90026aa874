//! Which tenants the config vouches for, and the servers that authenticators may call.

use super::{config, problems, sources};
use crate::internal::{unproved_logins, vouched_tenants};

const RULES: &str = "publish = []\nsubscribe = []\n";
const TLS: &str = "[[listeners]]\nkind = 'tls'\naddress = '127.0.0.1:1'\ncert = 'c'\nkey = 'k'\n";
const HOST: &str = "[[listeners.hosts]]\nname = 'a.example'\ntenant = 'a'\n";

fn jwt(more: &str) -> String {
    format!("[auth.jwt.m]\nkey_file = 'keys.pem'\n{RULES}{more}\n")
}

fn ldap(more: &str) -> String {
    format!("[auth.ldap.m]\nurl = 'ldap://localhost'\n{RULES}{more}\n")
}

fn chain(tenant: &str) -> String {
    format!("[tenants.{tenant}]\nauth = ['m']\n")
}

/// Checks that the config loads, or that its only problem has these words.
#[track_caller]
fn expect(text: &str, words: Option<&str>) {
    match words {
        None => assert!(sources(text).load().is_ok(), "{text}\n{:?}", problems(text)),
        Some(words) => {
            let told = problems(text);
            assert!(
                told.len() == 1 && told[0].contains(words),
                "{text}\n{told:?}"
            );
        }
    }
}

#[test]
fn the_config_vouches_for_the_only_tenant_of_an_authenticator_and_for_those_that_share_it() {
    let (a, b, for_all) = (chain("a"), chain("b"), "[listen]\nauth = ['m']\n");
    let only_for = |tenant| {
        format!("[[listeners]]\naddress = '127.0.0.1:1'\nauth = ['m']\ntenant = '{tenant}'\n")
    };
    for (chains, more, expected) in [
        (a.clone(), "", "a"),
        (format!("{a}{}", only_for("a")), "", "a"),
        (format!("{a}{}", only_for("b")), "", ""),
        (format!("{a}{b}"), "", ""),
        (format!("{a}{for_all}"), "", ""),
        (format!("{for_all}{TLS}{HOST}"), "", ""),
        (format!("{a}{b}"), "shared_by = ['b', 'c']", "b c"),
    ] {
        let config = config(&format!("{chains}{}", jwt(more)));
        let vouched = vouched_tenants(&config, &config.listeners[0], "m");
        let vouched: Vec<_> = vouched.iter().map(ToString::to_string).collect();
        assert_eq!(vouched.join(" "), expected, "{chains}");
    }
    expect(&jwt("shared_by = ['a b']"), Some("shared_by"));
}

#[test]
fn a_host_name_by_which_nobody_could_log_in_is_refused() {
    let closed = Some("listeners.0.hosts.0: nobody can log in");
    let (only, first) = (
        "auth = ['certificate']",
        "auth = ['certificate', 'password']",
    );
    for (keys, more, words) in [
        (only.to_owned(), "", closed),
        (first.to_owned(), "", closed),
        (format!("{first}\nclient_auth = 'optional'"), "", None),
        (
            format!("{only}\ncertificate_tenant = 'organization'"),
            "",
            None,
        ),
        (format!("{only}\ntenant = 'a'"), "", None),
        (String::new(), "[tenants.a]\nauth = ['certificate']", None),
        (
            String::new(),
            "[tenants.a]\nauth = ['certificate']\n[tenants.b]\nauth = ['certificate']",
            closed,
        ),
    ] {
        expect(
            &format!("{TLS}client_ca = 'ca'\n{keys}\n{HOST}{more}"),
            words,
        );
    }
    for (dn, words) in [("uid=%u", closed), ("uid=%u,o=%t", None)] {
        let method = ldap(&format!("user_dn = '{dn}'"));
        expect(&format!("{TLS}auth = ['m']\n{HOST}{method}"), words);
    }
}

#[test]
fn a_directory_that_proves_no_tenant_serves_one_unless_it_is_shared() {
    let closed = Some("auth: the authenticator m admits nobody");
    for (tenants, keys, words) in [
        (["a", "default"], "user_dn = 'uid=%u'", closed),
        (
            ["a", "b"],
            "user_dn = 'uid=%u'\nshared_by = ['a', 'b']",
            None,
        ),
        (["a", "b"], "user_dn = 'uid=%u,o=%t'", None),
        (["a", "A"], "user_dn = 'uid=%u,o=%t'", closed),
    ] {
        expect(&(tenants.map(chain).concat() + &ldap(keys)), words);
    }
}

#[test]
fn an_entry_of_a_directory_has_one_name() {
    let search = "search_base = 'o=a'\nsearch_filter = '(|(uid=%u)(mail=%u))'";
    expect(&ldap(search), Some("add for example name_attribute"));
    expect(&ldap(&format!("{search}\nname_attribute = 'uid'")), None);
    expect(&ldap("user_dn = '%u'"), Some("several names"));
    expect(&ldap("user_dn = '%u@example.com'"), None);
}

#[test]
fn a_server_on_another_machine_needs_tls_unless_the_key_says_otherwise() {
    for (section, key, scheme, more) in [
        ("http", "url", "http", String::new()),
        ("jwt", "jwks_url", "http", RULES.to_owned()),
        ("jwt", "issuer", "http", RULES.to_owned()),
        (
            "ldap",
            "url",
            "ldap",
            format!("{RULES}user_dn = 'uid=%u'\n"),
        ),
    ] {
        let text = |rest| format!("[auth.{section}.m]\n{more}{key} = '{scheme}{rest}\n");
        expect(&text("://a.example'"), Some("add allow_insecure = true"));
        for rest in [
            "s://a.example'",
            "://[::1]'",
            "://a.example'\nallow_insecure = true",
        ] {
            expect(&text(rest), None);
        }
    }
    let starttls = "[auth.ldap.m]\nurl = 'ldap://a.example'\nstarttls = true\nuser_dn = 'uid=%u'";
    expect(&format!("{starttls}\n{RULES}"), None);
}

#[test]
fn logins_that_may_lack_a_proof_are_listed_for_the_upgrade() {
    let (both, http) = (
        chain("a") + &chain("b"),
        "[auth.http.m]\nurl = 'http://localhost'\n",
    );
    let optional = "client_ca = 'ca'\nclient_auth = 'optional'\nauth = ['certificate', 'password']";
    for (text, count) in [
        (chain("a") + &jwt(""), 0),
        (both.clone() + &jwt(""), 2),
        (both + &jwt("required_claims = ['exp', 'tenant']"), 0),
        (format!("{TLS}auth = ['m']\n{HOST}{}", jwt("")), 1),
        (format!("{TLS}{optional}\n{HOST}"), 1),
        (chain("a") + http, 0),
        (format!("[listen]\nauth = ['m']\n{http}"), 1),
    ] {
        assert_eq!(unproved_logins(&config(&text)).len(), count, "{text}");
    }
}
