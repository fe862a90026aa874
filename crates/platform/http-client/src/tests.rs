use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use super::*;

fn config(url: &str) -> Config {
    Config {
        url: url.to_owned(),
        ca_file: None,
        headers: Vec::new(),
        timeout: Duration::from_secs(60),
        idle_connections_max: 1,
        response_bytes_max: 4,
    }
}

/// Accepts one connection, and answers its requests with `responses`. Returns the URL.
fn serve(responses: &'static [&'static str]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(stream.try_clone().unwrap()).lines();
        let mut responses = responses.iter();
        for _ in lines.map_while(Result::ok).filter(String::is_empty) {
            let response = responses.next().unwrap_or(&"");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    url
}

#[test]
fn one_connection_carries_requests_and_a_redirect_is_not_followed() {
    let url = serve(&[
        "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nfour",
        "HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nfive!",
    ]);
    let client = Client::for_any_address(&config(&url)).unwrap();
    assert_eq!(client.get().unwrap().body, b"four");
    assert_eq!(client.get().unwrap().status, 302);
    assert_eq!(client.get().unwrap_err(), RequestError::TooLarge(4));
}

/// Posts `body` to a server that sends `response` and closes the connection. Also returns what the server received.
fn post(body: &[u8], response: String) -> (Result<Response, RequestError>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = config(&format!("http://{}/p?q", listener.local_addr().unwrap()));
    (config.response_bytes_max, config.idle_connections_max) = (1 << 20, 0);
    let len = body.len() as u64;
    let server = std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let (mut reader, mut request) = (BufReader::new(&stream), String::new());
        while reader.read_line(&mut request).unwrap() > 2 {}
        reader.take(len).read_to_string(&mut request).unwrap();
        drop((&stream).write_all(response.as_bytes()));
        request
    });
    let result = Client::for_any_address(&config).unwrap().post(&[], body);
    (result, server.join().unwrap())
}

#[tokio::test]
async fn large_bodies_pass_in_each_framing_even_if_the_caller_is_a_task() {
    let text = "0123456789".repeat(10_000);
    let chunks = "a\r\n0123456789\r\n".repeat(10_000);
    for response in [
        format!("HTTP/1.0 200 OK\r\n{}\r\n{text}", "a: b\r\n".repeat(128)),
        format!("HTTP/1.1 100 Go\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\n{text}"),
        format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{chunks}0\r\n\r\n"),
        format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{chunks}0\r\n"),
    ] {
        let (response, request) = post(text.as_bytes(), response);
        assert!(request.starts_with("POST /p?q HTTP/1.1\r\n") && request.ends_with(&text));
        assert!(response.unwrap().body == text.as_bytes());
    }
}

#[test]
fn an_empty_post_has_a_length_and_an_incomplete_or_oversized_head_or_body_fails() {
    for response in [
        String::new(),
        "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nfo".to_owned(),
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nfo\r\n".to_owned(),
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nfo".to_owned(),
        format!("HTTP/1.1 200 OK\r\na: {}\r\n\r\n", "b".repeat(100_000)),
    ] {
        let (response, request) = post(&[], response);
        assert!(request.contains("content-length: 0\r\n"), "{request}");
        assert!(matches!(response, Err(RequestError::Failed(_))));
    }
}

#[test]
fn a_response_arrives_although_the_server_closes_without_reading_the_body() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = config(&format!("http://{}/", listener.local_addr().unwrap()));
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.read_exact(&mut [0; 1000]).unwrap();
        stream
            .write_all(b"HTTP/1.1 413 Large\r\ncontent-length: 2\r\n\r\nno")
            .unwrap();
    });
    let client = Client::for_any_address(&config).unwrap();
    // The body must not fit into the buffers of the sockets.
    let response = client.post(&[], &vec![0; 16 << 20]).unwrap();
    assert_eq!((response.status, &response.body[..]), (413, &b"no"[..]));
}

#[test]
fn a_body_that_never_ends_times_out() {
    let mut config = config(&serve(&["HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nfo"]));
    config.timeout = Duration::from_millis(200);
    let client = Client::for_any_address(&config).unwrap();
    let began = Instant::now();
    let mut errors = std::iter::repeat_with(|| client.get().unwrap_err().to_string());
    // No request is sent until the thread that looks up the address has run.
    let error = errors.find(|error| {
        assert!(began.elapsed() < Duration::from_secs(60), "{error}");
        !error.ends_with("no name server answers")
    });
    assert_eq!(error.unwrap(), "no response within 200 ms");
}

#[test]
fn invalid_urls_and_headers_are_refused_without_showing_secrets() {
    for url in ["", "localhost:80", "ftp://localhost/secret", "http://a b/"] {
        let error = check_url(url).unwrap_err().to_string();
        assert!(error.starts_with("the URL") && !error.contains("secret"));
    }
    let mut config = config("http://127.0.0.1:1/");
    config.headers = vec![("authorization".to_owned(), "secret\n".to_owned())];
    let error = Client::for_any_address(&config).err().unwrap().to_string();
    assert!(error.contains("authorization") && !error.contains("secret"));
}

#[test]
fn no_request_is_sent_during_the_pause_that_a_service_asks_for() {
    let url = serve(&[
        "HTTP/1.1 429 Slow\r\nretry-after: 3600\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
    ]);
    let client = Client::for_any_address(&config(&url)).unwrap();
    assert_eq!(client.get().unwrap().status, 429);
    assert_eq!(client.clone().get().unwrap_err(), RequestError::Paused);
    assert!(*client.paused_until() <= Some(Instant::now() + PAUSE_MAX));
    *client.paused_until() = Some(Instant::now());
    assert_eq!(client.get().unwrap().status, 200);
}

#[test]
fn a_date_in_retry_after_counts_by_the_clock_of_the_service() {
    let mut headers = HeaderMap::new();
    add_header(&mut headers, "date", "Sun, 06 Nov 1994 08:49:30 GMT").unwrap();
    for (asked, seconds) in [
        ("Sun, 06 Nov 1994 08:49:37 GMT", Some(7)),
        ("-1", None),
        ("soon", None),
    ] {
        add_header(&mut headers, "retry-after", asked).unwrap();
        let pause = pause_of(503, &headers, SystemTime::now());
        assert_eq!(pause, seconds.map(Duration::from_secs), "{asked}");
    }
}

#[test]
fn a_header_may_have_text_beyond_ascii_but_no_line_break() {
    let mut headers = HeaderMap::new();
    add_header(&mut headers, "x-site", "Zürich").unwrap();
    assert_eq!(headers["x-site"].as_bytes(), "Zürich".as_bytes());
    assert!(add_header(&mut headers, "x-site", "a\r\nb: c").is_err());
}
