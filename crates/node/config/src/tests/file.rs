//! The config file: its keys, and the mistakes in it that are reported.

use super::*;

#[test]
fn a_full_file_is_read() {
    let config = config(
        r#"
data = "/d"
[listen]
tcp = "127.0.0.1:0"
ws = "off"
[[listeners]]
kind = "ws"
address = "[::1]:9001"
tenant = "acme"
max_connections = 10
[api]
address = "off"
[log]
format = "json"
level = "debug"
connections = true
[auth]
file = "/u.toml"
threads = 3
[limits]
connect_timeout_seconds = 20
[settings]
MaxInflight = 10
RetainMessageMatchLimit = 0x10
[tenants.acme.settings]
MaxInflight = 20
QoS0OfflineQueue = true
ForbiddenPublishV3 = "ack"
[tenants."a.b".settings]
RetainMessageMatchLimit = "none"
"#,
    );
    assert_eq!(config.listeners.len(), 2);
    let further = &config.listeners[1];
    assert_eq!(further.transport, Transport::Ws);
    assert_eq!(further.tenant.as_ref().unwrap().as_str(), "acme");
    assert_eq!(further.max_connections, 10);
    assert_eq!(config.api, None);
    assert_eq!(config.log.format, LogFormat::Json);
    assert!(config.log.has_connections);
    assert_eq!(config.auth.threads, 3);
    assert_eq!(config.limits.connect_timeout_seconds, 20);
    assert_eq!(config.settings.max_inflight, 10);
    let tenant = |name: &str| &config.tenants[&TenantName::new(name).unwrap()];
    assert_eq!(tenant("acme").max_inflight, 20);
    assert!(tenant("acme").qos0_offline_queue);
    assert_eq!(tenant("acme").retain_message_match_limit, Some(16));
    assert_eq!(tenant("a.b").max_inflight, 10);
    assert_eq!(tenant("a.b").retain_message_match_limit, None);
}

#[test]
fn a_limit_takes_a_unit_or_none_and_a_tenant_inherits_each_setting() {
    let text = "[settings]\nMaxQueuedExpirySeconds = \"1h\"\nBindClientIds = true\n\
                [tenants.acme.settings]\nMaxQueuedExpirySeconds = \"none\"\nTelemetryBeatMilliseconds = \"50ms\"\n";
    let sources = crate::Sources {
        file: Some(("b.toml".into(), text.to_owned())),
        ..crate::Sources::default()
    };
    let config = sources.load().unwrap().config;
    assert_eq!(config.settings.max_queued_expiry_seconds, Some(3600));
    let acme = config.tenants.values().next().unwrap();
    assert_eq!(acme.max_queued_expiry_seconds, None);
    assert_eq!(acme.telemetry_beat_ms, Some(50));
    assert!(acme.bind_client_ids);
}

#[test]
fn every_mistake_is_told_with_its_line_its_key_and_what_is_right() {
    let told = problems(
        r#"dta = "/d"
[listen]
tcp = "*:1883"
ws = 8083
[log]
level = "inf"
[limits]
shards = 0
connect_timeout_seconds = "10"
[settings]
MaxTopicLenght = 5
MaxClientIdLength = 22
MaxLastWillBytes = 2000000
max_connections = 1
[tenants."a b".settings]
MaxInflight = 1
[tenants.acme]
MaxInflight = 1
[[listeners]]
kind = "tpc"
[log]
"#,
    );
    let expected = [
        "b.toml:1: dta: is not a known key; did you mean data?",
        "b.toml:3: listen.tcp: \"*:1883\" is not an address; did you mean \"0.0.0.0:1883\"?",
        "b.toml:4: listen.ws: 8083 is a number; expected \"ADDRESS:PORT\" or \"off\"",
        "b.toml:6: log.level: \"inf\" is not valid; expected \"error\", \"warn\", \"info\", \
         \"debug\" or \"trace\"; did you mean \"info\"?",
        "b.toml:8: limits.shards: 0 is out of range; expected a whole number from 1 to 64",
        "b.toml:9: limits.connect_timeout_seconds: \"10\" has no unit; add one, or write the number \
         without quotes",
        "b.toml:11: settings.MaxTopicLenght: is not a known key; did you mean MaxTopicLength?",
        "b.toml:12: settings.MaxClientIdLength: 22 is out of range; expected bytes from 23 to 8192, \
         or a size such as \"4KB\"",
        "b.toml:13: settings.MaxLastWillBytes: MaxLastWillBytes is 2000000 and must not be above \
         MaxUserPayloadBytes, which is 1048576; lower the first or raise the second",
        "b.toml:14: settings.max_connections: is not a known key here; there is \
         limits.max_connections",
        "b.toml:15: tenants.a b: \"a b\" is not a tenant name: use 1 to 64 characters of A-Z a-z \
         0-9 . _ -, and begin with a letter or digit",
        "b.toml:18: tenants.acme.MaxInflight: is not a known key here; there is \
         tenants.acme.settings.MaxInflight",
        "b.toml:19: listeners.0: has no address; add for example address = \"127.0.0.1:1884\"",
        "b.toml:20: listeners.0.kind: \"tpc\" is not valid; expected \"tcp\", \"tls\", \"ws\" or \
         \"wss\"; did you mean \"tcp\"?",
        "b.toml:21: log: appears a second time; keep only one",
    ];
    assert_eq!(told, expected);
}

#[test]
fn broken_toml_is_told_with_its_line_beside_other_mistakes() {
    let told = problems("[listen]\ntcp = = 5\n[log]\nlevel = 1\n");
    assert!(
        told.iter().any(|line| line.starts_with("b.toml:2: ")),
        "{told:?}"
    );
    assert!(
        told.iter()
            .any(|line| line.starts_with("b.toml:4: log.level")),
        "{told:?}"
    );
}

#[test]
fn contradictions_of_a_tenant_name_the_tenants_line() {
    let told = problems(
        "[settings]\nMaxUserPayloadBytes = 2048\nMaxLastWillBytes = 2000\n\
         [tenants.acme.settings]\nMaxLastWillBytes = 4096\n",
    );
    assert_eq!(told.len(), 1, "{told:?}");
    assert!(told[0].starts_with("b.toml:5: tenants.acme.settings.MaxLastWillBytes: "));
}

#[test]
fn settings_without_effect_are_warned_of() {
    let loaded = sources("[settings]\nMaxResendTimes = 5\n[api]\naddress = \"0.0.0.0:1\"\n")
        .load()
        .unwrap();
    let told: Vec<_> = loaded.warnings.0.iter().map(ToString::to_string).collect();
    assert_eq!(told.len(), 2, "{told:?}");
    for start in [
        "b.toml:2: settings.MaxResendTimes: ",
        "b.toml:4: api.address: ",
    ] {
        assert!(told.iter().any(|it| it.starts_with(start)), "{told:?}");
    }
}

#[test]
fn the_memory_limit_follows_the_ceiling_or_gets_a_warning() {
    for (line, mib, is_warned) in [("", 256, false), ("memory_limit = \"1GiB\"", 1024, true)] {
        let text = format!("[limits]\nmemory_ceiling = \"512MiB\"\n{line}");
        let loaded = sources(&text).load().unwrap();
        let mut warnings = loaded.warnings.0.iter();
        assert_eq!(
            warnings.any(|it| it.key == "limits.memory_limit"),
            is_warned
        );
        assert_eq!(loaded.config.memory.limit, mib << 20);
    }
}

#[test]
fn the_default_memory_limit_gets_a_warning_only_where_no_limit_fits() {
    for (mib, is_warned) in [(100, true), (128, false), (200, false), (256, false)] {
        let text = format!("[limits]\nmemory_ceiling = \"{mib}MiB\"");
        let warnings = sources(&text).load().unwrap().warnings.0;
        let has_warning = warnings.iter().any(|it| it.key == "limits.memory_limit");
        assert_eq!(has_warning, is_warned, "{mib}");
    }
}

#[test]
fn an_emptied_file_is_told() {
    let loaded = sources(" \n").load().unwrap();
    let warnings: Vec<_> = loaded.warnings.0.iter().map(ToString::to_string).collect();
    let expected = "b.toml: is empty, so every key has its default";
    assert_eq!(warnings.last().unwrap(), expected);
    assert!(problems("data =\u{a0}\"d\"")[0].contains("U+00A0"));
}

#[test]
fn relative_paths_count_from_the_file_that_names_them() {
    let sources = Sources {
        file: Some((
            PathBuf::from("/etc/b/b.toml"),
            "data = \"d\"\n[auth]\nfile = \"/u.toml\"\n".to_owned(),
        )),
        ..Sources::default()
    };
    let config = sources.load().unwrap().config;
    assert_eq!(config.data, Path::new("/etc/b/d"));
    assert_eq!(config.auth.file, Path::new("/u.toml"));
}
