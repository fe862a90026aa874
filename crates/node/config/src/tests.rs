use std::path::{Path, PathBuf};

use bifrust_model::{Settings, TenantName};

use super::*;
use crate::memory::Memory;

mod file;
mod identity;
mod listeners;
mod network;
mod oidc;

fn sources(text: &str) -> Sources {
    Sources {
        file: Some((PathBuf::from("b.toml"), text.to_owned())),
        ..Sources::default()
    }
}

fn config(text: &str) -> Config {
    sources(text).load().unwrap().config
}

fn problems(text: &str) -> Vec<String> {
    let problems = sources(text).load().unwrap_err();
    problems.0.iter().map(ToString::to_string).collect()
}

fn with_environment(pairs: &[(&str, &str)]) -> Sources {
    Sources {
        environment: pairs
            .iter()
            .map(|(name, value)| (String::from(*name), String::from(*value)))
            .collect(),
        ..Sources::default()
    }
}

#[test]
fn the_environment_overrides_the_file_and_flags_override_both() {
    let mut sources = with_environment(&[
        ("BIFRUST__LISTEN__TCP", "127.0.0.1:1"),
        ("BIFRUST__SETTINGS__MAX_INFLIGHT", "7"),
        ("BIFRUST__SETTINGS__MAXTOPICLEVELS", "9"),
        ("BIFRUST__TENANTS__acme__SETTINGS__MAXINFLIGHT", "8"),
        ("BIFRUST_PASSWORD", "not a key"),
    ]);
    sources.file = Some((
        PathBuf::from("b.toml"),
        "[listen]\ntcp = \"127.0.0.1:5\"\nws = \"127.0.0.1:6\"\n".to_owned(),
    ));
    sources.flags.ws = Some("off".to_owned());
    let config = sources.load().unwrap().config;
    assert_eq!(config.listeners.len(), 1);
    assert_eq!(config.listeners[0].address.port(), 1);
    assert_eq!(
        (
            config.settings.max_inflight,
            config.settings.max_topic_levels
        ),
        (7, 9)
    );
    assert_eq!(
        config.tenants[&TenantName::new("acme").unwrap()].max_inflight,
        8
    );
}

#[test]
fn mistakes_in_the_environment_and_in_flags_are_told() {
    let mut sources = with_environment(&[
        ("BIFRUST__LISTEN__TPC", "127.0.0.1:1"),
        ("BIFRUST__LIMITS__SHARDS", "many"),
        ("BIFRUST__DATA_FILE", "/nowhere/at/all"),
    ]);
    sources.flags.api = Some("8091".to_owned());
    let problems = sources.load().unwrap_err().to_string();
    for expected in [
        "environment BIFRUST__LISTEN__TPC: matches no config key; did you mean \
         BIFRUST__LISTEN__TCP?",
        "environment BIFRUST__LIMITS__SHARDS: limits.shards: \"many\" is not a whole number",
        "environment BIFRUST__DATA_FILE: data: /nowhere/at/all cannot be read",
        "--api: api.address: \"8091\" is not an address; did you mean \"0.0.0.0:8091\", or \
         \"127.0.0.1:8091\"",
    ] {
        assert!(
            problems.contains(expected),
            "{expected}\nnot in\n{problems}"
        );
    }
}

#[test]
fn empty_variables_count_as_not_set() {
    let mut sources = with_environment(&[
        ("BIFRUST__LISTEN__TCP", ""),
        ("BIFRUST__LIMITS__SHARDS", ""),
        ("BIFRUST__LOG__CONNECTIONS", ""),
        ("BIFRUST__CLUSTER__KEY", ""),
        ("BIFRUST__DATA_FILE", ""),
    ]);
    let loaded = sources.load().unwrap();
    assert_eq!(loaded.config.listeners[0].address.port(), 1883);
    let warnings: Vec<_> = loaded.warnings.0.iter().map(ToString::to_string).collect();
    let expected = "environment BIFRUST__LISTEN__TCP, BIFRUST__LIMITS__SHARDS, BIFRUST__LOG__CONNECTIONS, \
                    BIFRUST__CLUSTER__KEY, BIFRUST__DATA_FILE: empty, counts as not set";
    assert_eq!(warnings.last().unwrap(), expected);
    // The value in the file stays in force.
    sources.file = Some((
        "b.toml".into(),
        "[listen]\ntcp = \"127.0.0.1:7\"".to_owned(),
    ));
    let config = sources.load().unwrap().config;
    assert_eq!(config.listeners[0].address.port(), 7);
    // Without these keys the node would admit more clients.
    for name in [
        "LISTEN__CLIENT_CA",
        "LISTEN__CLIENT_CRL",
        "LISTEN__CLIENT_CRL_FILE",
    ] {
        let sources = with_environment(&[(&format!("BIFRUST__{name}"), "")]);
        assert!(sources.load().is_err(), "{name}");
    }
    // An unknown name is a mistake even if the variable is empty.
    assert!(
        with_environment(&[("BIFRUST__LISTEN__TPC", "")])
            .load()
            .is_err()
    );
}

#[test]
fn a_value_may_be_in_a_file_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("secret");
    std::fs::write(&path, "/from/file\n").unwrap();
    let path = path.to_str().unwrap();
    let sources = with_environment(&[("BIFRUST__AUTH__FILE_FILE", path)]);
    let config = sources.load().unwrap().config;
    assert_eq!(config.auth.file, Path::new("/from/file"));
}

#[test]
fn nothing_said_gives_the_defaults() {
    let config = Sources::default().load().unwrap().config;
    let addresses: Vec<_> = config
        .listeners
        .iter()
        .map(|l| l.address.to_string())
        .collect();
    assert_eq!(addresses, ["127.0.0.1:1883", "127.0.0.1:8083"]);
    assert_eq!(config.api.unwrap().to_string(), "127.0.0.1:8091");
    assert_eq!(config.settings, Settings::default());
    assert_eq!(config.auth.file, config.data.join("users.toml"));
    assert!(!config.is_dev);
}

#[test]
fn development_mode_has_the_settings_of_production() {
    let mut sources = Sources::default();
    sources.flags.is_dev = true;
    assert_eq!(sources.load().unwrap().config.settings, Settings::default());
}

#[test]
fn a_new_listener_equals_one_of_the_config() {
    let loaded = &config("").listeners[0];
    let new = crate::Listener::new(loaded.transport, loaded.address);
    assert_eq!(format!("{new:?}"), format!("{loaded:?}"));
}

#[test]
fn development_mode_is_loopback_only() {
    let mut sources = Sources::default();
    sources.flags.is_dev = true;
    let config = sources.load().unwrap().config;
    assert!(config.is_dev);
    assert!(
        config
            .listeners
            .iter()
            .all(|l| l.address.ip().is_loopback())
    );

    sources.flags.tcp = Some("0.0.0.0:1883".to_owned());
    let problems = sources.load().unwrap_err().to_string();
    assert!(
        problems.contains("--tcp: listen.tcp: 0.0.0.0:1883 is not a loopback"),
        "{problems}"
    );

    sources.flags.is_dev_insecure = true;
    assert!(sources.load().unwrap().config.is_dev);
}

#[test]
fn every_key_is_documented() {
    let all = documented();
    assert!(
        all.iter()
            .all(|key| !key.help.is_empty() && !key.takes.is_empty())
    );
    assert!(all.iter().any(|key| key.key == "settings.MaxTopicLength"));
}

#[test]
fn defaults_are_told_as_a_file_would_say_them() {
    let all = documented();
    let default = |name: &str| {
        let key = all.iter().find(|key| key.key == name);
        key.and_then(|key| key.default.as_deref())
    };
    assert_eq!(default("listen.tcp"), Some("\"localhost:1883\""));
    assert_eq!(default("limits.stop_seconds"), Some("10"));
    assert_eq!(default("listen.auth"), Some("[\"password\"]"));
    assert_eq!(default("listeners.[].auth"), Some("as listen.auth"));
    assert_eq!(
        default("listeners.[].max_connections"),
        Some("as limits.max_connections")
    );
    assert_eq!(default("listeners.[].kind"), Some("\"tcp\""));
    assert_eq!(default("settings.MaxTopicLevels"), Some("256"));
    let told = all
        .iter()
        .filter(|key| key.key.starts_with("settings."))
        .all(|key| key.default.is_some());
    assert!(told);
}

#[test]
fn sizes_may_have_a_unit_and_divide_the_memory() {
    let memory = |text: &str| config(text).memory;
    let set = memory("[limits]\nshards = 2\nmemory_limit = \"768MiB\"\n");
    assert_eq!(set, Memory::divide(768 << 20, 2));
    assert_eq!(
        memory("[limits]\nshards = 2\nmemory_limit = 805306368\n"),
        set
    );
    let sources = with_environment(&[("BIFRUST__LIMITS__MEMORY_LIMIT", "1GiB")]);
    let limit = sources.load().unwrap().config.memory.limit;
    assert_eq!(limit, 1 << 30);
    let told = problems("[limits]\nmemory_limit = \"1MiB\"\n");
    let expected = "b.toml:2: limits.memory_limit: \"1MiB\" is 1048576 bytes, which is out of range; \
                    expected bytes from 134217728 to 1099511627776, or a size such as \"1GB\"";
    assert_eq!(told, [expected]);
}

#[test]
fn settings_and_keys_take_the_units_that_fit_them() {
    let mut sources = sources(
        "[limits]\nstop_seconds = '2m'\n[settings]\nMaxUserPayloadBytes = '4MB'\nInBoundBandWidth = '1KB'\n",
    );
    sources.environment = with_environment(&[
        ("BIFRUST__SETTINGS__MAXSESSIONEXPIRYSECONDS", "30d"),
        ("BIFRUST__SETTINGS__V3SESSIONEXPIRYSECONDS", "60"),
        ("BIFRUST__CLUSTER__BIND", "127.0.0.1:1"),
        ("BIFRUST__CLUSTER__KEY", "a secret of some length"),
        ("BIFRUST__CLUSTER__SUSPICION_MS", "5s"),
    ])
    .environment;
    let config = sources.load().unwrap().config;
    assert_eq!(config.limits.stop_seconds, 120);
    assert_eq!(config.cluster.unwrap().times.suspicion.as_secs(), 5);
    let expected = Settings::default().with(|it| {
        it.max_user_payload_bytes = 4 << 20;
        it.in_bound_band_width = 1024;
        it.max_session_expiry_seconds = 30 * 86_400;
        it.v3_session_expiry_seconds = Some(60);
    });
    assert_eq!(config.settings, expected);
    for (line, expected) in [
        ("MaxLastWillBytes = '30d'", "\"30d\" is not a size"),
        ("MaxKeepAliveSeconds = '4MB'", "\"4MB\" is not a duration"),
        ("MaxKeepAliveSeconds = '1d'", "86400 seconds, which is out"),
        ("MaxTopicLevels = '4MB'", "this key takes no unit"),
    ] {
        let told = problems(&format!("[settings]\n{line}\n"));
        assert!(told[0].contains(expected), "{told:?}");
    }
}

#[test]
fn a_part_that_is_set_itself_takes_that() {
    let text = "[limits]\nmemory_limit = \"256MiB\"\n[storage]\ncache_bytes = \"64MiB\"\n";
    let loaded = sources(text).load().unwrap();
    assert_eq!(loaded.config.storage.cache_bytes, 64 << 20);
    let told: Vec<_> = loaded.warnings.0.iter().map(ToString::to_string).collect();
    assert_eq!(told.len(), 1, "{told:?}");
    assert!(told[0].starts_with("b.toml:4: storage.cache_bytes: 67108864 is more than the share"));
}
