//! The flags and columns of each kind of object.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bifrust_api::types::TenantObject;
use bifrust_providers::decode_text;
use bifrust_text::time::format_seconds;
use clap::Args;
use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use super::Flags;
use crate::manage::output::Column;
use crate::manage::preview::Preview;
use crate::manage::{columns, united, whole_seconds};

/// Maximum size of a file. The node has a lower limit for each kind of object.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Args, Debug, Serialize)]
pub(crate) struct Host {
    /// The server's certificate, followed by the certificates of intermediate CAs
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    certificate: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    key: Option<PathBuf>,
}

impl Flags for Host {
    const WORDS: (&str, &str) = ("host", "hosts");
    const COLUMNS: &[Column<TenantObject>] = columns!(|it: TenantObject|
        "NAME" => it.name,
        "EXPIRES" => it.facts["expires_at"],
    );
    const EXAMPLES: &str = "Fields that you leave out are kept. Examples:
  bifrust host set mqtt.acme.example --tenant acme      the operator grants the name
  bifrust host set mqtt.acme.example --certificate fullchain.pem --key privkey.pem";
}

#[derive(Args, Debug, Serialize)]
pub(crate) struct Authority {
    /// The certificate of the CA
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    certificate: Option<PathBuf>,
    /// A certificate that the CA has signed for the name that `bifrust tenant proof-name` prints
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    proof: Option<PathBuf>,
    /// Revocation lists of the CA and of its intermediate CAs
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    revocation_list: Option<PathBuf>,
    /// Also end the persistent sessions of all revoked certificates, except superseded ones
    #[arg(long)]
    #[serde(skip)]
    end_sessions: bool,
    /// The name in a device's certificate that is its user [default: common-name]
    #[arg(long, value_name = "NAME", value_parser = ["common-name", "san-dns", "san-email", "san-uri"])]
    identity: Option<String>,
    /// Whether a device must use its user as its client id [default for a new CA: true]
    #[arg(long, value_name = "BOOL")]
    bind_client_id: Option<bool>,
    /// Whether a missing key usage, or any common name outside a name constraint, refuses a device [default for a new
    /// CA: true]
    #[arg(long, value_name = "BOOL")]
    strict_certificates: Option<bool>,
    /// A topic filter that its devices may publish to, with %u for the user; '' for none
    #[arg(long, value_name = "FILTER")]
    #[serde(serialize_with = "list")]
    publish: Option<Vec<String>>,
    /// A topic filter that its devices may subscribe to; both flags may be given more than once
    #[arg(long, value_name = "FILTER")]
    #[serde(serialize_with = "list")]
    subscribe: Option<Vec<String>>,
    /// Its devices may publish and subscribe to all topics of the tenant, including $SYS, $events and $connect
    #[arg(long, conflicts_with_all = ["publish", "subscribe"])]
    #[serde(skip)]
    all_topics: bool,
    /// A topic role of its devices, from `bifrust role`; may be given more than once; '' for none
    #[arg(long = "role", value_name = "NAME")]
    #[serde(serialize_with = "list")]
    roles: Option<Vec<String>>,
}

impl Flags for Authority {
    const WORDS: (&str, &str) = ("CA", "CAs");
    const PATH: &str = "authorities";
    const COLUMNS: &[Column<TenantObject>] = columns!(|it: TenantObject|
        "NAME" => it.name,
        "SUBJECT" => it.facts["subject"],
        "EXPIRES" => it.facts["expires_at"],
        "REVOKED" => it.facts["revoked"],
        "ACCEPTED" => it.succeeded,
        "REFUSED" => it.failed,
    );
    const EXAMPLES: &str = "A new CA needs rules or a role, unless the tenant has a default role. Fields that you leave out
are kept. Examples:
  bifrust ca set devices --certificate ca.pem --proof proof.pem --publish 'devices/%u/#'
  bifrust ca set devices --revocation-list crl.pem --end-sessions
  bifrust ca set devices --unset kept_revocations      only its present lists count";

    fn allows_all_topics(&self) -> bool {
        self.all_topics
    }

    fn ends_sessions(&self) -> bool {
        self.end_sessions
    }
}

#[derive(Args, Debug, Serialize)]
pub(crate) struct TopicRole {
    /// A topic filter that its clients may publish to, with %c for the client id and %u for the user; '' for none
    #[arg(long, value_name = "FILTER")]
    #[serde(serialize_with = "list")]
    publish: Option<Vec<String>>,
    /// A topic filter that its clients may subscribe to; both flags may be given more than once
    #[arg(long, value_name = "FILTER")]
    #[serde(serialize_with = "list")]
    subscribe: Option<Vec<String>>,
    /// An ordered rule, such as 'deny publish firmware/#'; may be given more than once. The first rule that matches decides,
    /// before --publish and --subscribe; '' removes all ordered rules
    #[arg(long = "rule", value_name = "RULE")]
    #[serde(serialize_with = "list")]
    rules: Option<Vec<String>>,
    /// Whether the role applies to all users and CAs, in addition to their own rules [default: false]
    #[arg(long, value_name = "BOOL")]
    default: Option<bool>,
    /// Whether the id of each of its clients must be USER or USER/ANYTHING. A rule with %c needs this; false: a fleet
    /// shares the login
    #[arg(long, value_name = "BOOL")]
    bind_client_id: Option<bool>,
    /// Add the given entries at the end of their lists, instead of replacing the lists
    #[arg(long)]
    #[serde(skip)]
    append: bool,
    /// Add them at the beginning, where a denial belongs
    #[arg(long, conflicts_with = "append")]
    #[serde(skip)]
    prepend: bool,
    #[command(flatten)]
    #[serde(skip)]
    preview: Preview,
}

impl Flags for TopicRole {
    const WORDS: (&str, &str) = ("role", "roles");
    const REPORTS_CHANGES: bool = true;
    const COLUMNS: &[Column<TenantObject>] = columns!(|it: TenantObject|
        "NAME" => it.name,
        "DEFAULT" => it.fields.get("default").is_some_and(|it| *it == true),
        "USERS" => it.facts["users"],
        "CAS" => it.facts["authorities"],
        "RULES" => it.fields.get("rules").and_then(|it| it.as_array()).map_or(0, Vec::len),
        "PUBLISH" => it.fields.get("publish"),
        "SUBSCRIBE" => it.fields.get("subscribe"),
    );
    const EXAMPLES: &str =
        "A flag replaces its whole list, and what is left out stays as it is. Examples:
  bifrust role set sensors --publish 'devices/%u/up' --subscribe 'devices/%u/down/#' --bind-client-id true
  bifrust role set no-firmware --rule 'deny publish firmware/#'
  bifrust role set sensors --append --subscribe 'news/#' --dry-run
  bifrust user add --user pump-7 --role sensors --role no-firmware

A topic role is for MQTT clients. The role of an API key is set by `bifrust key create`.";

    fn preview(&self) -> Option<&Preview> {
        Some(&self.preview)
    }

    fn keep_entries(&self, given: &mut Map<String, Value>, stored: &TenantObject) {
        for (field, value) in given {
            match (value, stored.fields.get(field)) {
                (Value::Array(new), Some(Value::Array(old))) if self.append => {
                    *new = united(old, new)
                }
                (Value::Array(new), Some(Value::Array(old))) if self.prepend => {
                    *new = united(new, old)
                }
                _ => {}
            }
        }
    }
}

#[derive(Args, Debug, Serialize)]
pub(crate) struct Method {
    /// Whether it verifies tokens or asks a service
    #[arg(long, value_parser = ["jwt", "http"])]
    kind: Option<String>,
    /// jwt: the required claim iss; without other keys, those of this OpenID provider are used
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// jwt: the URL of a JWKS
    #[arg(long, value_name = "URL")]
    jwks_url: Option<String>,
    /// jwt: public keys in PEM, or a JWKS
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    public_keys: Option<PathBuf>,
    /// jwt: the secret of HS256, HS384 and HS512
    #[arg(long, value_name = "FILE")]
    #[serde(rename = "secret", serialize_with = "secret")]
    secret_file: Option<PathBuf>,
    /// jwt: a value that the claim aud must contain
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// jwt: the tolerance for the claims exp and nbf
    #[arg(long, value_name = "SECONDS", value_parser = crate::manage::seconds::<u16>)]
    leeway_seconds: Option<u16>,
    /// jwt: claims that a token must have [default: exp]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    #[serde(serialize_with = "list")]
    required_claims: Option<Vec<String>>,
    /// jwt: the claim with the user [default: sub]
    #[arg(long, value_name = "CLAIM")]
    user_claim: Option<String>,
    /// jwt: the claim with the only client id that may be used [default: clientid]
    #[arg(long, value_name = "CLAIM")]
    client_id_claim: Option<String>,
    /// jwt: the claim with the rules for publishing
    #[arg(long, value_name = "CLAIM")]
    publish_claim: Option<String>,
    /// jwt: the claim with the rules for subscribing
    #[arg(long, value_name = "CLAIM")]
    subscribe_claim: Option<String>,
    /// A topic filter that clients without rules from their token or service may publish to; '' for none. Required for
    /// jwt, and with --check-topics false
    #[arg(long, value_name = "FILTER")]
    #[serde(serialize_with = "list")]
    publish: Option<Vec<String>>,
    /// The same for subscribing; both flags may be given more than once
    #[arg(long, value_name = "FILTER")]
    #[serde(serialize_with = "list")]
    subscribe: Option<Vec<String>>,
    /// Whether each client id must be USER or USER/ANYTHING. A filter with %c needs this; false: a fleet shares the login
    #[arg(long, value_name = "BOOL")]
    bind_client_id: Option<bool>,
    /// http: the URL that gets all checks
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// http: the bearer token of each request
    #[arg(long, value_name = "FILE")]
    #[serde(rename = "token", serialize_with = "secret")]
    token_file: Option<PathBuf>,
    /// http: whether the service is asked about topics for which it gave no rules [default: true]
    #[arg(long, value_name = "BOOL")]
    check_topics: Option<bool>,
    /// The CAs that may sign the server's certificate [default: the public ones]
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    ca: Option<PathBuf>,
}

impl Flags for Method {
    const WORDS: (&str, &str) = ("authenticator", "authenticators");
    const PATH: &str = "methods";
    const COLUMNS: &[Column<TenantObject>] = columns!(|it: TenantObject|
        "NAME" => it.name,
        "KIND" => it.fields.get("kind"),
        "ACCEPTED" => it.succeeded,
        "REFUSED" => it.failed,
        "LAST ERROR" => it.last_error,
    );
    const EXAMPLES: &str = "Fields that you leave out are kept. Examples:
  bifrust authenticator set login --kind jwt --issuer https://id.acme.example --audience mqtt \\
      --publish 'users/%u/#' --subscribe ''
  bifrust authenticator set backend --kind http --url https://acme.example/mqtt --token-file token.txt";
}

#[derive(Args, Debug, Serialize)]
pub(crate) struct Sink {
    /// Whether events go to a URL or to the topics below $events/
    #[arg(long, value_parser = ["webhook", "topic"])]
    kind: Option<String>,
    /// Types of events, or the groups default, drops and all
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    #[serde(serialize_with = "list")]
    types: Option<Vec<String>>,
    /// The URL of the webhook
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// The key that signs requests
    #[arg(long, value_name = "FILE")]
    #[serde(rename = "secret", serialize_with = "secret")]
    secret_file: Option<PathBuf>,
    /// The bearer token of each request
    #[arg(long, value_name = "FILE")]
    #[serde(rename = "token", serialize_with = "secret")]
    token_file: Option<PathBuf>,
    /// The CAs that may sign the server's certificate [default: the public ones]
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "contents")]
    ca: Option<PathBuf>,
}

impl Flags for Sink {
    const WORDS: (&str, &str) = ("sink", "sinks");
    const COLUMNS: &[Column<TenantObject>] = columns!(|it: TenantObject|
        "NAME" => it.name,
        "KIND" => it.fields.get("kind"),
        "SENT" => it.succeeded,
        "DROPPED" => it.failed,
        "LAST ERROR" => it.last_error,
    );
    const EXAMPLES: &str = "Fields that you leave out are kept. Examples:
  bifrust sink set backend --kind webhook --url https://acme.example/events --secret-file secret.txt
  bifrust sink set live --kind topic --types default,drops";
}

#[derive(Args, Debug, Serialize)]
pub(crate) struct Ban {
    /// Ban this client identifier
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Ban this user, named without its tenant, or the device with this identity in its certificate
    #[arg(long, value_name = "NAME")]
    pub(super) user: Option<String>,
    /// Ban this address, or a network such as 203.0.113.0/24
    #[arg(long, value_name = "NETWORK")]
    network: Option<String>,
    /// Time after which the ban ends, such as 30m or 7d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = whole_seconds)]
    #[serde(rename = "expires_at", serialize_with = "from_now")]
    expires: Option<Duration>,
    /// A note for other admins
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Also end the persistent sessions of the user or the client id
    #[arg(long)]
    #[serde(skip)]
    end_sessions: bool,
}

impl Flags for Ban {
    const WORDS: (&str, &str) = ("ban", "bans");
    const COLUMNS: &[Column<TenantObject>] = columns!(|it: TenantObject|
        "NAME" => it.name,
        "CLIENT ID" => it.fields.get("client_id"),
        "USER" => it.fields.get("user"),
        "NETWORK" => it.fields.get("network"),
        "EXPIRES" => it.fields.get("expires_at"),
        "REASON" => it.fields.get("reason"),
    );
    const EXAMPLES: &str = "A ban is replaced as a whole. Examples:
  bifrust ban set stolen --user pump-7 --end-sessions
  bifrust ban set scanner --all-tenants --network 203.0.113.0/24 --expires 1d";

    fn ends_sessions(&self) -> bool {
        self.end_sessions
    }
}

fn read<E: Error>(path: &Path) -> Result<String, E> {
    let name = path.display();
    let bytes = std::fs::File::open(path)
        .and_then(|file| bifrust_text::text_file::read_at_most(file, FILE_BYTES_MAX))
        .map_err(|error| E::custom(format!("cannot read {name}: {error}")))?;
    // A SEQUENCE with a long length begins all files in DER, and no text.
    if matches!(bytes[..], [0x30, 0x81..=0x83, ..]) {
        return Err(E::custom(format!(
            "{name} is in DER or PKCS#12; convert it to PEM with openssl x509, crl, pkey or pkcs12"
        )));
    }
    // Comments around PEM may be in any encoding.
    let pem =
        Some(String::from_utf8_lossy(&bytes).into_owned()).filter(|it| it.contains("-----BEGIN"));
    decode_text(bytes)
        .or_else(|error| pem.ok_or_else(|| E::custom(format!("{name}:{}: {error}", error.line))))
}

fn contents<S: Serializer>(path: &Option<PathBuf>, out: S) -> Result<S::Ok, S::Error> {
    path.as_deref().map(read).transpose()?.serialize(out)
}

/// Editors end a file with a line break, which is not part of the secret.
fn secret<S: Serializer>(path: &Option<PathBuf>, out: S) -> Result<S::Ok, S::Error> {
    let text = path.as_deref().map(read).transpose()?;
    text.as_deref()
        .map(|it| it.trim_end_matches(['\n', '\r']))
        .serialize(out)
}

/// An empty text gives an empty list.
fn list<S: Serializer>(texts: &Option<Vec<String>>, out: S) -> Result<S::Ok, S::Error> {
    texts
        .as_ref()
        .map(|all| Vec::from_iter(all.iter().filter(|it| !it.is_empty())))
        .serialize(out)
}

/// Rounds up, so that the time is never shorter than asked.
fn from_now<S: Serializer>(time: &Option<Duration>, out: S) -> Result<S::Ok, S::Error> {
    let end = time.map(|it| SystemTime::now() + it + Duration::from_secs(1));
    end.map(format_seconds).serialize(out)
}
