//! Listener addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};

use bifrust_model::{Event, EventKind};
use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connect, Packet, Version};
use bifrust_plugin_api::{EventSet, EventSink};

use super::{Broker, Client, PATIENCE};

/// Reports the addresses of connected clients.
struct Connected(Sender<SocketAddr>);

impl EventSink for Connected {
    fn interests(&self) -> EventSet {
        EventSet::NONE.with(EventKind::ClientConnected)
    }

    fn accept(&self, event: &Event) {
        let client = event.client.as_ref().unwrap();
        let _ = self.0.send(client.peer.unwrap()); // the test may be over
    }
}

#[test]
fn a_listener_on_all_addresses_takes_both_kinds_and_names_each_as_it_is() {
    let all = IpAddr::from(Ipv6Addr::UNSPECIFIED);
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return; // no IPv6 here
    }
    let (sender, connected) = channel();
    let broker = Broker::listening_at(all, Config::default(), 2, vec![Box::new(Connected(sender))]);
    for address in [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()] {
        let address: IpAddr = address;
        let stream = TcpStream::connect((address, broker.tcp.port())).unwrap();
        let own = stream.local_addr().unwrap();
        let mut client = Client::new(stream, Version::V5);
        client.send(&Packet::Connect(Box::new(Connect::new(Version::V5, "c"))));
        assert!(matches!(client.read(), Packet::Connack(_)));
        let peer = connected.recv_timeout(PATIENCE).unwrap();
        assert_eq!(peer, own);
    }
}
