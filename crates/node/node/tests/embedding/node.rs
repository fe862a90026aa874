//! A node started and stopped in this process.
#![allow(clippy::unwrap_used)] // helpers of tests

use std::collections::HashMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::Settings;
use bifrust_node::config::{ChainNames, Chains, Config, Flags, Listener, Sources, Transport};
use bifrust_node::{Builder, RunningNode, StartError, start};
use bifrust_plugin_api::{Auth, DefaultSettings};

/// A guard against hanging.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

pub(crate) fn config(data: &Path) -> Config {
    config_with(data, None)
}

fn config_with(data: &Path, file: Option<&str>) -> Config {
    let free = || Some("127.0.0.1:0".to_owned());
    let sources = Sources {
        file: file.map(|text| ("b.toml".into(), text.to_owned())),
        flags: Flags {
            data: Some(data.to_owned()),
            tcp: free(),
            ws: free(),
            api: free(),
            is_dev: true,
            ..Flags::default()
        },
        ..Sources::default()
    };
    let mut config = sources.load().unwrap().config;
    config.limits.connect_timeout_seconds = 300; // A busy disk may take its time.
    config
}

/// Repeats the request until it is answered: the server closes connections that are silent for some
/// seconds, which happens on a busy machine.
pub(crate) fn ask(address: SocketAddr, path: &str) -> String {
    loop {
        let mut stream = TcpStream::connect(address).unwrap();
        let mut answer = String::new();
        let asked = write!(stream, "GET {path} HTTP/1.0\r\n\r\n");
        if asked.is_ok() && stream.read_to_string(&mut answer).is_ok() && !answer.is_empty() {
            return answer;
        }
    }
}

/// Connects as an MQTT 3.1.1 client and returns the return code of CONNACK.
pub(crate) fn connect(node: &RunningNode, client_id: &str) -> u8 {
    let mut stream = TcpStream::connect(node.address(Transport::Tcp).unwrap()).unwrap();
    let id = client_id.as_bytes();
    let mut packet = vec![0x10, u8::try_from(12 + id.len()).unwrap(), 0, 4];
    packet.extend(b"MQTT\x04\x02\x00\x0a\x00");
    packet.push(u8::try_from(id.len()).unwrap());
    packet.extend(id);
    stream.write_all(&packet).unwrap();
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).unwrap();
    answer[3]
}

#[test]
fn a_node_serves_stops_and_serves_again() {
    let folder = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut config = config(folder.path());
        config.api = Some("127.0.0.72:0".parse().unwrap()); // No other test may get the port once it is free.
        let node = start(config).unwrap();
        let api = node.api_address().unwrap();
        assert_eq!(connect(&node, "c"), 0);
        assert!(ask(api, "/readyz").contains("200 OK"));
        let metrics = ask(api, "/metrics");
        for meter in [
            "\nbifrust_ready 1\n",
            "bifrust_events_total{type=\"CLIENT_CONNECTED\"} 1\n",
            "\nprocess_open_fds ",
            "\nbifrust_kv_commands_total ",
        ] {
            assert!(metrics.contains(meter), "{meter} not in\n{metrics}");
        }
        node.stop(WITHIN);
        assert!(TcpStream::connect(api).is_err());
    }
}

#[test]
fn a_locked_data_folder_and_a_taken_port_are_told_apart() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(config(&folder.path().join("a"))).unwrap();
    let locked = refused(config(&folder.path().join("a")));
    assert!(
        locked.is_locked() && !locked.is_address_in_use(),
        "{locked}"
    );

    let mut taken = config(&folder.path().join("b"));
    taken.listeners[0].address = node.address(Transport::Tcp).unwrap();
    let taken = refused(taken);
    assert!(taken.is_address_in_use() && !taken.is_locked(), "{taken}");

    let mut taken = config(&folder.path().join("b"));
    taken.api = node.api_address();
    assert!(refused(taken).is_address_in_use());
    // What was opened for the refused nodes is closed again.
    start(config(&folder.path().join("b")))
        .unwrap()
        .stop(WITHIN);
    node.stop(WITHIN);
}

#[test]
fn new_chains_change_no_other_key() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = config(folder.path());
    config.settings.bind_client_ids = true;
    config.chains = Chains::default();
    let node = start(config).unwrap();
    assert_ne!(connect(&node, "unbound"), 0);
    node.stop(WITHIN);
}

#[test]
fn a_program_can_replace_a_listener_by_one_with_a_chain() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = config(folder.path());
    (config.is_dev, config.auth.file) = (false, folder.path().join("users.toml"));
    let mut open = Listener::new(Transport::Tcp, "127.0.0.1:0".parse().unwrap());
    open.chain = Some(ChainNames {
        names: vec!["open".to_owned()],
        origin: "the test".to_owned(),
    });
    config.listeners = vec![config.listeners.remove(1), open];
    let provider: Arc<dyn Auth> = Arc::new(bifrust_providers::DevAuth::default());
    let builder = Builder::new(config).named_auth("open", provider);
    let node = builder.start().unwrap();
    assert_eq!(connect(&node, "c"), 0);
    node.stop(WITHIN);
}

#[test]
fn the_memory_guard_runs_by_default() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(config(folder.path())).unwrap();
    let is_off = || {
        ask(node.api_address().unwrap(), "/metrics").contains("\nbifrust_memory_ceiling_bytes 0\n")
    };
    let started = std::time::Instant::now();
    while is_off() {
        assert!(started.elapsed() < WITHIN, "the guard has not measured");
        std::thread::sleep(Duration::from_millis(20));
    }
    node.stop(WITHIN);
}

fn refused(config: Config) -> StartError {
    match start(config) {
        Ok(_) => panic!("the node started"),
        Err(error) => error,
    }
}

#[test]
fn settings_change_while_it_runs() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(config(folder.path())).unwrap();
    let long = "x".repeat(30);
    assert_eq!(connect(&node, &long), 0);
    let short_ids = Settings::default().with(|it| it.max_client_id_length = 23);
    node.replace_settings(short_ids, HashMap::new());
    assert_eq!(connect(&node, &long), 2);
    node.stop(WITHIN);
}

#[test]
fn a_provider_a_replacement_and_a_reload_each_give_every_setting() {
    let folder = tempfile::tempdir().unwrap();
    let bound = Settings::default().with(|it| it.bind_client_ids = true);
    let provider = Arc::new(DefaultSettings(Arc::new(bound.clone())));
    let builder = Builder::new(config(folder.path())).settings(provider);
    let node = builder.start().unwrap();
    assert_ne!(connect(&node, "unbound"), 0);
    node.stop(WITHIN);

    let node = start(config(folder.path())).unwrap();
    node.replace_settings(bound, HashMap::new());
    assert_ne!(connect(&node, "unbound"), 0);
    node.reload_settings(&config(folder.path()));
    assert_eq!(connect(&node, "unbound"), 0);
    node.stop(WITHIN);
}

#[test]
fn a_program_cannot_lift_a_safeguard_of_the_config() {
    let folder = tempfile::tempdir().unwrap();
    let bound = || config_with(folder.path(), Some("[settings]\nBindClientIds = true\n"));
    let provider = Arc::new(DefaultSettings::default());
    let node = Builder::new(bound()).settings(provider).start().unwrap();
    assert_ne!(connect(&node, "unbound"), 0);
    node.stop(WITHIN);

    let mut changed = bound();
    changed.settings = Settings::default();
    let node = start(changed).unwrap();
    assert_ne!(connect(&node, "unbound"), 0);
    node.replace_settings(Settings::default(), HashMap::new());
    assert_ne!(connect(&node, "unbound"), 0);
    node.reload_settings(&config(folder.path()));
    assert_eq!(connect(&node, "unbound"), 0);
    node.stop(WITHIN);
}

#[test]
fn without_users_all_clients_are_refused_until_one_is_added() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = config(folder.path());
    config.is_dev = false;
    config.auth.file = folder.path().join("users.toml");
    let node = start(config).unwrap();
    assert_eq!(connect(&node, "c"), 4);
    node.stop(WITHIN);
}
