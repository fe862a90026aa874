//! Listener addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bifrust_e2e::network::Network;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect};

#[test]
fn a_listener_on_all_addresses_accepts_ipv4_and_ipv6_and_names_each_peer_as_it_is() {
    Carrier::none_is_asked_for();
    let network = Network::new(1);
    network.enter(0);
    let builder = Broker::builder().strict().arg("--tcp").arg("[::]:0");
    let broker = builder.start();
    let api = Api::of(&broker);
    let added = api.cli(&["user", "add", "--user", "u", "--all-topics"], "secret");
    assert_eq!(added.code, 0, "{added:?}");
    for (id, address) in [
        ("four", IpAddr::from(Ipv4Addr::LOCALHOST)),
        ("six", IpAddr::from(Ipv6Addr::LOCALHOST)),
    ] {
        let address = SocketAddr::new(address, broker.tcp().port());
        let client = Client::connect(address, &Connect::v5(id).user("u").password("secret"));
        let own = client.socket().local_addr().expect("an open socket");
        let shown = api.get(&format!("/v1/tenants/default/clients/{id}")).text();
        assert!(shown.contains(&format!("\"{own}\"")), "{own}: {shown}");
    }
}
