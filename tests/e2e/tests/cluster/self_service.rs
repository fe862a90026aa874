//! What tenants set up themselves, plans, and the backup of one tenant.

mod authorities;
mod bans;
mod bills;
mod chains;
mod confirmation;
mod crowd;
mod declared;
mod hosts;
mod journey;
mod lost_site;
mod methods;
mod moving;
mod plans;
mod revocations;
mod sick_nodes;
mod sinks;
mod topic_roles;
mod urls;

use std::net::TcpStream;
use std::sync::mpsc::{Receiver, channel};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifrust_e2e::authority::{Authority, Issued, Subject};
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::web::{Reply, Request, WebServer};
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Version};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::{Value, json};
use tempfile::TempDir;

const UNAVAILABLE: u8 = bifrust_e2e::client::NO_CONNACK;

/// A key for `self_service.key_file`.
pub(crate) const KEY: &str = "the-key-of-the-secrets-of-tenants-under-test";

/// A secret of a tenant.
pub(crate) const SECRET: &str = "a secret of a tenant with more than 32 bytes";

/// Lets tenants reach the servers of a test.
pub(crate) const LOOPBACK: &str = "allowed_networks = [\"127.0.0.0/8\"]";

/// A handshake with this address has no host name.
const NO_HOST: &str = "127.0.0.1";

/// Nodes with self-service, and with the wildcard `*.mqtt.test` on TLS.
pub(crate) struct Service {
    pub(crate) broker: Broker,
    pub(crate) operator: Api,
    folder: TempDir,
}

impl Service {
    fn start(nodes: usize) -> Self {
        Self::with(nodes, KEY, LOOPBACK)
    }

    /// `more` continues the section `[self_service]`.
    pub(crate) fn with(count: usize, key: &str, more: &str) -> Self {
        Carrier::none_is_asked_for(); // the tests set up their own TLS listener
        let folder = TempDir::new().expect("a folder");
        let hosts = &["*.mqtt.test", "*.own.test", "localhost", NO_HOST];
        let server = Authority::of_servers().issue(&Subject {
            hosts,
            ..Subject::default()
        });
        let ((cert, private), key_file) = (
            server.write(folder.path(), "server"),
            folder.path().join("tenants.key"),
        );
        std::fs::write(&key_file, key).expect("the key is written");
        let config = format!(
            "[[listeners]]\nkind = \"tls\"\naddress = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {private:?}\n\
             [[listeners.hosts]]\nname = \"*.mqtt.test\"\n[self_service]\nenabled = true\nkey_file = {key_file:?}\n{more}\n"
        );
        let broker = Broker::builder()
            .strict()
            .nodes(count)
            .config(config)
            .start();
        Self {
            operator: Api::of(&broker),
            broker,
            folder,
        }
    }

    /// Creates a tenant with an admin.
    fn tenant(&self, name: &str) -> Admin {
        let key = self.operator.create_key("admin", Some(name));
        Admin {
            api: self.operator.with_key(&key),
            name: name.to_owned(),
            key,
        }
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, text: &str) -> String {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).expect("the file is written");
        path.display().to_string()
    }

    fn socket(&self, node: usize) -> TcpStream {
        let address = self.broker.node(node).addresses().tls.expect("it has TLS");
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_nodelay(true).expect("it is a TCP socket");
        stream
    }

    /// Connects by TLS. The error is the reason code.
    pub(crate) fn connect(
        &self,
        node: usize,
        host: &str,
        identity: Option<&Issued>,
        connect: &Connect,
    ) -> Result<Client, u8> {
        let options = Options {
            identity,
            host: Some(host),
            ..Options::default()
        };
        greet(
            Secure::try_open(self.socket(node), &options).expect("a handshake"),
            connect,
        )
    }

    /// Connects to the first node with only a certificate.
    fn device(&self, host: &str, identity: &Issued) -> Result<Client, u8> {
        self.connect(0, host, Some(identity), &Connect::v5(""))
    }
}

fn greet(secure: Secure, connect: &Connect) -> Result<Client, u8> {
    let mut client = Client::over(Box::new(secure), Version::V5);
    match client.greet(connect) {
        0 => Ok(client),
        code => Err(code),
    }
}

/// The admin of a tenant. Its paths are relative to the tenant.
struct Admin {
    api: Api,
    name: String,
    key: String,
}

impl Admin {
    fn path(&self, rest: &str) -> String {
        format!("/v1/tenants/{}/{rest}", self.name)
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.api.get(&self.path(path)).ok()
    }

    #[track_caller]
    fn put(&self, path: &str, fields: Value) -> Value {
        self.api.put(&self.path(path), &fields).ok()
    }

    #[track_caller]
    fn delete(&self, path: &str) {
        self.api.delete(&self.path(path)).ok();
    }

    #[track_caller]
    fn is_refused(&self, path: &str, fields: Value, status: u16, words: &str) {
        let detail = self.api.put(&self.path(path), &fields).problem(status);
        assert!(detail.contains(words), "{detail}");
    }

    /// Registers an authority under the name `devices`.
    #[track_caller]
    fn register(&self, authority: &Authority) {
        self.put(
            "authorities/devices",
            proved(&self.api, &self.name, authority),
        );
    }

    #[track_caller]
    fn expect_error(&self, path: &str, words: &str) {
        let object = self.get(path);
        assert!(object["last_error"].to_string().contains(words), "{object}");
    }
}

/// The fields of an authority with its proof for a tenant. Its devices may use `#`, and any client id.
pub(crate) fn proved(api: &Api, tenant: &str, authority: &Authority) -> Value {
    let name = api.get(&format!("/v1/tenants/{tenant}/proof-name")).ok();
    let proof = issue(authority, name["common_name"].as_str().expect("a name"), 0).cert;
    json!({"certificate": authority.pem(), "proof": proof, "publish": ["#"], "subscribe": ["#"], "bind_client_id": false})
}

pub(crate) fn issue(authority: &Authority, common_name: &str, serial: u64) -> Issued {
    authority.issue(&Subject {
        common_name,
        serial,
        ..Subject::default()
    })
}

fn hmac(secret: &str, text: &[u8]) -> Vec<u8> {
    let mac = Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes()).expect("any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

/// A token of the user `bob` with further claims.
pub(crate) fn token(secret: &str, mut claims: Value) -> String {
    (claims["sub"], claims["exp"]) = ("bob".into(), u32::MAX.into());
    let text = [json!({"alg": "HS256"}), claims]
        .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    format!(
        "{text}.{}",
        URL_SAFE_NO_PAD.encode(hmac(secret, text.as_bytes()))
    )
}

/// The answer of an HTTP method's service.
pub(crate) fn result(result: &Value) -> Reply {
    Reply::Status(200, json!({"results": [result]}).to_string().into())
}

/// A webhook that accepts all requests.
struct Hook {
    server: WebServer,
    events: Receiver<(Value, Request)>,
}

impl Hook {
    fn start() -> Self {
        let (tell, events) = channel();
        let server = WebServer::start(move |request| {
            for event in serde_json::from_slice::<Vec<Value>>(&request.body).expect("a list") {
                let _ = tell.send((event, request.clone())); // The test may be over.
            }
            Reply::empty(204)
        });
        Self { server, events }
    }

    fn next(&self) -> (Value, Request) {
        self.events.recv_timeout(PATIENCE).expect("an event")
    }
}
