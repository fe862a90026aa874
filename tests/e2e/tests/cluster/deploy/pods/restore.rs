//! Restores a backup into a new release, with the manifests in docs/operating/kubernetes.md.

use std::fs::{self, File};

use bifrust_e2e::network::Network;
use bifrust_e2e::page::Page;
use bifrust_e2e::{Client, Connect, Publish, Version};
use serde_json::json;

use super::{NAME, Release, port};
use crate::deploy::chart::{Chart, Manifests};
use crate::deploy::container::{Container, user};
use crate::deploy::{items, text};

/// The objects that the page passes to `kubectl create`.
fn manifests_of_page(chart: &Chart) -> Manifests {
    let section = Page::read("docs/operating/kubernetes.md").section("Restore a backup");
    let script = section.blocks("sh").concat();
    let (_, yaml) = script.split_once("<<'END'\n").expect("manifests");
    let (yaml, _) = yaml.split_once("\nEND\n").expect("their end");
    let manifests = chart.parse(yaml);
    let checked = chart.validate(&Vec::from_iter(&manifests.0));
    assert_eq!(checked.code, 0, "{checked:?}");
    manifests
}

/// Runs the page's pod with the backup as its input, on the volume of the release's first pod.
fn run_restore_pod(page: &Manifests, backup: File, release: &Release<'_>) {
    let pod = &page.get("Pod", "restore")["spec"];
    let set = &release.manifests.get("StatefulSet", NAME)["spec"];
    let template = &set["volumeClaimTemplates"][0]["metadata"]["name"];
    let claim = format!("{}-bifrust-0", text(template));
    page.get("PersistentVolumeClaim", &claim);
    assert_eq!(
        pod["volumes"][0]["persistentVolumeClaim"]["claimName"],
        claim
    );
    assert_eq!(pod["securityContext"]["fsGroup"], user());

    let spec = &pod["containers"][0];
    // The security level `restricted` demands what the chart's own pods have.
    for field in ["runAsNonRoot", "seccompProfile"] {
        assert_eq!(
            pod["securityContext"][field],
            set["template"]["spec"]["securityContext"][field]
        );
    }
    assert_eq!(spec["securityContext"], release.spec(0)["securityContext"]);
    let mut container = Container::new(release.network, 0);
    for variable in items(&spec["env"]) {
        let (name, value) = (text(&variable["name"]), text(&variable["value"]));
        (container.environment).insert(name.to_owned(), value.to_owned());
    }
    let volume = text(&spec["volumeMounts"][0]["mountPath"]);
    release.mount(&container, volume, None);
    let mut command = container.command(&["bifrust"]);
    command.args(items(&spec["args"]).iter().map(text));
    let ended = command.stdin(backup).output().expect("it starts");
    assert!(ended.status.success(), "{ended:?}");

    let mut mounts = items(&release.spec(0)["volumeMounts"]).iter();
    let mount = mounts.find(|it| it["name"] == *template).expect("a mount");
    let claimed = release.pods[0].path(text(&mount["mountPath"]));
    (fs::remove_dir_all(&claimed))
        .and_then(|()| fs::rename(container.path(volume), claimed))
        .expect("our own");
}

#[test]
fn three_pods_start_from_a_backup_in_the_claim_of_the_first() {
    let (chart, network) = (Chart::new(), Network::new(4));
    let worker = || Connect::persistent(Version::V5, "worker");
    let old = Release::install(chart.render(&json!({"replicas": 1})), &network);
    let mut client = old.connect(0, worker());
    client.subscribe("jobs", 1);
    client.disconnect();
    let mut publisher = old.connect(0, Connect::v5("publisher"));
    assert_eq!(publisher.publish(&Publish::new("jobs", "old").qos(1)), 0);
    old.pods[0].output("backup --to /var/lib/bifrust/backup");
    let backup = File::open(old.pods[0].path("/var/lib/bifrust/backup")).expect("a backup");
    let password = old.password();
    drop(old);

    let mut new = Release::new(chart.render(&json!({})), &network);
    new.add_pods();
    run_restore_pod(&manifests_of_page(&chart), backup, &new);
    new.start((0..3).rev());
    new.pods[1].wait_until("the data has three copies", |pod| {
        pod.output("cluster status").contains("any node may fail")
    });
    new.pods[0].kill();
    let address = (new.pods[2].address, port(new.spec(2), &json!("mqtt-tcp")));
    let mut client = Client::connect(address.into(), &worker().user("first").password(password));
    assert_eq!(client.receive_texts(1), ["old"]);
}
