use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Extension, Router};
use bifrust_management::access::holder::Account;
use bytes::Bytes;

use super::*;
use crate::MeterRegistry;

const PLACES: usize = 16;
/// A guard against hanging.
const PATIENCE: Duration = Duration::from_secs(60);
const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";

/// Stands for the guard and an operation: waits for the body, or for ever if that is not empty.
async fn operation(Path(key): Path<String>, Extension(place): Extension<Place>, request: Request) {
    place.assign(Holder::Account(Account::Key(key)));
    let body = axum::body::to_bytes(request.into_body(), 100).await;
    if body.is_ok_and(|body| body == "?") {
        std::future::pending::<()>().await;
    }
}

/// Runs `test` with the address of a listener that frees no place because of silence, so a new connection is served
/// only if it displaces another one.
async fn with_listener(test: fn(SocketAddr)) {
    with_silence(Some(LIFETIME), test).await;
}

/// `silence` replaces the listener's own limit.
async fn with_silence(silence: Option<Duration>, test: fn(SocketAddr)) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new()
        .route("/healthz", get("ok"))
        .route("/large", get(Bytes::from(vec![0; REUSE_BYTES_MAX])))
        .route("/download", get(Bytes::from(vec![0; 1 << 20])))
        .route("/as/{key}", post(operation));
    let mut bounded = Bounded::new(Source::Tcp(listener, None), PLACES, &MeterRegistry::new());
    bounded.silence = silence.unwrap_or(bounded.silence);
    tokio::spawn(bounded.serve(router));
    let test = tokio::task::spawn_blocking(move || test(address));
    test.await.unwrap();
}

fn send(address: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    stream
}

#[track_caller]
fn expect(mut stream: &TcpStream, text: &str) {
    let mut read = vec![0; text.len()];
    stream.read_exact(&mut read).unwrap();
    assert_eq!(String::from_utf8_lossy(&read), text);
}

/// A request whose body of one byte is awaited.
fn begin(address: SocketAddr, key: &str) -> TcpStream {
    let head =
        format!("POST /as/{key} HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n");
    let stream = send(address, &head);
    expect(&stream, CONTINUE);
    stream
}

#[track_caller]
fn assert_served(address: SocketAddr, mut begun: TcpStream) {
    expect(
        &send(address, "GET /healthz HTTP/1.1\r\n\r\n"),
        "HTTP/1.1 200",
    );
    begun.write_all(b"x").unwrap();
    expect(&begun, "HTTP/1.1 200");
}

#[tokio::test]
async fn a_download_that_is_not_read_leaves_nothing_in_the_kernel() {
    with_silence(Some(Duration::from_secs(1)), |address| {
        let stream = send(address, "GET /download HTTP/1.1\r\n\r\n");
        let deadline = std::time::Instant::now() + PATIENCE;
        while stream.take_error().unwrap().is_none() {
            assert!(std::time::Instant::now() < deadline, "no reset");
            std::thread::sleep(Duration::from_millis(10));
        }
    })
    .await;
}

#[tokio::test]
async fn strangers_at_the_same_address_displace_no_probe_and_no_caller() {
    with_listener(|address| {
        let quiet = begin(address, "quiet");
        let _held: Vec<_> = (0..5 * PLACES).map(|_| send(address, "\r\n\r\n")).collect();
        assert_served(address, quiet);
    })
    .await;
}

#[tokio::test]
async fn slow_bodies_of_one_account_displace_no_probe_and_no_other_account() {
    with_listener(|address| {
        let quiet = begin(address, "quiet");
        let _held: Vec<_> = (0..5 * PLACES).map(|_| begin(address, "loud")).collect();
        assert_served(address, quiet);
    })
    .await;
}

#[tokio::test]
async fn a_connection_gives_way_also_while_nothing_reads_from_it() {
    with_listener(|address| {
        let quiet = begin(address, "quiet");
        let with_more = |_| {
            let mut stream = begin(address, "loud");
            stream.write_all(b"?GET").unwrap();
            stream
        };
        let _held: Vec<_> = (0..5 * PLACES).map(with_more).collect();
        assert_served(address, quiet);
    })
    .await;
}

#[tokio::test]
async fn an_empty_line_is_silence_and_a_slow_body_is_not() {
    with_silence(None, |address| {
        let slow = begin(address, "slow");
        let mut empty = send(address, "\r\n\r\n");
        assert_eq!(empty.read(&mut [0]).unwrap(), 0);
        assert_served(address, slow);
    })
    .await;
}

#[tokio::test]
async fn a_connection_ends_after_a_large_response() {
    with_listener(|address| {
        let mut all = Vec::new();
        let mut stream = send(address, "GET /large HTTP/1.1\r\n\r\n");
        stream.read_to_end(&mut all).unwrap();
        assert!(all.len() > REUSE_BYTES_MAX);
    })
    .await;
}
