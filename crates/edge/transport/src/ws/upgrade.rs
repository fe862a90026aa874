//! Checks and answers the HTTP request that opens a WebSocket (RFC 6455, 4.2).

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use tungstenite::handshake::derive_accept_key;

use super::origin;
use crate::config::TransportConfig;
use crate::network::Network;

/// Accepted paths.
const PATHS: [&str; 2] = ["/mqtt", "/"];
/// Accepted sub-protocols (MQTT-6.0.0-3). The last two are old names of the first.
const PROTOCOLS: [&str; 3] = ["mqtt", "mqttv3.1", "mqttv3.1.1"];
/// Maximum length of a request in bytes.
pub(super) const REQUEST_MAX: usize = 16 << 10;
/// Maximum number of header fields of a request.
const FIELDS_MAX: usize = 64;
/// Length of 16 bytes in Base64.
const KEY_LEN: usize = 24;
/// Maximum number of bytes of a request that a refusal quotes.
const QUOTE_MAX: usize = 100;

/// The result of checking a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Upgrade {
    /// The request is incomplete.
    Partial,
    /// The request is accepted.
    Accepted {
        /// Length of the request in bytes.
        len: usize,
        /// The HTTP response.
        answer: String,
        /// The client's address, if a proxy named it.
        source: Option<SocketAddr>,
    },
    Refused(Status),
}

/// The HTTP status for a refused request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Status {
    BadRequest(&'static str),
    Forbidden(&'static str),
    /// With the page's origin.
    ForeignPage(String),
    /// With the path.
    NotFound(String),
    MethodNotAllowed,
    UpgradeRequired(&'static str),
    TooLarge,
}

impl Status {
    pub(super) fn answer(&self) -> String {
        let (line, field) = match self {
            Self::BadRequest(_) => ("400 Bad Request", ""),
            Self::Forbidden(_) | Self::ForeignPage(_) => ("403 Forbidden", ""),
            Self::NotFound(_) => ("404 Not Found", ""),
            Self::MethodNotAllowed => ("405 Method Not Allowed", "Allow: GET\r\n"),
            Self::UpgradeRequired(_) => (
                "426 Upgrade Required",
                "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n",
            ),
            Self::TooLarge => ("431 Request Header Fields Too Large", ""),
        };
        format!("HTTP/1.1 {line}\r\n{field}Connection: close\r\nContent-Length: 0\r\n\r\n")
    }

    pub(super) fn detail(self) -> Cow<'static, str> {
        match self {
            Self::BadRequest(detail) | Self::Forbidden(detail) | Self::UpgradeRequired(detail) => {
                detail.into()
            }
            Self::ForeignPage(origin) => {
                format!("HTTP 403: a page of the origin {origin}; if it may connect, add that to allowed_origins").into()
            }
            Self::NotFound(path) => format!("HTTP 404: the path is {path}, not /mqtt or /").into(),
            Self::MethodNotAllowed => "HTTP 405: another method than GET".into(),
            Self::TooLarge => "HTTP 431: a request of more than 16 KiB or 64 fields".into(),
        }
    }
}

fn quote(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(QUOTE_MAX)]
        .escape_ascii()
        .to_string()
}

/// Checks the request at the start of `bytes`. `has_certificate`: the client has shown one in the TLS handshake.
pub(super) fn judge(
    bytes: &[u8],
    config: &TransportConfig,
    peer: IpAddr,
    has_certificate: bool,
) -> Upgrade {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut request = httparse::Request::new(&mut fields);
    match request.parse(bytes) {
        Ok(httparse::Status::Complete(len)) if len <= REQUEST_MAX => {
            match accept(&request, config, peer, has_certificate) {
                Ok((answer, source)) => Upgrade::Accepted {
                    len,
                    answer,
                    source,
                },
                Err(status) => Upgrade::Refused(status),
            }
        }
        Ok(httparse::Status::Partial) if bytes.len() < REQUEST_MAX => Upgrade::Partial,
        Ok(_) | Err(httparse::Error::TooManyHeaders) => Upgrade::Refused(Status::TooLarge),
        Err(_) => Upgrade::Refused(Status::BadRequest("HTTP 400: no request")),
    }
}

fn accept(
    request: &httparse::Request<'_, '_>,
    config: &TransportConfig,
    peer: IpAddr,
    has_certificate: bool,
) -> Result<(String, Option<SocketAddr>), Status> {
    let path = request.path.unwrap_or_default();
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    if !PATHS.contains(&path) {
        return Err(Status::NotFound(quote(path.as_bytes())));
    }
    if request.method != Some("GET") {
        return Err(Status::MethodNotAllowed);
    }
    let asks = |field, token: &str| words(request, field).any(|w| w.eq_ignore_ascii_case(token));
    if !asks("Upgrade", "websocket") || !asks("Connection", "upgrade") {
        return Err(Status::UpgradeRequired("HTTP 426: no upgrade to WebSocket"));
    }
    if request.version != Some(1) {
        return Err(Status::BadRequest("HTTP 400: not HTTP/1.1"));
    }
    if values(request, "Host").count() != 1 {
        return Err(Status::BadRequest("HTTP 400: not one Host"));
    }
    if !asks("Sec-WebSocket-Version", "13") {
        return Err(Status::UpgradeRequired(
            "HTTP 426: another WebSocket version than 13",
        ));
    }
    let key = values(request, "Sec-WebSocket-Key").next();
    let Some(key) = key.filter(|key| key.len() == KEY_LEN) else {
        return Err(Status::BadRequest("HTTP 400: no WebSocket key"));
    };
    let source = source(request, config, peer)?;
    check_origin(request, config, has_certificate)?;
    let protocol = protocol(request, config.websocket.needs_protocol)?;
    let accepted = derive_accept_key(key.as_bytes());
    let mut answer = format!(
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Accept: {accepted}\r\n"
    );
    if let Some(protocol) = protocol {
        answer.push_str("Sec-WebSocket-Protocol: ");
        answer.push_str(protocol);
        answer.push_str("\r\n");
    }
    answer.push_str("\r\n");
    Ok((answer, source))
}

/// The first sub-protocol in the client's list that the broker accepts.
fn protocol(
    request: &httparse::Request<'_, '_>,
    needs_protocol: bool,
) -> Result<Option<&'static str>, Status> {
    let mut has_offered = false;
    for offered in words(request, "Sec-WebSocket-Protocol") {
        has_offered = true;
        let known = PROTOCOLS.into_iter().find(|known| *known == offered);
        if known.is_some() {
            return Ok(known);
        }
    }
    if has_offered {
        Err(Status::BadRequest("HTTP 400: no MQTT sub-protocol"))
    } else if needs_protocol {
        Err(Status::BadRequest(
            "HTTP 400: no sub-protocol, which the listener's key subprotocol requires",
        ))
    } else {
        Ok(None)
    }
}

fn check_origin(
    request: &httparse::Request<'_, '_>,
    config: &TransportConfig,
    has_certificate: bool,
) -> Result<(), Status> {
    let host = values(request, "Host").next().unwrap_or_default();
    let is_allowed = |page: &[u8]| {
        origin::is_allowed(
            &String::from_utf8_lossy(page),
            host,
            config,
            has_certificate,
        )
    };
    match fields(request, "Origin").find(|page| !is_allowed(page)) {
        Some(page) => Err(Status::ForeignPage(quote(page))),
        None => Ok(()),
    }
}

/// The client's address from trusted proxies: the last address in the header that is not a proxy.
fn source(
    request: &httparse::Request<'_, '_>,
    config: &TransportConfig,
    peer: IpAddr,
) -> Result<Option<SocketAddr>, Status> {
    let proxies = &config.proxies;
    if !proxies.has_forwarded_for {
        return Ok(None);
    }
    let is_trusted = |address: IpAddr| {
        proxies
            .trusted
            .iter()
            .any(|n: &Network| n.contains(address))
    };
    let mut addresses: Vec<&str> = words(request, "X-Forwarded-For").collect();
    if addresses.is_empty() {
        return Ok(None);
    }
    if !is_trusted(peer) {
        return Err(Status::Forbidden(
            "HTTP 403: X-Forwarded-For from an address that is not in trusted_proxies",
        ));
    }
    let mut source = None;
    while let Some(text) = addresses.pop() {
        let address = text
            .parse::<IpAddr>()
            .map(|address| SocketAddr::new(address, 0))
            .or_else(|_| text.parse::<SocketAddr>())
            .map_err(|_| Status::BadRequest("HTTP 400: X-Forwarded-For with no address"))?;
        source = Some(address);
        if !is_trusted(address.ip()) {
            break;
        }
    }
    Ok(source)
}

/// All values of a field that are valid text, in order.
fn values<'a>(
    request: &'a httparse::Request<'_, '_>,
    name: &'a str,
) -> impl Iterator<Item = &'a str> {
    fields(request, name).filter_map(|value| std::str::from_utf8(value).ok())
}

fn fields<'a>(
    request: &'a httparse::Request<'_, '_>,
    name: &'a str,
) -> impl Iterator<Item = &'a [u8]> {
    let fields = request.headers.iter();
    let named = fields.filter(move |field| field.name.eq_ignore_ascii_case(name));
    named.map(|field| field.value)
}

/// The entries of a field that contains comma-separated lists.
fn words<'a>(
    request: &'a httparse::Request<'_, '_>,
    name: &'a str,
) -> impl Iterator<Item = &'a str> {
    fields(request, name)
        .flat_map(|value| value.split(|byte| *byte == b','))
        // Invalid entries do not affect the others.
        .map(|word| std::str::from_utf8(word).unwrap_or("\u{FFFD}"))
        .map(str::trim)
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::ListenerKind;

    const GOOD: &str = "GET /mqtt HTTP/1.1\r\nHost: h\r\nConnection: keep-alive, Upgrade\r\n\
                        Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                        Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                        Sec-WebSocket-Protocol: amqp, mqtt\r\n\r\n";

    fn config() -> TransportConfig {
        TransportConfig::new(ListenerKind::Ws)
    }

    fn peer() -> IpAddr {
        [127, 0, 0, 1].into()
    }

    fn status(request: &str, config: &TransportConfig) -> String {
        match judge(request.as_bytes(), config, peer(), false) {
            Upgrade::Refused(status) => status.answer()[9..12].to_owned(),
            Upgrade::Accepted { answer, .. } => answer[9..12].to_owned(),
            Upgrade::Partial => "...".to_owned(),
        }
    }

    #[test]
    fn a_good_request_is_answered_as_the_standard_says() {
        let bytes = [GOOD.as_bytes(), b"\x82"].concat();
        let Upgrade::Accepted { len, answer, .. } = judge(&bytes, &config(), peer(), false) else {
            panic!("refused");
        };
        assert_eq!(len, GOOD.len());
        // The example of RFC 6455, 1.3.
        assert!(answer.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
        assert!(answer.contains("Sec-WebSocket-Protocol: mqtt\r\n"));
        assert!(answer.ends_with("\r\n\r\n"));
    }

    #[test]
    fn each_fault_has_its_status() {
        let config = config();
        let with = |from: &str, to: &str| status(&GOOD.replace(from, to), &config);
        assert_eq!(with("/mqtt", "/other"), "404");
        assert_eq!(with("/mqtt", "/?x=/other"), "101");
        assert_eq!(with("GET", "POST"), "405");
        assert_eq!(with("Upgrade: websocket", "Upgrade: h2c"), "426");
        assert_eq!(with("keep-alive, Upgrade", "keep-alive"), "426");
        assert_eq!(with("Version: 13", "Version: 8"), "426");
        assert_eq!(with("dGhlIHNhbXBsZSBub25jZQ==", "short"), "400");
        assert_eq!(with("amqp, mqtt", "amqp"), "400");
        assert_eq!(with("amqp, mqtt", "mqttv3.1"), "101");
        assert_eq!(with("Sec-WebSocket-Protocol: amqp, mqtt\r\n", ""), "400");
        assert_eq!(with("HTTP/1.1", "HTTP/1.0"), "400");
        assert_eq!(with("Host: h\r\n", ""), "400");
        assert_eq!(with("Host: h", "Host: h\r\nHost: h"), "400");
        assert_eq!(status("\x10\x0c\0\x04MQTT\r\n\r\n", &config), "400");
        assert_eq!(status("\x16\x03\x01\x02\0", &config), "400");
        let long = format!("Host: {}", "h".repeat(REQUEST_MAX));
        assert_eq!(with("Host: h", &long), "431");
        let many = format!("{}Host: h", "X: y\r\n".repeat(FIELDS_MAX));
        assert_eq!(with("Host: h", &many), "431");
        assert_eq!(status(&GOOD[..40], &config), "...");
    }

    #[test]
    fn what_is_allowed_can_be_said() {
        let mut config = config();
        config.websocket.needs_protocol = false;
        let bare = GOOD.replace("Sec-WebSocket-Protocol: amqp, mqtt\r\n", "");
        assert_eq!(status(&bare, &config), "101");
        assert_eq!(status(&GOOD.replace("amqp, mqtt", "amqp"), &config), "400");
        config.websocket.allowed_origins = vec!["https://a.example".to_owned()];
        assert_eq!(status(GOOD, &config), "101", "no page, no origin");
        let of = |origin: &str| GOOD.replace("Host: h", &format!("Host: h\r\nOrigin: {origin}"));
        assert_eq!(status(&of("https://A.example"), &config), "101");
        assert_eq!(status(&of("https://b.example"), &config), "403");
        assert_eq!(status(&of("null"), &config), "403");
    }

    #[test]
    fn only_proxies_name_other_clients() {
        let forwarded =
            |list: &str| GOOD.replace("Host: h", &format!("Host: h\r\nX-Forwarded-For: {list}"));
        let source = |list: &str, config: &TransportConfig| match judge(
            forwarded(list).as_bytes(),
            config,
            peer(),
            false,
        ) {
            Upgrade::Accepted { source, .. } => source.map(|source| source.ip().to_string()),
            other => panic!("{other:?}"),
        };
        let mut config = config();
        assert_eq!(source("192.0.2.1", &config), None, "not switched on");
        config.proxies.has_forwarded_for = true;
        assert_eq!(status(&forwarded("192.0.2.1"), &config), "403");
        assert_eq!(status(GOOD, &config), "101");
        config.proxies.trusted = vec![
            "127.0.0.0/8".parse().unwrap(),
            "10.0.0.0/8".parse().unwrap(),
        ];
        let found = |list| source(list, &config);
        assert_eq!(found("192.0.2.1").as_deref(), Some("192.0.2.1"));
        assert_eq!(
            found("6.6.6.6, 192.0.2.1, 10.1.1.1").as_deref(),
            Some("192.0.2.1")
        );
        assert_eq!(found("10.2.2.2, 10.1.1.1").as_deref(), Some("10.2.2.2"));
        assert_eq!(found("[2001:db8::1]:443").as_deref(), Some("2001:db8::1"));
        assert_eq!(status(&forwarded("unknown"), &config), "400");
        // Clients can send the header too, so only the entry added by the proxy counts.
        let request = forwarded("?, 192.0.2.1").into_bytes();
        let request: Vec<u8> = (request.iter())
            .map(|byte| if *byte == b'?' { 0xFF } else { *byte })
            .collect();
        let Upgrade::Accepted { source, .. } = judge(&request, &config, peer(), false) else {
            panic!("refused");
        };
        assert_eq!(source.unwrap().ip().to_string(), "192.0.2.1");
    }

    proptest! {
        #[test]
        fn nothing_panics(bytes: Vec<u8>, cut in 0..GOOD.len(), by in "\\PC{0,9}") {
            judge(&bytes, &config(), peer(), false);
            let mut request = GOOD.to_owned();
            request.insert_str(cut, &by);
            judge(request.as_bytes(), &config(), peer(), false);
        }
    }
}
