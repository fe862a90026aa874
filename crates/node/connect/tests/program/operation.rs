//! What operators use: metrics with their dashboard and alerts, exit codes, the configs of the docs, and the import.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bifrust_e2e::broker::{Output, run_cli, run_command};
use bifrust_e2e::page::Page;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, localhost, tools};

use crate::connector::{Connector, PROGRAM};
use crate::servers::{Process, write_certificates};
use crate::{http, manage, source, until};

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../..")
        .join(path)
}

fn run(arguments: &[&str], file: &Path) -> Output {
    run_command(Command::new(PROGRAM).args(arguments).arg(file), "")
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    words
        .filter(|word| word.starts_with("bifrust_connect_"))
        .collect()
}

#[test]
fn metrics_show_the_backlog_and_the_loss_of_a_session() {
    let (broker, server) = (source(), WebServer::start(|_| Reply::empty(500)));
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key, Api::of(&broker).create_key("viewer", Some("dev"))).unwrap();
    let api = format!(
        "api = \"http://{}\"\napi_key_file = {:?}\ntenant = \"dev\"\n",
        broker.api(),
        key.path()
    );
    let route = http::route(&server).replacen("topics", "batch_messages = 1\ntopics", 1);
    let connector = Connector::ready(broker.tcp(), &(api + &route));
    let mut device = broker.connect(&Connect::v5("device"));
    for _ in 0..25 {
        device.publish(&Publish::new("t/a", "x").qos(1));
    }
    connector.wait_trouble("route web, target: the service answered 500");
    until("the backlog is known", || {
        connector.metric("backlog_messages") == 25.0 && connector.metric("backlog_seconds") > 1.0
    });
    assert_eq!(
        [
            connector.metric("route_up"),
            connector.metric("connect_origin")
        ],
        [0.0, 1.0]
    );
    manage(&broker, "client kick connect-web --end-session");
    until("the loss is counted", || {
        connector.metric("sessions_lost_total") == 1.0
    });

    let metrics = connector.get("/metrics");
    let read = |path| fs::read_to_string(in_repository(path)).unwrap();
    assert_eq!(
        metric_names(&read("docs/integrating/connect.md")),
        metric_names(&metrics)
    );
    for file in [
        "deploy/connect/dashboard.json",
        "deploy/connect/alerts.yaml",
    ] {
        assert!(
            metric_names(&read(file)).is_subset(&metric_names(&metrics)),
            "{file}"
        );
    }
    let checked = run_command(
        tools::command("promtool").args(["check", "metrics"]),
        metrics.split_once("\r\n\r\n").unwrap().1,
    );
    let tested = run_command(
        tools::command("promtool")
            .args(["test", "rules"])
            .arg(in_repository("deploy/connect/alerts.test.yaml")),
        "",
    );
    assert_eq!(
        (checked.code, tested.code),
        (0, 0),
        "{checked:?} {tested:?}"
    );
}

#[test]
fn a_wrong_config_and_a_taken_port_have_their_exit_codes() {
    let (file, taken) = (
        tempfile::NamedTempFile::new().unwrap(),
        WebServer::start(|_| Reply::empty(200)),
    );
    let route = format!(
        "[routes.r]\ntopics = \"a\"\nhttp.url = \"{}\"\nhttp.timeout_seconds = \"2m\"\n",
        taken.url("/")
    );
    let good = format!(
        "[source]\nurl = \"mqtt://{}\"\n{route}[metrics]\naddress = \"{}\"\n",
        localhost::reserve(),
        taken.address()
    );
    fs::write(&file, &good).unwrap();
    assert_eq!(
        [
            run(&["check"], file.path()).code,
            run(&["start", "--config"], file.path()).code
        ],
        [0, 4]
    );
    fs::write(&file, good.replace("topics", "topic")).unwrap();
    let output = run(&["start", "--config"], file.path());
    assert!(
        output.code == 2
            && output
                .stderr
                .contains(":4: routes.r.topic: is not a known key; did you mean topics?"),
        "{output:?}"
    );
}

#[test]
fn the_configs_of_the_docs_are_valid() {
    let folder = tempfile::tempdir().unwrap();
    write_certificates(folder.path());
    for name in [
        "broker.password",
        "cloud.password",
        "postgres.password",
        "kafka.password",
        "service.token",
    ] {
        fs::write(folder.path().join(name), "s3cret").unwrap();
    }
    for page in [
        "connect.md",
        "connect-postgresql.md",
        "connect-kafka.md",
        "connect-http.md",
        "bridges.md",
    ] {
        let blocks = Page::read(&format!("docs/integrating/{page}")).blocks("toml");
        assert!(!blocks.is_empty(), "{page}");
        for block in blocks {
            let source = if block.contains("[source]") {
                ""
            } else {
                "source.url = \"mqtt://a\"\n"
            };
            let file = folder.path().join("connect.toml");
            fs::write(&file, format!("{source}{block}")).unwrap();
            let output = run(&["check"], &file);
            assert_eq!(output.code, 0, "{block}{output:?}");
        }
    }
}

#[test]
fn the_import_reports_bridges_that_the_connector_refuses_as_a_loop() {
    let bridge = |name, direction| {
        format!(
            "connection {name}\naddress 127.0.0.1:1\ntopic # {direction} 1\ntry_private false\n"
        )
    };
    for (bridges, circles) in [
        (bridge("a", "both"), false),
        (bridge("a", "out") + &bridge("b", "in"), true),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let [file, to] = ["mosquitto.conf", "new"].map(|name| folder.path().join(name));
        fs::write(&file, format!("listener 1883\n{bridges}")).unwrap();
        let mut import = Command::new(bifrust_e2e::broker::bifrust());
        import
            .args(["import", "mosquitto"])
            .arg(file)
            .arg("--to")
            .arg(&to);
        let output = run_command(import.env("PATH", Path::new(PROGRAM).parent().unwrap()), "");
        assert_eq!(
            output.stderr.contains("would circle"),
            circles,
            "{output:?}"
        );
        let checked = run(&["check"], &to.join("connect.toml"));
        assert_eq!(checked.code, if circles { 2 } else { 0 }, "{checked:?}");
    }
}

#[test]
fn an_imported_bridge_passes_its_topics_in_both_directions() {
    let (cloud, address, folder) = (
        Broker::builder().nodes(1).start(),
        localhost::reserve(),
        tempfile::tempdir().unwrap(),
    );
    let conf = format!(
        "listener {} 127.0.0.1\nallow_anonymous true\nconnection to.cloud\naddress {}\nremote_clientid edge\n\
         remote_username dev/site\nremote_password two words\ntopic # out 1 up/ sites/7/\ntopic \"\" in 0 command sites/7.command\n\
         connection broken\naddress nowhere:x\ntopic a\n",
        address.port(),
        cloud.tcp()
    );
    let [file, to] = ["mosquitto.conf", "new"].map(|name| folder.path().join(name));
    fs::write(&file, conf).unwrap();
    let output = run_cli(
        &[
            "import",
            "mosquitto",
            file.to_str().unwrap(),
            "--to",
            to.to_str().unwrap(),
        ],
        "",
    );
    assert!(
        output.code == 0
            && output
                .stdout
                .contains("mosquitto.conf:10: connection: the bridge is not imported"),
        "{output:?}"
    );
    assert_eq!(
        fs::read_to_string(to.join("connect-to-cloud.password")).unwrap(),
        "two words"
    );
    let _edge = Process::start("the edge", |home| {
        let mut command = Command::new(bifrust_e2e::broker::bifrust());
        command
            .args(["start", "--api", "127.0.0.1:0", "--config"])
            .arg(to.join("bifrust.toml"))
            .arg("--data")
            .arg(home.join("data"));
        command
    });
    let config = fs::read_to_string(to.join("connect.toml")).unwrap();
    let connector = Connector::start(
        &config.replace(
            "password_file = \"",
            &format!("password_file = \"{}/", to.display()),
        ),
        "1",
    );
    connector.wait_ready();
    let (mut device, mut reader) = (
        Client::connect(address, &Connect::v5("device")),
        cloud.connect(&Connect::v5("reader")),
    );
    device.subscribe("command", 1);
    reader.subscribe("sites/7/#", 1);
    device.publish(&Publish::new("up/a", "21").qos(1));
    reader.publish(&Publish::new("sites/7.command", "on").qos(1));
    assert_eq!(
        [reader.receive().topic, device.receive().text()],
        ["sites/7/a", "on"]
    );
}
