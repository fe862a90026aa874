//! TCP, TLS, WebSocket and proxies, below MQTT.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::client::{PATIENCE, Transport};
use bifrust_e2e::secure::Secure;
use bifrust_e2e::websocket::{Opcode, WebSocket};
use bifrust_e2e::{Broker, Carrier, Client, Connect, Packet, Version};
use tempfile::TempDir;

mod bad_input;
mod tcp_probes;

fn start(more: &str) -> (Broker, TempDir) {
    start_with("", more)
}

/// Starts a broker that gives clients one second to connect and send CONNECT.
fn start_hasty(more: &str) -> (Broker, TempDir) {
    start_with("[limits]\nconnect_timeout_seconds = 1\n", more)
}

fn start_with(limits: &str, more: &str) -> (Broker, TempDir) {
    Carrier::none_is_asked_for();
    let folder = TempDir::with_prefix("bifrust-transports-").expect("a folder");
    let (cert, key) = Authority::of_servers()
        .of_localhost()
        .write(folder.path(), "server");
    let config = format!(
        "{limits}[log]\nlevel = \"debug\"\nconnections = true\n\
         [listen]\ntls = \"127.0.0.1:0\"\nwss = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n{more}"
    );
    (Broker::builder().config(config).start(), folder)
}

fn dial(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("an option");
    stream
}

/// Reads everything until the end of the connection.
fn rest(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut chunk = [0; 1024];
    loop {
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => bytes.extend_from_slice(&chunk[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("it is not closed after {bytes:?}")
            }
            _ => return bytes,
        }
    }
}

fn answer_to(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = dial(address);
    stream.write_all(bytes).expect("open");
    rest(&mut stream)
}

fn upgrade(address: SocketAddr, path: &str, more: &str) -> Vec<u8> {
    format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{more}\r\n"
    )
    .into_bytes()
}

#[test]
fn proxies_name_the_client() {
    let (broker, _folder) = start(
        "proxy_protocol = true\nforwarded_for = true\ntrusted_proxies = [\"127.0.0.0/8\", \"::1\"]\n",
    );
    let v1 = b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 1883\r\n".to_vec();
    let v2 =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x08\xc0\0\x02\x01\x12\x34\x07\x5b".to_vec();
    // Some proxies pass the client's certificate on.
    let mut long =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x20\x0f\xc0\0\x02\x09\xc0\0\x02\x01\x12\x34\x07\x5b"
            .to_vec();
    long.extend(b"\xe0\x20\x00");
    long.resize(16 + 0x200f, b'c');
    let is_told = |peer: &str| {
        let deadline = Instant::now() + PATIENCE;
        while !broker.log().contains(peer) {
            assert!(Instant::now() < deadline, "{peer} is not in the log");
            std::thread::yield_now();
        }
    };
    for (header, peer) in [
        (&v1, "192.0.2.7:56324"),
        (&v2, "192.0.2.8:4660"),
        (&long, "192.0.2.9:4660"),
    ] {
        // Header and CONNECT in one segment, and byte by byte.
        for step in [usize::MAX, 1] {
            let mut stream = dial(broker.tcp());
            stream.set_nodelay(true).expect("an option");
            let bytes = [&header[..], &Connect::v5("c").encode()].concat();
            for chunk in bytes.chunks(step.min(bytes.len())) {
                stream.write_all(chunk).expect("open");
            }
            let mut client = Client::over(Box::new(stream), Version::V5);
            assert!(matches!(
                client.next_packet(),
                Packet::Connack { code: 0, .. }
            ));
        }
        is_told(peer);
    }
    // An HTTP proxy can name the client in both places. Whether it is trusted depends on its own
    // address, not on the one in its PROXY header.
    let request = |address, client: &str| {
        let fields = "Sec-WebSocket-Protocol: mqtt\r\nX-Forwarded-For: ";
        let request = upgrade(
            address,
            "/mqtt",
            &format!("{fields}{client}, 127.0.0.1\r\n"),
        );
        let connect = WebSocket::frame(Opcode::Binary, true, &Connect::v5("x").encode());
        [request, connect].concat()
    };
    let mut stream = dial(broker.wss());
    stream.write_all(&v1).expect("open");
    let mut secure = Secure::open(stream, &["http/1.1"]);
    let bytes = request(broker.wss(), "198.51.100.8");
    secure.send(&bytes).expect("open");
    is_told("198.51.100.8:0");
    let same = b"PROXY TCP4 198.51.100.11 192.0.2.1 4711 1883\r\n";
    for (header, client, port) in [
        (&b"PROXY UNKNOWN \xff\r\n"[..], "198.51.100.9", 0),
        (&v2, "198.51.100.10", 0),
        (same, "198.51.100.11", 4711),
    ] {
        let mut stream = dial(broker.ws());
        let bytes = [header, &request(broker.ws(), client)].concat();
        stream.write_all(&bytes).expect("open");
        is_told(&format!("{client}:{port}"));
    }
}
