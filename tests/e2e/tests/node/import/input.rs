//! Settings, versions, paths, and mistakes in the files.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;

use crate::import::{Site, assert_has};

#[test]
fn settings_are_converted_and_the_rest_is_listed_with_its_line() {
    let conf = "listener 1883 127.0.0.1\nmax_connections 50\nmax_qos 1\nmax_packet_size 100\nmax_queued_messages 200\n\
                max_inflight_messages 5\npersistent_client_expiration 2w\nqueue_qos0_messages true\nretain_available false\n\
                sys_interval 30\nlog_type error\nlog_type warning\nupgrade_outgoing_qos true\n\
                connection cloud\naddress cloud.example:1883\nremote_password hunter2\ntopic # out 1\n\
                listener 0 /run/mqtt.sock\nlistener 8883\npsk_hint x\nlistener 1884 broker.example\nmax_qos 1\n";
    let site = Site::new(conf);
    let report = site.import(&[]);
    let findings = [
        "mosquitto.conf:4: max_packet_size: imported as MaxUserPayloadBytes = 1024",
        "mosquitto.conf:13: upgrade_outgoing_qos: ",
        "mosquitto.conf:14: connection: ",
        "mosquitto.conf:18: listener: this listener is not imported",
        "mosquitto.conf:20: psk_hint: port 8883 is not imported",
        "mosquitto.conf:21: port 1884: listens on 127.0.0.1",
    ];
    assert_has(&report, &findings);
    assert!(!report.contains("hunter2"));
    let config = site.read("new/bifrust.toml");
    let lines = [
        "max_connections = 50\n",
        "MaximumQoS = 1\n",
        "SessionInboxSize = 205\n",
        "MaxInflight = 5\n",
        "V3SessionExpirySeconds = 1209600\n",
        "QoS0OfflineQueue = true\n",
        "RetainEnabled = false\n",
        "interval_seconds = 30\n",
        "level = \"warn\"\n",
    ];
    assert_has(&config, &lines);
    assert_eq!(config.matches("[[listeners]]").count(), 2);
}

#[test]
fn version_1_is_open_to_all_unless_it_has_passwords() {
    for (conf, auth) in [
        (
            "retry_interval 20\n",
            "auth = [\"anonymous\", \"password\"]",
        ),
        ("password_file passwd\n", "auth = [\"password\"]"),
    ] {
        let site = Site::new(&format!("{conf}socket_domain ipv4\n"));
        site.add_users("passwd", &["alice"]);
        site.import(&["--from-version", "1.6"]);
        assert_has(
            &site.read("new/bifrust.toml"),
            &["address = \"0.0.0.0:1883\"", auth],
        );
    }
}

#[test]
fn the_file_plugins_of_version_2_1_are_read() {
    let conf = "plugin_load users /usr/lib/mosquitto_password_file.so\nplugin_opt_password_file passwd\n\
                global_plugin /usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl\n\
                listener 9001 127.0.0.1\nprotocol websockets\nwebsockets_origin https://app.example\nplugin_use users\n\
                listener_allow_anonymous true\naccept_protocol_versions 4, 5\nenable_proxy_protocol 2\n";
    let site = Site::new(conf);
    site.add_users("passwd", &["alice"]);
    site.write("acl", "user alice\ntopic read a\n");
    site.import(&["--from-version", "2.1"]);
    let lines = [
        "auth = [\"password\", \"anonymous\"]",
        "allowed_origins = [\"https://app.example\"]",
        "MQTT3Enabled = false",
        "proxy_protocol = true",
        "MaxUserPayloadBytes = 2000000",
    ];
    assert_has(&site.read("new/bifrust.toml"), &lines);
    assert_has(&site.read("new/users.toml"), &["acl = [\"read a\"]"]);
}

#[test]
fn files_of_a_container_or_another_machine_are_found() {
    let site = Site::new("listener 1883\npassword_file /mosquitto/config/passwd\n");
    site.add_users("passwd", &["alice"]);
    let missing = site.try_import(&[]);
    assert_has(
        &missing.stderr,
        &[
            "mosquitto.conf:2: password_file: ",
            "add --volume .:/mosquitto/config",
        ],
    );
    site.import(&["--volume", ".:/mosquitto/config"]);
    assert_has(&site.read("new/users.toml"), &["alice"]);

    site.write(
        "copy/etc/mosquitto/mosquitto.conf",
        "include_dir /etc/mosquitto/conf.d\n",
    );
    let tls = "listener 8883\ncertfile /live/cert.pem\ncafile /live/chain.pem\nkeyfile /live/privkey.pem\n";
    site.write("copy/etc/mosquitto/conf.d/tls.conf", tls);
    for (name, from) in [
        ("cert", "server.pem"),
        ("fullchain", "server.pem"),
        ("privkey", "server.key"),
    ] {
        site.write(&format!("copy/live/{name}.pem"), &site.read(from));
    }
    let output = site.run(
        &["import", "mosquitto", "--root", "copy", "--to", "other"],
        "",
    );
    assert_eq!(output.code, 0, "{output:?}");
    assert_has(
        &site.read("other/bifrust.toml"),
        &["/copy/live/fullchain.pem\""],
    );
}

#[test]
fn existing_files_stay_without_force_and_only_the_owner_reads_the_users() {
    let site = Site::new("");
    for name in ["new/bifrust.toml", "new/users.toml"] {
        site.write(name, "mine");
        let output = site.try_import(&[]);
        assert_eq!((output.code, &site.read(name)[..]), (1, "mine"));
        assert_has(&output.stderr, &[name, "--force"]);
        assert_eq!(fs::read_dir(site.path("new")).unwrap().count(), 1);
        fs::remove_file(site.path(name)).unwrap();
    }
    site.write("new/users.toml", "mine");
    site.write("new/bifrust.toml", "data = \"old\"\n");
    assert_has(&site.import(&["--force"]), &["mosquitto.conf: is empty"]);
    assert_has(
        &site.read("new/bifrust.toml"),
        &["data = \"old\"\n", "[[listeners]]"],
    );
    let mode = fs::metadata(site.path("new/users.toml"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn mistakes_are_errors_with_file_and_line() {
    let site = Site::new("");
    File::create(site.path("huge"))
        .unwrap()
        .set_len(1 << 32)
        .unwrap();
    site.write("long", &"\n".repeat(2_000_001));
    let many = "max_qos 1\n".repeat(100_001);
    for (conf, acl, error) in [
        (
            "\nacl_fiel acl\n",
            "",
            "mosquitto.conf:2: \"acl_fiel\" is not an option",
        ),
        (
            "allow_anonymous yes\n",
            "",
            "mosquitto.conf:1: allow_anonymous: expected true or false",
        ),
        (
            "listener 70000\n",
            "",
            "mosquitto.conf:1: listener: expected a port",
        ),
        (
            "persistent_client_expiration 5\n",
            "",
            "mosquitto.conf:1: persistent_client_expiration: expected",
        ),
        (
            "acl_file acl\nper_listener_settings true\n",
            "",
            "mosquitto.conf:2: per_listener_settings: must come before",
        ),
        (
            "topic # both\n",
            "",
            "mosquitto.conf:1: topic: belongs to a bridge",
        ),
        (
            "# a\rlistener 1\racl_file acl\r",
            "",
            "mosquitto.conf:1: this line contains a carriage return",
        ),
        (
            "listener 8883\ncertfile server.pem\n",
            "",
            "mosquitto.conf:2: certfile: TLS needs both",
        ),
        (
            "listener 8883\ncertfile server.pem\nkeyfile ca.pem\n",
            "",
            "mosquitto.conf:1: ",
        ),
        (
            "include_dir missing\n",
            "",
            "mosquitto.conf:1: include_dir: cannot read",
        ),
        ("password_file huge\n", "", "at most 64 MiB"),
        ("password_file long\n", "", "more than 2000000 lines"),
        ("password_file .\n", "", "not a regular file"),
        (&many, "", "mosquitto.conf:100001: the config has more than"),
        (
            "acl_file acl\n",
            "user a\ntopic reed a\n",
            "acl:2: expected read, write",
        ),
        (
            "acl_file acl\n",
            "topic read a # why\n",
            "acl:1: \"a # why\" is not a topic filter",
        ),
        (
            "acl_file acl\n",
            "topic deny\ta\n",
            "acl:1: the topic contains a tab",
        ),
        ("acl_file acl\n", "user\n", "acl:1: expected `user NAME`"),
    ] {
        site.write("mosquitto.conf", conf);
        site.write("acl", acl);
        let output = site.try_import(&[]);
        assert_eq!(
            (output.code, site.path("new").exists()),
            (2, false),
            "{error}: {output:?}"
        );
        assert_has(&output.stderr, &[error]);
    }
}

#[test]
fn includes_form_no_cycle_and_files_of_other_editors_are_read() {
    let site = Site::new("include_dir .\n");
    let text = "\u{feff}include_dir .\r\nlistener 1883\r\npassword_file passwd\r\n";
    fs::write(
        site.path("a.conf"),
        text.encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>(),
    )
    .unwrap();
    fs::write(
        site.path("b.conf"),
        b"# f\xFCr alle\nmax_queued_bytes 70000\n",
    )
    .unwrap();
    site.write(
        "passwd",
        "no colon\nbcrypt:$2y$10$abc\ncut:$7$101$c2FsdHNhbHRzYWx0$AAAA\n",
    );
    site.add_users("passwd", &["alice"]);
    let findings = [
        "a.conf:1: include_dir: ignored",
        "passwd:1: skipped",
        "passwd:2: user \"bcrypt\": not imported",
        "passwd:3: ",
    ];
    assert_has(&site.import(&[]), &findings);
    assert_has(
        &site.read("new/bifrust.toml"),
        &["SessionInboxBytes = 70000"],
    );
    assert_eq!(site.read("new/users.toml").matches("[[user]]").count(), 1);
}
