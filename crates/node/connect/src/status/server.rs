//! The HTTP port. Its connections are few and short, so that no caller takes the descriptors that routes need.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::Route;
use super::metrics::{lines_of_troubles, metrics};

const CONNECTIONS_MAX: usize = 64;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Answers requests on a thread of its own, until the process ends.
pub(crate) fn serve(listener: std::net::TcpListener, routes: Vec<Arc<Route>>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    listener.set_nonblocking(true)?;
    let is_loopback = listener.local_addr()?.ip().to_canonical().is_loopback();
    let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
    let thread = std::thread::Builder::new().name("metrics".to_owned());
    thread
        .spawn(move || runtime.block_on(accept(listener, routes.into(), is_loopback)))
        .map(drop)
}

async fn accept(listener: TcpListener, routes: Arc<[Arc<Route>]>, is_loopback: bool) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => drop(connections.spawn(tokio::time::timeout(
                ANSWER_WITHIN,
                answer(stream, routes.clone(), is_loopback),
            ))),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn answer(
    mut stream: TcpStream,
    routes: Arc<[Arc<Route>]>,
    is_loopback: bool,
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(1024);
    let ((status, body), is_head) = loop {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&bytes) {
            Ok(parsed) if parsed.is_complete() => {
                break (
                    respond(&request, &routes, is_loopback),
                    request.method == Some("HEAD"),
                );
            }
            Ok(_) if bytes.len() < REQUEST_BYTES_MAX => {}
            _ => {
                break (
                    (
                        "400 Bad Request",
                        "this port speaks plain HTTP/1.1\n".to_owned(),
                    ),
                    false,
                );
            }
        }
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let response = if is_head { head } else { head + &body };
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

fn respond(
    request: &httparse::Request<'_, '_>,
    routes: &[Arc<Route>],
    is_loopback: bool,
) -> (&'static str, String) {
    let path = request.path.and_then(|path| path.split('?').next());
    match path.filter(|_| matches!(request.method, Some("GET" | "HEAD"))) {
        Some("/metrics") => ("200 OK", metrics(routes)),
        Some("/healthz") => ("200 OK", "running\n".to_owned()),
        Some("/readyz") => match lines_of_troubles(routes, is_loopback) {
            none if none.is_empty() => ("200 OK", "ready\n".to_owned()),
            troubles => ("503 Service Unavailable", troubles),
        },
        _ => (
            "404 Not Found",
            "there are GET /metrics, /readyz and /healthz\n".to_owned(),
        ),
    }
}
