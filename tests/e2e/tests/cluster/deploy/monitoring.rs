//! The dashboards and alerts: against `promtool`, the list of metrics, and a Prometheus that scrapes a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Stdio};

use bifrust_e2e::api::encoded;
use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::run_command;
use bifrust_e2e::{Broker, Connect, Publish, Version, nodes, tools};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::deploy::{in_repository, items, output_of, text, until};

/// Labels that Prometheus adds to each series.
const OF_TARGET: [&str; 2] = ["job", "instance"];

fn read(path: &str) -> String {
    fs::read_to_string(in_repository(path)).expect(path)
}

/// The queries of all panels and variables, each with the text of its legend.
fn dashboard_queries() -> Vec<(String, String)> {
    let mut queries = Vec::new();
    for file in fs::read_dir(in_repository("deploy/grafana")).expect("the dashboards") {
        let json = fs::read_to_string(file.expect("a file").path()).expect("text");
        let dashboard: Value = serde_json::from_str(&json).expect("JSON");
        for target in items(&dashboard["panels"])
            .iter()
            .flat_map(|it| items(&it["targets"]))
        {
            let legend = target["legendFormat"].as_str().unwrap_or_default();
            queries.push((text(&target["expr"]).to_owned(), legend.to_owned()));
        }
        for variable in items(&dashboard["templating"]["list"]) {
            if let Some(rest) = text(&variable["query"]).strip_prefix("label_values(") {
                let (query, label) = rest
                    .trim_end_matches(')')
                    .rsplit_once(", ")
                    .expect("a label");
                queries.push((query.to_owned(), format!("{{{{{label}}}}}")));
            }
        }
    }
    assert!(queries.len() > 60);
    queries
}

/// A query for all nodes and tenants of the job `mqtt`.
fn with_variables(query: String, rate_interval: &str) -> String {
    let variables = [
        ("$job", "mqtt"),
        ("$instance", ".*"),
        ("$tenant", ".*"),
        ("$__rate_interval", rate_interval),
    ];
    (variables.iter()).fold(query, |query, (name, value)| query.replace(name, value))
}

/// The expressions of all alerts, each with its summary.
fn alert_queries() -> Vec<(String, String)> {
    let rules = read("deploy/prometheus/alerts.yaml");
    let queries = rules.split("- alert: ").skip(1).map(|rule| {
        let field = |name| rule.split_once(name).expect(name).1;
        let is_query = |line: &&str| {
            !["for:", "labels:"]
                .iter()
                .any(|next| line.trim().starts_with(next))
        };
        let query: Vec<_> = field("expr:").lines().take_while(is_query).collect();
        let summary = field("summary:").lines().next().unwrap_or_default();
        (query.concat(), summary.replace("$labels.", ""))
    });
    queries.collect()
}

/// The series in docs/reference/metrics.md, which is generated from the program, with their labels.
fn documented() -> BTreeMap<String, BTreeSet<String>> {
    let mut series = BTreeMap::new();
    for row in read("docs/reference/metrics.md").replace('`', "").lines() {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let [_, name, kind, labels, ..] = cells[..] else {
            continue;
        };
        let labels: BTreeSet<_> = labels
            .split(", ")
            .chain(OF_TARGET)
            .map(str::to_owned)
            .collect();
        if kind == "histogram" {
            series.insert(format!("{name}_count"), labels.clone());
            series.insert(format!("{name}_sum"), labels.clone());
            series.insert(
                format!("{name}_bucket"),
                &labels | &["le".to_owned()].into(),
            );
        } else {
            series.insert(name.to_owned(), labels);
        }
    }
    series.insert("up".to_owned(), OF_TARGET.map(str::to_owned).into());
    series
}

/// The parts of `text` between each `open` and the next `close`.
fn between<'a>(text: &'a str, open: &'a str, close: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(open)
        .skip(1)
        .filter_map(move |rest| Some(rest.split_once(close)?.0))
}

/// The selectors of a query: each metric with what its braces contain.
fn selectors(query: &str) -> Vec<(&str, &str)> {
    let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
    let (mut found, mut rest) = (Vec::new(), query);
    while let Some(start) = rest.find(|char| is_word(char) || char == '[') {
        let end = if rest[start..].starts_with('[') {
            rest.find(']')
        } else {
            rest[start..]
                .find(|char| !is_word(char))
                .map(|it| start + it)
        };
        let (word, after) = rest.split_at(end.unwrap_or(rest.len()));
        let word = &word[start..];
        rest = after;
        if ["by", "on"].contains(&word) {
            rest = after.split_once(')').expect("the end of the labels").1;
        } else if let Some(braces) = after.strip_prefix('{') {
            let (matchers, after) = braces.split_once('}').expect("the end of the selector");
            found.push((word, matchers));
            rest = after;
        } else if word.starts_with(char::is_alphabetic)
            && !after.starts_with('(')
            && !after.starts_with(" by ")
            && !["and", "or", "unless"].contains(&word)
        {
            found.push((word, ""));
        }
    }
    found
}

/// The metrics and labels in a query or its legend that do not exist.
fn unknown_names(query: &str, legend: &str) -> Vec<String> {
    let known = documented();
    let (mut unknown, mut all_labels) = (Vec::new(), BTreeSet::new());
    for (metric, matchers) in selectors(query) {
        let Some(labels) = known.get(metric) else {
            unknown.push(metric);
            continue;
        };
        let named = matchers
            .split(',')
            .filter_map(|it| Some(it.split_once(['=', '!'])?.0.trim()));
        unknown.extend(named.filter(|label| !labels.contains(*label)));
        all_labels.extend(labels.iter().map(String::as_str));
    }
    let groups = between(query, "by (", ")").chain(between(query, "on (", ")"));
    let named = groups
        .flat_map(|it| it.split(','))
        .chain(between(legend, "{{", "}}"));
    unknown.extend(
        named
            .map(str::trim)
            .filter(|label| !all_labels.contains(label)),
    );
    unknown.into_iter().map(str::to_owned).collect()
}

#[test]
fn dashboards_and_alerts_name_only_metrics_and_labels_that_exist() {
    for (query, legend) in dashboard_queries().into_iter().chain(alert_queries()) {
        assert!(!selectors(&query).is_empty(), "{query}");
        assert_eq!(
            unknown_names(&query, &legend),
            [""; 0],
            "not in docs/reference/metrics.md: {query}"
        );
    }
    for (query, legend, expected) in [
        (
            "sum(rate(bifrust_bytes_sent[5m])) > 0",
            "",
            "bifrust_bytes_sent",
        ),
        ("bifrust_ready and connections", "", "connections"),
        ("bifrust_ready{job=\"a\", node=~\"b\"}", "", "node"),
        ("sum by (job, qos) (bifrust_ready)", "", "qos"),
        ("bifrust_ready", "{{tenant}}", "tenant"),
    ] {
        assert_eq!(unknown_names(query, legend), [expected]);
    }
}

#[test]
fn no_dashboard_shows_a_drop_twice() {
    let older = [
        "bifrust_inbox_overflowed",
        "bifrust_inbox_qos0_unqueued",
        "bifrust_inbox_fanout",
        "bifrust_inbox_group_unfinished",
        "bifrust_dist_groups_left_out",
        "bifrust_channel_messages",
    ];
    for file in fs::read_dir(in_repository("deploy/grafana")).expect("the dashboards") {
        let path = file.expect("a file").path();
        let json = fs::read_to_string(&path).expect("text");
        let has_older = older.iter().any(|name| json.contains(name));
        let has_all = json.contains("bifrust_messages_dropped");
        assert!(!(has_older && has_all), "{}", path.display());
    }
}

#[test]
fn the_sums_of_tenants_are_true_or_missing() {
    // The use of each tenant on each node, and the minutes for which the node does not name it. Node c names all its tenants.
    let parts: [(&str, &str, u32, u32); 8] = [
        ("a", "everywhere", 1, 0),
        ("b", "everywhere", 2, 0),
        ("a", "not_named_on_b", 4, 0),
        ("a", "named_late_on_b", 8, 0),
        ("b", "named_late_on_b", 16, 9),
        ("a", "other", 32, 0),
        ("b", "other", 64, 0),
        ("c", "other", 0, 0),
    ];
    let sample =
        |tenant, value| json!({"labels": format!("{{tenant='{tenant}'}}"), "value": value});
    let queries = dashboard_queries().into_iter().map(|(query, _)| query);
    let sums = queries.filter(|it| it.starts_with("sum by (tenant) "));
    let tests = Vec::from_iter(sums.map(|query| {
        let (metric, is_rate) = (selectors(&query)[0].0, query.contains("rate("));
        let series = parts.map(|(node, tenant, part, unnamed)| {
            let value = |minute: u32| match (minute < unnamed, is_rate) {
                (true, _) => "_".to_owned(),
                (_, true) => (60 * part * minute).to_string(),
                (_, false) => part.to_string(),
            };
            let labels = format!("job='mqtt', instance='{node}', tenant='{tenant}'");
            let values = Vec::from_iter((0..=10).map(value)).join(" ");
            json!({"series": format!("{metric}{{{labels}}}"), "values": values})
        });
        let mut expected = vec![sample("everywhere", 3)];
        expected.extend((!is_rate).then(|| sample("named_late_on_b", 24)));
        let expr = format!("round({})", with_variables(query.clone(), "5m"));
        let check = json!({"eval_time": "10m", "expr": expr, "exp_samples": expected});
        json!({"interval": "1m", "input_series": series, "promql_expr_test": [check]})
    }));
    assert!(tests.len() > 10);
    let place = TempDir::new().expect("a folder");
    let (file, tests) = (place.path().join("tests"), json!({"tests": tests}));
    fs::write(&file, tests.to_string()).expect("our own");
    output_of(
        tools::command("promtool").args(["test", "rules"]).arg(file),
        "",
    );
}

#[test]
fn promtool_accepts_the_alerts_and_each_one_fires_in_a_test() {
    for arguments in [
        "check rules alerts.yaml",
        "check config prometheus.yaml",
        "check config --syntax-only with-token.yaml",
        "test rules alerts.test.yaml",
    ] {
        let mut promtool = tools::command("promtool");
        promtool.current_dir(in_repository("deploy/prometheus"));
        output_of(promtool.args(arguments.split(' ')), "");
    }
    let (tests, page) = (
        read("deploy/prometheus/alerts.test.yaml"),
        read("docs/operating/monitoring.md"),
    );
    for alert in between(&read("deploy/prometheus/alerts.yaml"), "- alert: ", "\n") {
        assert!(tests.contains(alert) && page.contains(alert), "{alert}");
    }
}

/// The keys `cert` and `key` of a new certificate for `localhost`.
fn certificate(folder: &Path) -> String {
    let (cert, key) = Authority::of_servers()
        .of_localhost()
        .write(folder, "server");
    format!("cert = {cert:?}\nkey = {key:?}")
}

struct Prometheus(Child, SocketAddr);

impl Prometheus {
    fn start(folder: &Path, config: &str) -> Self {
        fs::write(folder.join("config"), config).expect("our own");
        let (mut command, address) = (tools::command("prometheus"), nodes::free_address());
        command.current_dir(folder).stderr(Stdio::null());
        command.args(["--config.file=config", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={address}"));
        Self(command.spawn().expect("it starts"), address)
    }

    /// The values of the series that a query finds.
    fn values(&self, query: &str) -> Vec<Value> {
        let url = format!("http://{}/api/v1/query?query={}", self.1, encoded(query));
        let answer = run_command(
            tools::command("curl").args(["--silent", "--noproxy", "*", &url]),
            "",
        );
        let answer: Value = serde_json::from_str(&answer.stdout).unwrap_or_default();
        assert_ne!(answer["status"], "error", "{query}: {answer}");
        (items(&answer["data"]["result"]).iter())
            .map(|series| series["value"][1].clone())
            .collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}

#[test]
fn each_query_has_data_in_a_prometheus_that_scrapes_a_cluster() {
    let place = TempDir::new().expect("a folder");
    let broker = Broker::builder()
        .nodes(3)
        .config(format!(
            "[listen]\ntls = \"127.0.0.1:0\"\n{}\n[backup]\nschedule = '@daily'\ntarget = {:?}\nrecipients = ['{}']",
certificate(place.path()), place.path(), bifrust_e2e::s3::new_age_key(&place.path().join("backup.key"))
        ))
        .start();
    let mut client = broker.connect(&Connect::persistent(Version::V5, "c"));
    client.subscribe("t", 1);
    let mut member = broker.connect(&Connect::persistent(Version::V5, "member"));
    member.subscribe("$share/group/t", 1);
    let targets = [0, 1, 2].map(|node| broker.api_of(node).to_string());
    let scrapes = json!([{"job_name": "mqtt", "scrape_interval": "1s", "static_configs": [{"targets": targets}]}]);
    let prometheus = Prometheus::start(
        place.path(),
        &json!({"scrape_configs": scrapes}).to_string(),
    );

    let mut queries: Vec<_> = dashboard_queries()
        .into_iter()
        .map(|(query, _)| with_variables(query, "1m"))
        .collect();
    for (alert, _) in alert_queries() {
        queries.extend(
            selectors(&alert)
                .iter()
                .map(|(metric, matchers)| format!("{metric}{{{matchers}}}")),
        );
    }
    for query in queries {
        until(&format!("{query} has data"), || {
            client.publish(&Publish::new("t", "x").qos(1));
            client.receive();
            prometheus.values(&query).iter().any(|value| value != "NaN")
        });
    }
}

#[test]
fn the_documented_scrape_config_works_with_https() {
    let place = TempDir::new().expect("a folder");
    let token = place.path().join("metrics.token");
    fs::write(&token, "the-token-of-prometheus\n").expect("our own");
    let config = format!(
        "[api]\nmetrics_token_file = {token:?}\n{}",
        certificate(place.path())
    );
    let broker = Broker::builder().nodes(1).config(config).start();
    fs::write(
        place.path().join("api-ca.pem"),
        Authority::of_servers().pem(),
    )
    .expect("our own");
    let page = read("docs/operating/monitoring.md");
    let config = between(&page, "```yaml\n", "```").find(|it| it.contains("scheme: https"));
    let config = (config
        .expect("the page has it")
        .replace("10.0.0.1:8091", &broker.api().to_string()))
    .replace("mqtt.example.com", "localhost");
    let prometheus = Prometheus::start(
        place.path(),
        &format!("global: {{scrape_interval: 1s}}\n{config}"),
    );
    until("the node is scraped", || prometheus.values("up") == ["1"]);
}
