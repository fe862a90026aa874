//! A node that was paused, and a node with another key file.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::rules::with_all_topics;
use bifrust_e2e::{Api, nodes};
use serde_json::json;

use super::{KEY, SECRET, Service};
use crate::registry::{fails, until};

#[test]
fn the_key_of_a_deleted_tenant_does_not_reach_its_successor_through_a_paused_node() {
    let service = Service::start(3);
    nodes::wait_for_voters(&service.broker);
    let (old, node, operator) = (
        service.tenant("acme"),
        service.broker.node(2),
        &service.operator,
    );
    until("the node knows the key", || {
        Api::of(node)
            .with_key(&old.key)
            .get(&old.path("bans"))
            .status
            == 200
    });
    let (ban, mut requests) = (old.path("bans/new"), Vec::new());
    service.broker.pause(2, |_| {
        // The paused node may have led the registry.
        until("the tenant is deleted", || {
            operator.delete("/v1/tenants/acme").status == 404
        });
        service
            .tenant("acme")
            .put("bans/new", json!({"user": "eve"}));
        std::thread::sleep(Duration::from_secs(1));
        for method in ["DELETE", "GET"].repeat(4) {
            let mut stream = TcpStream::connect(node.addresses().api.unwrap()).unwrap();
            let headers = format!("Host: localhost\r\nAuthorization: Bearer {}", old.key);
            write!(stream, "{method} {ban} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
            requests.push(stream);
        }
    });
    for mut stream in requests {
        let mut start = [0; "HTTP/1.1 200".len()];
        stream.set_read_timeout(Some(PATIENCE * 3)).unwrap();
        stream.read_exact(&mut start).unwrap();
        let start = String::from_utf8_lossy(&start);
        assert!(start.ends_with("401") || start.ends_with("503"), "{start}");
    }
    operator.get(&ban).ok();
}

#[test]
fn no_secret_is_stored_while_a_node_has_another_key() {
    let mut service = Service::start(3);
    nodes::wait_for_voters(&service.broker);
    let acme = service.tenant("acme");
    acme.put(
        "methods/tokens",
        with_all_topics(json!({"kind": "jwt", "secret": SECRET})),
    );
    service.file("tenants.key", &KEY.to_uppercase());
    service.broker.stop_and_restart(2, || {});
    until("the problem names the node", || {
        acme.get("methods/tokens")["problem"]
            .to_string()
            .contains("the operator has to give the node")
    });
    let odd = Api::of(service.broker.node(2));
    let refusal = odd.put(&acme.path("methods/tokens"), &json!({"secret": SECRET}));
    assert!(refusal.problem(409).contains("same self_service.key_file"));
    let file = format!("[tenants.acme.methods.tokens]\nkind = 'jwt'\nsecret = '{SECRET}'");
    fails(&odd, "apply -f -", &file, "same self_service.key_file");
    acme.put("methods/tokens", json!({"audience": "mqtt"}));
}
