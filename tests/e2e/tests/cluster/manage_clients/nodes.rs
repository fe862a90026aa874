//! Nodes that are down, have no HTTP port, or serve no clients; sessions in several ranges.

use bifrust_e2e::nodes::{self, KEY, wait_for_voters};
use bifrust_e2e::{Api, Broker, Client, Connect};
use serde_json::json;

use super::{Site, assert_has, kept, members, wait_for};

#[test]
fn a_list_says_which_nodes_are_missing() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let connect = |node, connect: Connect| Client::connect(broker.tcp_of(node), &connect);
    let _clients = [
        connect(0, Connect::v5("a")),
        connect(1, Connect::v5("b")),
        connect(2, Connect::v5("c")),
        connect(2, kept("d")),
    ];
    let (api, path) = (Api::of(&broker), "/v1/tenants/dev/clients");
    let lost = members(&api.list(path), "node").remove(2);
    let on_it = api.list(&format!("{path}?node={}", &lost[..8]));
    assert_eq!(members(&on_it, "client_id"), ["c", "d"]);

    broker.kill_nodes(&[2]);
    let connected = api.get(&format!("{path}?connected=true")).ok();
    let ids = members(connected["items"].as_array().expect("a list"), "client_id");
    assert_eq!(ids, ["a", "b"]);
    assert_eq!(connected["missing_nodes"][0]["node"], lost);
    assert!(
        api.get(&format!("{path}?node={lost}"))
            .problem(503)
            .contains(&lost)
    );
    wait_for("a leader of the sessions", || api.get(path).status == 200);
    let output = api.cli(&["client", "list"], "");
    let warning = format!("the list is incomplete: node {lost}");
    assert!(
        output.code == 1 && output.stderr.contains(&warning),
        "{output:?}"
    );
    assert_eq!(
        output.stdout.lines().count(),
        4,
        "a, b and the session of d: {output:?}"
    );
    assert_has(
        &api.get(&format!("{path}/d")).ok(),
        &json!({"persistent": true, "address": null}),
    );
    api.post(&format!("{path}/b/disconnect"), &json!({})).ok();

    broker.restart_nodes(&[2]).expect("the node starts");
    wait_for("a complete list", || {
        api.get(path).ok()["missing_nodes"] == json!([])
    });
    wait_for("the end of the session", || {
        api.delete(&format!("{path}/d")).status == 204
    });
    assert_eq!(members(&api.list(path), "client_id"), ["a"]);
}

#[test]
fn a_node_without_listeners_steers_the_clients_of_one_without_an_http_port() {
    let [first, second] = [(); 2].map(|()| nodes::free_address());
    let config = nodes::config(first, &[], Some(1), KEY);
    let store = nodes::begin(format!("{config}roles = [\"store\"]\n"));
    nodes::status(&store); // Waits for its HTTP port.
    wait_for("the first node", || {
        Api::of(&store).get("/readyz").status == 200
    });
    let builder = Broker::builder().arg("--api").arg("off");
    let broker = &builder
        .config(nodes::config(second, &[first], None, KEY))
        .start();
    let (api, tenant) = (Api::of(&store), "acme".to_owned());
    let site = Site {
        broker,
        api,
        tenant,
    };
    let mut client = site.connect(&Connect::v5("c"));
    let page = site.api.get(&site.path("clients")).ok();
    assert_eq!(page["items"][0]["client_id"], "c");
    assert_eq!(page["missing_nodes"], json!([]));
    site.api.delete(&site.path_of("c", "")).ok();
    client.expect_disconnect(0x98);
}

#[test]
fn sessions_of_several_ranges_are_listed_and_ended() {
    let broker = &Broker::builder().nodes(3).start();
    let [site, neighbour] = ["acme", "next"].map(|tenant| Site {
        broker,
        api: Api::of(broker),
        tenant: tenant.to_owned(),
    });
    let ids: Vec<_> = (0..40)
        .map(|number| format!("{number:02}{}", "x".repeat(500)))
        .collect();
    ids.iter().for_each(|id| site.store(id, &["t"]));
    neighbour.store("c", &["t"]);
    wait_for("three ranges of sessions", || {
        let ranges = site.api.list("/v1/ranges");
        ranges.iter().filter(|it| it["service"] == "inbox").count() >= 3
    });
    for limit in [1, 7, 1000] {
        assert_eq!(site.ids(&format!("clients?limit={limit}")), ids);
        assert_eq!(site.ids(&format!("subscriptions?limit={limit}")), ids);
    }
    assert_eq!(site.ids("clients?prefix=2"), ids[20..30]);
    assert_eq!(site.api.list("/v1/clients").len(), 41);
    let ended = site.api.delete(&site.path("clients?idle_seconds=0")).ok();
    assert_eq!(ended["ended"], 40);
    assert_eq!(members(&site.api.list("/v1/clients"), "client_id"), ["c"]);
}
