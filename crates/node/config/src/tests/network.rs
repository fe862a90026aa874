//! What a config shows to the network.

use bifrust_api::{MetricsAccess, MetricsToken};

use super::*;

const CLUSTER: &str =
    "[cluster]\nbind = '127.0.0.1:8092'\nkey = 'a secret of some length'\nexpect = 1\n";

#[test]
fn only_localhost_takes_both_loopback_addresses() {
    let ports = |text: &str| {
        let mut ports = Vec::from_iter(config(text).localhost.iter().map(|it| it.port()));
        ports.sort_unstable();
        ports
    };
    assert_eq!(ports(""), [1883, 8083, 8091]);
    let named = "[listen]\ntcp = '127.0.0.1:1'\nws = 'localhost:2'\n[api]\naddress = 'off'\n\
                 [[listeners]]\naddress = 'localhost:3'\n";
    assert_eq!(ports(named), [2, 3]);
    assert_eq!(
        ports("[[listeners]]\naddress = '[::1]:1883'\n"),
        [8083, 8091]
    );
    assert!(problems("[listen]\ntcp = 'localhost:x'\n")[0].contains("is not an address"));
}

#[test]
fn a_cluster_and_an_old_folder_need_both_plain_addresses() {
    let missing = |text: &str, has_old_data| {
        let problems = internal::check_addresses(&config(text), has_old_data).err();
        Vec::from_iter(problems.unwrap_or_default().0.into_iter().map(|it| it.key))
    };
    let both = ["listen.tcp", "listen.ws"];
    assert!(missing("", false).is_empty());
    assert_eq!(missing("", true), both);
    assert_eq!(missing(CLUSTER, false), both);
    assert_eq!(missing("[listen]\ntcp = '0.0.0.0:1883'\n", true), both[1..]);
    assert!(missing("[listen]\ntcp = 'localhost:1883'\nws = 'off'\n", true).is_empty());
    assert!(missing(&format!("{CLUSTER}roles = ['store']\n"), true).is_empty());

    let mut dev = sources(CLUSTER);
    dev.flags.is_dev = true;
    assert!(internal::check_addresses(&dev.load().unwrap().config, true).is_ok());
    let mut embedded = config(CLUSTER);
    embedded.listeners = vec![Listener::new(Transport::Tcp, ([10, 0, 0, 1], 1883).into())];
    assert!(internal::check_addresses(&embedded, true).is_ok());
}

#[test]
fn metrics_have_a_token_or_are_public_but_not_both() {
    const TOKEN: &str = "0123456789abcdef";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{TOKEN}\r\n")).unwrap();
    let inline = format!("metrics_token = '{TOKEN}'\n");
    let in_file = format!("metrics_token_file = {:?}\n", file.path());
    let access = |lines: &str| config(&format!("[api]\n{lines}")).api_access.metrics;
    let token = MetricsAccess::Token(MetricsToken::new(TOKEN).unwrap());
    assert_eq!(access(""), MetricsAccess::Loopback);
    assert_eq!(access("public_metrics = true"), MetricsAccess::Public);
    assert_eq!(access(&inline), token);
    assert_eq!(access(&in_file), token);
    for (lines, expected) in [
        (format!("{inline}{in_file}"), "api.metrics_token is set too"),
        (
            format!("{in_file}public_metrics = true"),
            "api.metrics_token_file is set too",
        ),
        ("metrics_token = 'short'".to_owned(), "at least 16"),
        (format!("metrics_token_file = '{TOKEN}'"), "cannot be read"),
    ] {
        let told = problems(&format!("[api]\n{lines}")).concat();
        assert!(told.contains(expected) && !told.contains(TOKEN), "{told}");
    }
}

#[test]
fn a_listener_needs_no_password_if_any_of_its_chains_has_anonymous() {
    for (lines, expected) in [
        ("", false),
        ("auth = ['password', 'anonymous']", true),
        ("[tenants.a]\nauth = ['anonymous']", true),
    ] {
        let config = config(&format!("[listen]\nallowed_origins = ['*']\n{lines}"));
        assert_eq!(
            config.needs_no_password(&config.listeners[0]),
            expected,
            "{lines}"
        );
    }
}
