//! `bifrust sub` against a scripted broker.

#![allow(clippy::unwrap_used)] // helpers of tests

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Output, Stdio};

const ACCEPTED: &[u8] = &[0x20, 3, 0, 0, 0];
const CLEAN_START: u8 = 0b10;

struct Broker(TcpListener);

impl Broker {
    fn new() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").unwrap())
    }

    fn subscribe(&self, more: &[&str]) -> Child {
        let port = self.0.local_addr().unwrap().port().to_string();
        Command::new(env!("CARGO_BIN_EXE_bifrust"))
            .args(["sub", "-p", &port, "-t", "t", "-W", "60"])
            .args(more)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Accepts the next connection and answers its CONNECT with these bytes; returns the flags of
    /// CONNECT.
    fn accept(&self, connack: &[u8]) -> (TcpStream, u8) {
        let (mut stream, _) = self.0.accept().unwrap();
        let connect = packet(&mut stream);
        stream.write_all(connack).unwrap();
        (stream, connect[7])
    }

    /// Accepts the next connection and its subscription.
    fn serve(&self) -> (TcpStream, u8) {
        let (mut stream, flags) = self.accept(ACCEPTED);
        let subscribe = packet(&mut stream);
        let suback = [0x90, 4, subscribe[0], subscribe[1], 0, 0];
        stream.write_all(&suback).unwrap();
        (stream, flags)
    }

    /// The exit code and stderr of the client, which must not have connected again.
    fn ended(&self, client: Child) -> (Option<i32>, String) {
        let Output { status, stderr, .. } = client.wait_with_output().unwrap();
        self.0.set_nonblocking(true).unwrap();
        assert!(self.0.accept().is_err(), "it connected again");
        (status.code(), String::from_utf8(stderr).unwrap())
    }
}

/// The body of a short packet.
fn packet(stream: &mut TcpStream) -> Vec<u8> {
    let mut head = [0; 2];
    stream.read_exact(&mut head).unwrap();
    let mut body = vec![0; head[1].into()];
    stream.read_exact(&mut body).unwrap();
    body
}

fn publish(payload: u8) -> [u8; 7] {
    [0x30, 5, 0, 1, b't', 0, payload]
}

#[test]
fn a_lost_connection_is_made_again_and_the_count_goes_on() {
    let broker = Broker::new();
    let client = broker.subscribe(&["-C", "2"]);
    let (mut first, flags) = broker.serve();
    assert_eq!(flags & CLEAN_START, CLEAN_START);
    first.write_all(&publish(b'1')).unwrap();
    drop(first);
    // The broker is temporarily busy.
    drop(broker.accept(&[0x20, 3, 0, 0x89, 0]));
    let (mut second, flags) = broker.serve();
    assert_eq!(flags & CLEAN_START, 0, "it asks for its session");
    second.write_all(&publish(b'2')).unwrap();
    packet(&mut second);
    drop(second);
    let output = client.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(output.stdout, b"1\n2\n");
}

#[test]
fn a_broker_that_restarts_is_waited_for_and_one_that_refuses_is_not() {
    let broker = Broker::new();
    let client = broker.subscribe(&[]);
    let (mut stream, _) = broker.serve();
    stream.write_all(&[0xe0, 2, 0x8b, 0]).unwrap();
    drop(broker.accept(&[0x20, 3, 0, 0x87, 0]));
    let (code, told) = broker.ended(client);
    assert_eq!(code, Some(1));
    assert!(told.contains("server shutting down"), "{told}");
    assert!(
        told.contains("error: the broker refused the connection: not authorized"),
        "{told}"
    );
}

#[test]
fn a_first_refusal_ends_it() {
    for answer in [&[0x20, 3, 0, 0x87, 0][..], &[0x20, 3, 0, 0x89, 0], &[]] {
        let broker = Broker::new();
        let client = broker.subscribe(&[]);
        drop(broker.accept(answer));
        let (code, told) = broker.ended(client);
        assert_eq!(code, Some(1), "{answer:02x?}: {told}");
    }
}

#[test]
fn a_client_that_another_one_replaced_does_not_come_back() {
    let broker = Broker::new();
    let client = broker.subscribe(&["-i", "me"]);
    let (mut stream, _) = broker.serve();
    stream.write_all(&[0xe0, 2, 0x8e, 0]).unwrap();
    drop(stream);
    let (code, told) = broker.ended(client);
    assert_eq!(code, Some(1));
    assert!(told.contains("session taken over (0x8e)"), "{told}");
}

#[test]
fn the_reason_of_a_broker_stays_within_its_line() {
    let broker = Broker::new();
    let client = broker.subscribe(&[]);
    drop(broker.accept(b"\x20\x0a\0\x87\x07\x1f\0\x04a\n\x1bb"));
    let (_, told) = broker.ended(client);
    assert!(told.contains(r"(0x87): a\n\u{1b}b"), "{told:?}");
}
