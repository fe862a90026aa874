//! The config keys of named authentication methods.

use crate::keys::Key;
use crate::takes::Takes::{self, Claims, Number, Path, Rules, Secret, Switch};

/// A key of a method: its name, its values, its default as in a config file, and its description.
type Row = (&'static str, Takes, &'static str, &'static str);

const TEXT: Takes = Takes::Text("a text in quotes");
const URL: Takes = Takes::Text("a URL in quotes");
const CA_FILE: Row = (
    "ca_file",
    Path,
    "",
    "PEM file with the authorities that may sign the server's certificate; those of the system if left out",
);
const TIMEOUT: Row = (
    "timeout_ms",
    Number(10..=60_000),
    "2000",
    "time limit of one request in milliseconds",
);
const QUEUE: Row = (
    "queue",
    Number(2..=1_000_000),
    "50000",
    "maximum number of waiting checks; one tenant may use half of the free places",
);

#[rustfmt::skip]
const SERVER: [Row; 7] = [
    CA_FILE,
    TIMEOUT,
    QUEUE,
    ("cache_seconds", Number(0..=86_400), "60", "how long an answer is reused; 0 turns the cache off"),
    ("cache_size", Number(2..=10_000_000), "100000", "maximum number of cached answers"),
    ("breaker_failures", Number(1..=1_000_000), "5", "failed requests in a row after which checks are refused without asking the server"),
    ("breaker_seconds", Number(1..=3600), "5", "seconds between two requests to a server that keeps failing"),
];

#[rustfmt::skip]
const HTTP: [Row; 6] = [
    ("url", URL, "", "the http:// or https:// URL that gets all checks"),
    ("token", Secret, "", "the bearer token of each request"),
    ("token_file", Path, "", "a file that holds that token"),
    ("check_topics", Switch, "true", "whether the service is asked about topics for which it gave no rules; otherwise they are permitted"),
    ("batch", Number(1..=1000), "16", "maximum number of checks in one request"),
    ("concurrency", Number(1..=1024), "64", "maximum number of simultaneous requests"),
];

#[rustfmt::skip]
const JWT: [Row; 17] = [
    ("key_file", Path, "", "file with public keys or certificates in PEM, or with a JWKS"),
    ("jwks_url", URL, "", "the URL of a JWKS"),
    ("secret", Secret, "", "the secret of HS256, HS384 and HS512"),
    ("secret_file", Path, "", "a file that holds that secret"),
    ("issuer", TEXT, "", "the required claim iss; tokens of other issuers go on to the next method"),
    ("audience", TEXT, "", "a value that the claim aud must contain; if left out, tokens with an aud are refused"),
    ("leeway_seconds", Number(0..=86_400), "0", "the tolerance for the claims exp and nbf"),
    ("required_claims", Claims, "[\"exp\"]", "claims that a token must have, besides the user"),
    ("user_claim", TEXT, "\"sub\"", "the claim with the user"),
    ("tenant_claim", TEXT, "\"tenant\"", "the claim with the tenant"),
    ("client_id_claim", TEXT, "\"clientid\"", "the claim with the only client id that may be used"),
    ("publish_claim", TEXT, "", "the claim with the topic rules for publishing; a token that lacks it may not publish. If left out: the optional claim publish"),
    ("subscribe_claim", TEXT, "", "the claim with the topic rules for subscribing; a token that lacks it may not subscribe. If left out: the optional claim subscribe"),
    ("refresh_seconds", Number(1..=86_400), "300", "seconds between two requests to jwks_url while all tokens have known keys"),
    CA_FILE,
    TIMEOUT,
    QUEUE,
];

#[rustfmt::skip]
const LDAP: [Row; 11] = [
    ("url", URL, "", "the server: ldap://HOST:PORT or ldaps://HOST:PORT"),
    ("starttls", Switch, "false", "whether an ldap:// connection changes to TLS before the first bind"),
    ("user_dn", TEXT, "", "the DN of a user; %u stands for the user and %t for the tenant"),
    ("search_base", TEXT, "", "instead of user_dn: the DN below which users are searched, with the same placeholders"),
    ("search_filter", TEXT, "\"(uid=%u)\"", "the filter of that search, with the same placeholders"),
    ("bind_dn", TEXT, "", "the account that searches; anonymous if left out"),
    ("bind_password", Secret, "", "the password of that account"),
    ("bind_password_file", Path, "", "a file that holds that password"),
    ("publish", Rules, "", "the topics that its users may publish to; all if left out"),
    ("subscribe", Rules, "", "the topics that its users may subscribe to; all if left out"),
    ("concurrency", Number(1..=1024), "16", "maximum number of connections to the server"),
];

fn rows() -> impl Iterator<Item = (&'static str, Row)> {
    let http = HTTP.into_iter().chain(SERVER).map(|row| ("http", row));
    let ldap = LDAP.into_iter().chain(SERVER).map(|row| ("ldap", row));
    http.chain(JWT.map(|row| ("jwt", row))).chain(ldap)
}

/// All keys of methods; `*` stands for a method's name.
pub(crate) fn method_keys() -> impl Iterator<Item = Key> {
    rows().map(|(kind, (name, takes, _, help))| Key {
        path: format!("auth.{kind}.*.{name}"),
        takes,
        help,
    })
}

/// The default of a key of [`method_keys`], as in a config file.
pub(crate) fn method_default(path: &str) -> Option<&'static str> {
    let (own_kind, own_name) = path.strip_prefix("auth.")?.split_once(".*.")?;
    let (_, (_, _, default, _)) =
        rows().find(|(kind, row)| *kind == own_kind && row.0 == own_name)?;
    (!default.is_empty()).then_some(default)
}
