//! A pod keeps the config that it was made with, so a wrong config stops only the first pod of an update.

use super::*;

fn values(version: u32) -> Value {
    let config = format!("# version {version}");
    json!({"config": config, "connect": {"config": config}, "upgradeWhileUnready": true})
}

/// The config that a pod of this template gets if it starts now; `None` if it cannot start.
fn mounted<'a>(release: &'a Manifests, pod: &Value) -> Option<&'a str> {
    let volume = items(&pod["spec"]["volumes"])
        .iter()
        .find(|it| it["name"] == "config")?;
    let map = release
        .all("ConfigMap")
        .into_iter()
        .find(|it| it["metadata"]["name"] == volume["configMap"]["name"])?;
    ["bifrust.toml", "connect.toml"]
        .into_iter()
        .find_map(|key| map["data"][key].as_str())?
        .lines()
        .next()
}

/// The first pod of each StatefulSet.
fn first_pods(release: &Manifests) -> Vec<Value> {
    let pod = |set: &Value| {
        let name = format!("{}-0", text(&set["metadata"]["name"]));
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": set["spec"]["template"]["spec"]})
    };
    release.all("StatefulSet").into_iter().map(pod).collect()
}

fn upgraded(chart: &Chart, release: &Manifests, pods: &[Value], version: u32) -> Manifests {
    let installed = release
        .all("ConfigMap")
        .into_iter()
        .chain(pods)
        .cloned()
        .collect();
    chart.rendered(&upgrade(chart, &installed, &values(version)))
}

#[test]
fn a_config_stays_while_a_pod_or_one_of_the_last_revisions_needs_it() {
    let chart = Chart::new();
    let mut release = chart.render(&values(0));
    let mut pods = vec![first_pods(&release)];
    for version in 1..=12 {
        release = upgraded(&chart, &release, &pods[0], version);
        pods.push(first_pods(&release));
    }
    for (version, pods) in pods.iter().enumerate() {
        let expected = (version != 1).then(|| format!("# version {version}"));
        assert_eq!(
            Vec::from_iter(pods.iter().map(|it| mounted(&release, it))),
            [expected.as_deref(); 2]
        );
    }
}
