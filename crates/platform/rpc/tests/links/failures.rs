//! Tests of peers that die, hang, stop and return, and of limits on connections.

use std::time::{Duration, Instant};

use bifrust_rpc::hello::Reason;
use bifrust_rpc::{Body, CallError, Config, Outgoing, Priority};
use std::num::NonZeroU32;
use tokio::net::{TcpListener, TcpStream};

use super::harness::*;

#[tokio::test]
async fn call_to_an_unreachable_peer_fails_at_once() {
    let a = Member::start(identity(1), patient()).await;
    let (_reserved, address) = reserve();
    let node_2 = a.rpc.node(node(2, 1), address).expect("there is room");
    for _ in 0..3 {
        let failed = node_2.call(to(ECHO, "x"), LONG).await;
        assert_eq!(failed, Err(CallError::Unreachable));
    }
}

#[tokio::test]
async fn call_fails_at_its_deadline_if_the_peer_sends_no_hello() {
    let a = Member::start(identity(1), patient()).await;
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = mute.local_addr().unwrap();
    let node_2 = a.rpc.node(node(2, 1), address).expect("there is room");
    let failed = node_2.call(to(ECHO, "x"), Duration::from_millis(50)).await;
    assert_eq!(failed, Err(CallError::NotSent));
}

/// Forwards connections to an address until its task is aborted.
async fn proxy(to: std::net::SocketAddr) -> (std::net::SocketAddr, tokio::task::AbortHandle) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let passing = tokio::spawn(async move {
        loop {
            let (mut one, _) = listener.accept().await.unwrap();
            let mut other = TcpStream::connect(to).await.unwrap();
            let pair = tokio::io::copy_bidirectional(&mut one, &mut other);
            let _ = pair.await;
        }
    });
    let handle = passing.abort_handle();
    (address, handle)
}

#[tokio::test]
async fn lost_connection_fails_open_requests() {
    let (a, b) = pair(patient()).await;
    let (address, passing) = proxy(b.address).await;
    let call = a.rpc.node(b.id, address).expect("there is room");
    let waits = call.call(to(KEEP, "x"), LONG);
    let kept = until("it is kept", || !b.seen.kept.lock().is_empty());
    let cut = async {
        kept.await;
        passing.abort(); // breaks both connections
    };
    let (lost, ()) = tokio::join!(waits, cut);
    assert_eq!(lost, Err(CallError::Lost));
    // The service sees that the request was cancelled.
    until("it is cancelled", || !b.seen.kept.lock()[0].is_wanted()).await;
}

/// Waits until both ends of a link have reported its end, and returns whether each counted it as
/// lost.
async fn are_lost(a: &Member, b: &Member) -> [bool; 2] {
    until("both are told", || {
        !a.ends().is_empty() && !b.ends().is_empty()
    })
    .await;
    [a, b].map(|member| {
        let ends = member.ends();
        assert_eq!(ends.len(), 1, "{ends:?}");
        let is_lost = ends[0].is_some();
        let counted = member.numbers.of("bifrust_rpc_links_lost");
        assert_eq!(counted, u64::from(is_lost), "{ends:?}");
        is_lost
    })
}

#[tokio::test]
async fn broken_link_is_reported_with_a_reason_and_counted() {
    let (a, b) = pair(patient()).await;
    let (address, passing) = proxy(b.address).await;
    let call = a.rpc.node(b.id, address).expect("there is room");
    call.call(to(ECHO, ""), LONG).await.expect("it lives");
    // The operating system closes the connections of a killed process in the same way.
    passing.abort();
    assert_eq!(are_lost(&a, &b).await, [true, true]);
}

#[tokio::test]
async fn closed_link_is_not_counted_as_lost() {
    let (a, b) = pair(patient()).await;
    a.to(&b).call(to(ECHO, ""), LONG).await.expect("it lives");
    b.rpc.stop(LONG).await;
    assert_eq!(are_lost(&a, &b).await, [false, false]);
}

#[tokio::test]
async fn probe_is_not_counted_as_a_lost_link() {
    let (a, b) = pair(patient()).await;
    a.rpc.probe(b.address).await.expect("the node is accepted");
    until("it is over", || !b.ends().is_empty()).await;
    assert_eq!(b.ends(), [None]);
    assert_eq!(b.numbers.of("bifrust_rpc_links_lost"), 0);
}

#[tokio::test]
async fn call_to_a_hanging_peer_fails_at_its_deadline() {
    let (a, b) = pair(patient()).await;
    let call = a.to(&b);
    call.call(to(ECHO, ""), LONG).await.expect("it lives");
    let mut limit = Duration::from_millis(50);
    loop {
        let began = Instant::now();
        let late = call.call(to(KEEP, "x"), limit).await;
        // The clock of a link counts whole milliseconds.
        assert!(began.elapsed() + Duration::from_millis(1) >= limit);
        if late != Err(CallError::NotSent) || limit > LONG {
            return assert_eq!(late, Err(CallError::Unknown));
        }
        // The deadline passed before the request left, so the peer must not have the request.
        call.call(to(ECHO, ""), LONG).await.expect("it lives");
        assert!(b.seen.kept.lock().is_empty());
        limit *= 2;
    }
}

#[tokio::test]
async fn restarted_peer_is_called_again() {
    let (_reserved, address) = reserve();
    let a = Member::start(identity(1), patient()).await;
    let b = Member::start_at(identity(2), patient(), address).await;
    let call = a.to(&b);
    call.call(to(ECHO, ""), LONG).await.expect("it lives");
    let id = b.id;
    b.rpc.stop(Duration::ZERO).await;
    drop(b);
    let failed = call.call(to(ECHO, ""), LONG).await;
    assert!(failed.is_err());
    let again = Member::start_at(identity(2), patient(), address).await;
    assert_eq!(again.id, id);
    let began = Instant::now();
    while call.call(to(ECHO, ""), LONG).await.is_err() {
        assert!(began.elapsed() < LONG);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn stopping_node_answers_open_requests() {
    let (_reserved, address) = reserve();
    let a = Member::start(identity(1), patient()).await;
    let b = Member::start_at(identity(2), patient(), address).await;
    let call = a.to(&b);
    let waits = call.call(to(KEEP, "x"), LONG);
    let seen = b.seen.clone();
    let stops = async {
        until("it is kept", || !seen.kept.lock().is_empty()).await;
        let answers = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let reply = seen.kept.lock().remove(0);
            reply.done(Body::payload("last"));
        };
        tokio::join!(b.rpc.stop(LONG), answers);
    };
    let (answer, ()) = tokio::join!(waits, stops);
    assert_eq!(answer, Ok(Body::payload("last")));
    let refused = call.call(to(ECHO, ""), LONG).await;
    assert!(refused.is_err());
    assert_eq!(b.numbers.gauge_of("bifrust_rpc_links accepted"), 0);
    // A peer that stops is not a protocol violation.
    assert_eq!(a.numbers.of("bifrust_rpc_link_faults"), 0);
}

#[tokio::test]
async fn accepted_links_and_handshakes_are_limited() {
    let config = Config {
        accepted_max: NonZeroU32::MIN,
        handshakes_max: NonZeroU32::new(2).unwrap(),
        ..patient()
    };
    let a = Member::start(identity(1), config).await;
    let b = Member::start(identity(2), patient()).await;
    let call = b.to(&a);
    assert!(call.call(to(ECHO, ""), LONG).await.is_ok());
    // The second link of the same peer exceeds the limit.
    let urgent = Outgoing {
        priority: Priority::Consensus,
        ..to(ECHO, "")
    };
    assert_eq!(call.call(urgent, LONG).await, Err(CallError::Unreachable));
    assert_eq!(b.refusals()[0].reason(), Reason::Full);
    until("it is told", || !a.refusals().is_empty()).await;
    assert_eq!(a.refusals()[0].reason(), Reason::Full);
    // Connections that send nothing are closed.
    let mut silent = Vec::new();
    for _ in 0..4 {
        silent.push(TcpStream::connect(a.address).await.unwrap());
    }
    let full = "bifrust_rpc_refused full";
    until("they are counted", || a.numbers.of(full) >= 3).await;
}

#[tokio::test]
async fn silent_connections_do_not_keep_nodes_out() {
    let config = Config {
        handshakes_max: NonZeroU32::new(2).unwrap(),
        ..patient()
    };
    let a = Member::start(identity(1), config).await;
    let b = Member::start(identity(2), patient()).await;
    let mut silent = Vec::new();
    for _ in 0..3 {
        silent.push(TcpStream::connect(a.address).await.unwrap());
    }
    assert!(b.to(&a).call(to(ECHO, ""), LONG).await.is_ok());
}

#[tokio::test]
async fn handshake_that_takes_too_long_is_ended() {
    let config = Config {
        hello_timeout: Duration::from_millis(50),
        ..patient()
    };
    let a = Member::start(identity(1), config).await;
    let _silent = TcpStream::connect(a.address).await.unwrap();
    let timeout = "bifrust_rpc_refused timeout";
    until("it is counted", || a.numbers.of(timeout) == 1).await;
}

#[tokio::test]
async fn calls_to_a_forgotten_node_fail() {
    let (a, b) = pair(patient()).await;
    let call = a.to(&b);
    call.call(to(ECHO, ""), LONG).await.expect("it lives");
    a.rpc.forget(b.id);
    let refused = call.call(to(ECHO, ""), LONG).await;
    assert_eq!(refused, Err(CallError::Unreachable));
    until("the link is gone", || {
        b.numbers.gauge_of("bifrust_rpc_links accepted") == 0
    })
    .await;
    // The node can be added again.
    assert!(a.to(&b).call(to(ECHO, ""), LONG).await.is_ok());
}
