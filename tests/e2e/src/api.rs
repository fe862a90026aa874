//! A client of the management API, and the command line aimed at it.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use std::time::Duration;

use bifrust_os::local_socket;
use serde_json::Value;

use crate::Broker;
use crate::broker::{Output, run_cli};

/// Maximum time for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(70);

/// The API of one node. Without a key, requests go over the Unix socket and have the role admin. Paths begin with `/`.
#[derive(Clone, Debug)]
pub struct Api {
    address: SocketAddr,
    is_tcp: bool,
    headers: Vec<(String, String)>,
}

/// A response.
#[derive(Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    head: String,
    /// The body.
    pub body: Vec<u8>,
}

/// Encodes a text as one segment of a path, or as a value in a query.
pub fn encoded(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

/// Method, path and description of each operation of an OpenAPI document.
pub fn operations(document: &Value) -> Vec<(String, String, Value)> {
    let mut all = Vec::new();
    for (path, item) in document["paths"].as_object().expect("paths") {
        for method in ["get", "post", "put", "patch", "delete"] {
            if let Some(operation) = item.get(method) {
                all.push((method.to_uppercase(), path.clone(), operation.clone()));
            }
        }
    }
    all
}

impl Api {
    /// The API of the broker's first node. [`Broker::api_of`] has the addresses of the others.
    pub fn of(broker: &Broker) -> Self {
        Self::at(broker.api())
    }

    /// The API of the node whose HTTP port has this address.
    pub fn at(address: SocketAddr) -> Self {
        Self {
            address,
            is_tcp: false,
            headers: Vec::new(),
        }
    }

    /// The same API over TCP.
    #[must_use]
    pub fn over_tcp(&self) -> Self {
        Self {
            is_tcp: true,
            ..self.clone()
        }
    }

    /// The same API over TCP, with this key.
    #[must_use]
    pub fn with_key(&self, key: &str) -> Self {
        (self.over_tcp()).with_header("Authorization", &format!("Bearer {key}"))
    }

    /// The same API, with one more header in each request.
    #[must_use]
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut api = self.clone();
        api.headers.push((name.to_owned(), value.to_owned()));
        api
    }

    /// Sends a GET request.
    pub fn get(&self, path: &str) -> Answer {
        self.send("GET", path, b"")
    }

    /// Sends a DELETE request.
    pub fn delete(&self, path: &str) -> Answer {
        self.send("DELETE", path, b"")
    }

    /// Sends a POST request.
    pub fn post(&self, path: &str, body: &Value) -> Answer {
        self.send("POST", path, body.to_string().as_bytes())
    }

    /// Sends a PUT request.
    pub fn put(&self, path: &str, body: &Value) -> Answer {
        self.send("PUT", path, body.to_string().as_bytes())
    }

    /// Sends any request. It is HTTP/1.0, so that the response is never chunked.
    pub fn send(&self, method: &str, path: &str, body: &[u8]) -> Answer {
        let answer = self.try_send(method, path, body);
        answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// The same, for a node that may not listen or answer.
    pub fn try_send(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Answer> {
        let mut head = format!(
            "{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n",
            body.len()
        );
        if !self.headers.iter().any(|(name, _)| name == "Host") {
            head += &format!("Host: {}\r\n", self.address);
        }
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        let request = [head.as_bytes(), b"\r\n", body].concat();
        let mut response = Vec::new();
        // A node that refuses a request may close the connection before it has read the body.
        if self.is_tcp {
            let mut stream = TcpStream::connect(self.address)?;
            stream.set_read_timeout(Some(ANSWER_WITHIN))?;
            let _ = (
                stream.write_all(&request),
                stream.read_to_end(&mut response),
            );
        } else {
            let (mut stream, _) = local_socket::connect(&format!("bifrust-api-{}", self.address))?;
            stream.set_read_timeout(Some(ANSWER_WITHIN))?;
            let _ = (
                stream.write_all(&request),
                stream.read_to_end(&mut response),
            );
        }
        let end = response.windows(4).position(|four| four == b"\r\n\r\n");
        let end = end.ok_or_else(|| io::Error::other("no answer"))?;
        let head = String::from_utf8_lossy(&response[..end]).into_owned();
        Ok(Answer {
            status: head[9..12].parse().expect("a status code"),
            head,
            body: response.split_off(end + 4),
        })
    }

    /// The items of all pages of a list.
    #[track_caller]
    pub fn list(&self, path: &str) -> Vec<Value> {
        let (mut items, mut url) = (Vec::new(), path.to_owned());
        loop {
            let page = self.get(&url).ok();
            items.extend_from_slice(page["items"].as_array().expect("a page"));
            let Some(next) = page["next"].as_str() else {
                return items;
            };
            let joint = if path.contains('?') { '&' } else { '?' };
            url = format!("{path}{joint}after={}", encoded(next));
        }
    }

    /// Creates a key for one tenant or for all, and returns its secret.
    #[track_caller]
    pub fn create_key(&self, role: &str, tenant: Option<&str>) -> String {
        if let Some(tenant) = tenant
            && self.get(&format!("/v1/tenants/{tenant}")).status == 404
        {
            self.post("/v1/tenants", &serde_json::json!({"name": tenant}));
        }
        let name = format!("{role}-{:x}", fastrand::u64(..));
        let wanted = serde_json::json!({"name": name, "role": role, "tenant": tenant});
        let key = self.post("/v1/keys", &wanted).ok();
        key["secret"].as_str().expect("a secret").to_owned()
    }

    /// Runs `bifrust` with these arguments and this input, against this node.
    pub fn cli(&self, args: &[&str], input: &str) -> Output {
        run_cli(
            &[args, &["--api", &self.address.to_string()]].concat(),
            input,
        )
    }

    /// The output of a command that must succeed, with `-o json`.
    #[track_caller]
    pub fn cli_json(&self, args: &[&str]) -> Value {
        let output = self.cli(&[args, &["-o", "json"]].concat(), "");
        assert_eq!(output.code, 0, "{args:?}: {output:?}");
        serde_json::from_str(&output.stdout).unwrap_or(Value::Null)
    }
}

impl Answer {
    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find_map(|(own, value)| own.eq_ignore_ascii_case(name).then_some(value))
    }

    /// The JSON body of a response that must be a success; null if it has no body.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status / 100, 2, "{}: {}", self.status, self.text());
        if self.body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&self.body).expect("JSON")
        }
    }

    /// The detail of a response that must be a problem document with this status.
    #[track_caller]
    pub fn problem(&self, status: u16) -> String {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(
            self.header("content-type"),
            Some("application/problem+json")
        );
        let problem: Value = serde_json::from_slice(&self.body).expect("JSON");
        assert_eq!(problem["status"], status);
        problem["detail"].as_str().expect("a detail").to_owned()
    }
}
