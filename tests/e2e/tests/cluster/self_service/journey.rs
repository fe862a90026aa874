//! The ways of a provider and of a tenant through three nodes, with real programs.

use std::time::{Duration, Instant};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::counterpart::Counterpart;
use bifrust_e2e::page::Page;
use bifrust_e2e::{Client, Connect, Publish, tools};
use serde_json::json;

use super::{Hook, Service, issue};
use crate::registry::{NOT_AUTHORIZED, login, until};

#[test]
fn the_page_for_providers_leads_to_a_tenant_with_a_device() {
    let output = Page::read("docs/tenants-and-security/provider.md").run("127.0.8.");
    for line in [
        "\nrunning\n",
        "\nthe device is refused\n",
        "acme/owner",
        "\"TotalConnections\",tenant=\"acme\"} 1000",
    ] {
        assert!(output.stdout.contains(line), "{line}: {output:?}");
    }
    assert!(output.stderr.contains("not authorised"), "{output:?}");
}

/// A client on each node, as soon as that accepts it.
fn on_each_node(connect: impl Fn(usize) -> Result<Client, u8>) -> [Client; 3] {
    [0, 1, 2].map(|node| {
        let mut client = None;
        until("the node accepts the client", || {
            client = connect(node).ok();
            client.is_some()
        });
        client.expect("it was accepted")
    })
}

#[test]
fn tokens_of_an_openid_provider_open_each_node_and_a_webhook_hears_of_it() {
    let mut provider = Counterpart::start(&mut tools::node("oidc"));
    let (service, hook, issuer) = (
        Service::start(3),
        Hook::start(),
        provider.line_with("http://"),
    );
    let acme = service.tenant("acme");
    acme.put(
        "sinks/backend",
        json!({"kind": "webhook", "url": hook.server.url("/"), "types": ["CLIENT_CONNECTED"]}),
    );
    acme.put(
        "methods/login",
        json!({"kind": "jwt", "issuer": issuer, "audience": "mqtt", "publish": ["users/%u"], "subscribe": []}),
    );
    for step in ["first", "rotate"] {
        let connect = login("", "any", &provider.ask(step));
        let mut nodes = std::collections::HashSet::new();
        for mut client in
            on_each_node(|node| service.connect(node, "acme.mqtt.test", None, &connect))
        {
            assert_eq!(
                client.publish(&Publish::new("users/other", "").qos(1)),
                NOT_AUTHORIZED
            );
            let (event, _) = hook.next();
            assert_eq!([&event["tenant"], &event["user"]], ["acme", "pump-7"]);
            nodes.insert(event["node"].to_string());
        }
        assert_eq!(nodes.len(), 3);
        assert!(
            service
                .connect(0, "other.mqtt.test", None, &connect)
                .is_err()
        );
    }
}

mod timed {
    use super::*;

    #[test]
    fn a_revocation_a_ban_and_a_removed_authority_end_their_connections_within_2_s() {
        bifrust_pauses::unless_paused(Duration::from_millis(300), || {
            let (service, authority) = (Service::start(3), Authority::new("devices"));
            bifrust_e2e::nodes::wait_for_voters(&service.broker);
            let acme = service.tenant("acme");
            acme.register(&authority);
            let registered = Instant::now();
            let [revoked, banned, rest] =
                [("revoked", 1), ("banned", 2), ("rest", 3)].map(|(name, serial)| {
                    let device = issue(&authority, name, serial);
                    on_each_node(|node| {
                        service.connect(node, "acme.mqtt.test", Some(&device), &Connect::v5(""))
                    })
                });
            eprintln!(
                "nine devices were connected after {:?}",
                registered.elapsed()
            );
            let end = |mut clients: [Client; 3], change: &dyn Fn()| {
                clients.iter_mut().for_each(Client::ping);
                let began = Instant::now();
                change();
                clients
                    .iter_mut()
                    .for_each(|it| it.expect_disconnect(NOT_AUTHORIZED));
                eprintln!("the connections ended after {:?}", began.elapsed());
                assert!(began.elapsed() < Duration::from_secs(2));
            };
            end(revoked, &|| {
                drop(acme.put(
                    "authorities/devices",
                    json!({"revocation_list": authority.revoke(&[1])}),
                ))
            });
            end(banned, &|| {
                drop(acme.put("bans/one", json!({"user": "banned"})))
            });
            end(rest, &|| acme.delete("authorities/devices"));
        });
    }
}
