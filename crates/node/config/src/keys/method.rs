//! The keys of named authentication methods, by their names within `[auth.KIND.NAME]`.

use super::row::{Row, keys};
use crate::value_kind::ValueKind::{
    self, Claims, Number, Path, Rules, Secret, Switch, Tenants, Text,
};

const A_TEXT: ValueKind = Text("a text in quotes");
const A_URL: ValueKind = Text("a URL in quotes");

/// The kinds of methods, each with its keys.
pub(crate) const KINDS: [(&str, &[&[Row]]); 3] = [
    ("http", &[HTTP, REQUESTS, SERVER]),
    ("jwt", &[JWT, REQUESTS]),
    ("ldap", &[LDAP, REQUESTS, SERVER]),
];

keys! {
    /// The keys that all kinds have.
    REQUESTS:
    CA_FILE = "ca_file", Path,
        "PEM file with the CAs that may sign the server's certificate; those of the system if left out";
    ALLOW_INSECURE = "allow_insecure", Switch,
        "whether a server on another machine may be reached without TLS",
        default("false");
    SHARED_BY = "shared_by", Tenants, "tenants that all its users may enter, although their credentials name no tenant";
    BIND_CLIENT_ID = "bind_client_id", Switch,
        "whether each client id must be USER or USER/ANYTHING; needed if publish or subscribe has %c, where false says that a fleet shares the login",
        restricting();
    TIMEOUT_MS = "timeout_ms", Number(10..=60_000), "time limit of one request in milliseconds", default("2000");
    QUEUE = "queue", Number(2..=1_000_000),
        "maximum number of waiting checks; one tenant may use half of the free places",
        default("50000");
}

keys! {
    /// The keys of kinds that ask a server about each client.
    SERVER:
    CACHE_SECONDS = "cache_seconds", Number(0..=86_400),
        "how long an answer is reused; 0 turns the cache off",
        default("60");
    CACHE_SIZE = "cache_size", Number(2..=10_000_000), "maximum number of cached answers", default("100000");
    BREAKER_FAILURES = "breaker_failures", Number(1..=1_000_000),
        "failed requests in a row after which checks are refused without asking the server",
        default("5");
    BREAKER_SECONDS = "breaker_seconds", Number(1..=3600),
        "seconds between two requests to a server that keeps failing",
        default("5");
}

keys! {
    /// `[auth.http.NAME]`.
    HTTP:
    URL = "url", A_URL, "the http:// or https:// URL that gets all checks";
    TOKEN = "token", Secret, "the bearer token of each request";
    TOKEN_FILE = "token_file", Path, "a file that holds that token";
    CHECK_TOPICS = "check_topics", Switch,
        "whether the service is asked about topics for which it gave no rules",
        default("true");
    PUBLISH, Rules,
        "required with check_topics = false: the topics that a client may publish to if the service gives it no rules for that",
        restricting();
    SUBSCRIBE, Rules,
        "required with check_topics = false: the topics that a client may subscribe to if the service gives it no rules for that",
        restricting();
    BATCH = "batch", Number(1..=1000), "maximum number of checks in one request", default("16");
    CONCURRENCY = "concurrency", Number(1..=1024), "maximum number of simultaneous requests", default("64");
}

keys! {
    /// `[auth.jwt.NAME]`.
    JWT:
    KEY_FILE = "key_file", Path, "file with public keys or certificates in PEM, or with a JWKS";
    JWKS_URL = "jwks_url", A_URL, "the URL of a JWKS; without any key, the one that the issuer names (OpenID discovery)";
    SECRET = "secret", Secret, "the secret of HS256, HS384 and HS512";
    SECRET_FILE = "secret_file", Path, "a file that holds that secret";
    ISSUER = "issuer", A_TEXT,
        "the required claim iss; tokens of other issuers go on to the next authenticator",
        restricting();
    AUDIENCE = "audience", A_TEXT,
        "a value that the claim aud must contain; if left out, tokens with an aud are refused",
        restricting();
    LEEWAY_SECONDS = "leeway_seconds", Number(0..=86_400), "the tolerance for the claims exp and nbf", default("0");
    REQUIRED_CLAIMS = "required_claims", Claims,
        "claims that a token must have, besides the user",
        default("[\"exp\"]"), restricting();
    USER_CLAIM = "user_claim", A_TEXT, "the claim with the user", default("\"sub\""), restricting();
    TENANT_CLAIM = "tenant_claim", A_TEXT, "the claim with the tenant", default("\"tenant\""), restricting();
    CLIENT_ID_CLAIM = "client_id_claim", A_TEXT,
        "the claim with the only client id that may be used",
        default("\"clientid\""), restricting();
    PUBLISH_CLAIM = "publish_claim", A_TEXT,
        "the claim with the topic rules for publishing; a token that lacks it gets those of publish. If left out: the optional claim publish",
        restricting();
    SUBSCRIBE_CLAIM = "subscribe_claim", A_TEXT,
        "the claim with the topic rules for subscribing; a token that lacks it gets those of subscribe. If left out: the optional claim subscribe",
        restricting();
    PUBLISH, Rules, "required: the topics that a token without rules for publishing may publish to", restricting();
    SUBSCRIBE, Rules, "required: the topics that a token without rules for subscribing may subscribe to", restricting();
    REFRESH_SECONDS =  "refresh_seconds", Number(1..=86_400),
        "seconds between two requests to jwks_url while all tokens have known keys",
        default("300");
}

keys! {
    /// `[auth.ldap.NAME]`.
    LDAP:
    URL, A_URL, "the server: ldap://HOST:PORT or ldaps://HOST:PORT";
    STARTTLS = "starttls", Switch,
        "whether an ldap:// connection changes to TLS before the first bind",
        default("false"), restricting();
    USER_DN = "user_dn", A_TEXT, "the DN of a user; %u stands for the user and %t for the tenant";
    SEARCH_BASE = "search_base", A_TEXT,
        "instead of user_dn: the DN below which users are searched, with the same placeholders";
    SEARCH_FILTER = "search_filter", A_TEXT,
        "the filter of that search, with the same placeholders",
        default("\"(uid=%u)\""), restricting();
    NAME_ATTRIBUTE = "name_attribute", A_TEXT,
        "the attribute of the entry that names the user, such as uid; if left out, the user is the name that the client sends, in lower case",
        restricting();
    BIND_DN = "bind_dn", A_TEXT, "the account that searches; anonymous if left out";
    BIND_PASSWORD = "bind_password", Secret, "the password of that account";
    BIND_PASSWORD_FILE = "bind_password_file", Path, "a file that holds that password";
    PUBLISH = "publish", Rules, "required: the topics that its users may publish to", restricting();
    SUBSCRIBE = "subscribe", Rules, "required: the topics that its users may subscribe to", restricting();
    CONCURRENCY, Number(1..=1024), "maximum number of connections to the server", default("16");
}

/// The keys that decide who is accepted with which rights, and so should be the same on all nodes.
pub(crate) const COMPARED: [&str; 14] = [
    ISSUER,
    AUDIENCE,
    REQUIRED_CLAIMS,
    USER_CLAIM,
    TENANT_CLAIM,
    CLIENT_ID_CLAIM,
    PUBLISH_CLAIM,
    SUBSCRIBE_CLAIM,
    PUBLISH,
    SUBSCRIBE,
    USER_DN,
    SEARCH_BASE,
    SEARCH_FILTER,
    NAME_ATTRIBUTE,
];

/// The default of a key in a method of this kind, as in a config file.
pub(crate) fn default(kind: &str, name: &str) -> Option<&'static str> {
    let (_, tables) = KINDS.iter().find(|(known, _)| *known == kind)?;
    Row::find(tables, name)?.default
}
