//! A connection string of libpq, as a URL or as `key=value` pairs. The client library knows only some of its parameters,
//! so the others are taken out first.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode, TargetSessionAttrs};

/// Hints for the connection pools of other clients, and settings that the connector makes itself.
const IGNORED: [&str; 9] = [
    "pgbouncer",
    "supa",
    "connection_limit",
    "pool_timeout",
    "statement_cache_size",
    "client_encoding",
    "sslcompression",
    "sslsni",
    "target_session_attrs",
];

/// An error must not quote the string, which may have a password.
const MALFORMED: &str = "expected postgresql://USER@HOST/DATABASE?NAME=VALUE, with %XX for special characters, \
     or pairs such as host=HOST user=USER";

pub(super) struct Url {
    pub(super) server: Config,
    /// A file, or `system`.
    pub(super) sslrootcert: Option<String>,
    /// `sslcert` and `sslkey`.
    pub(super) identity: Option<(String, String)>,
    pub(super) is_verify_ca: bool,
}

struct Parameter<'a> {
    name: String,
    value: String,
    /// As it is written.
    text: &'a str,
}

impl Url {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let text = text.trim();
        let (mut known, separator, parameters) = match split_url(text) {
            Some((base, query)) => (format!("{base}?"), '&', query_parameters(query)),
            None => (String::new(), ' ', pairs(text)),
        };
        let (mut mode, mut sslrootcert, mut cert, mut key) = (None, None, None, None);
        for Parameter { name, value, text } in parameters.context(MALFORMED)? {
            let is_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
            ensure!(!name.is_empty() && name.chars().all(is_name), MALFORMED);
            match (&*name, &*value) {
                ("sslmode", _) => mode = Some(value),
                ("ssl", "true" | "require") => mode = mode.or_else(|| Some("require".to_owned())),
                ("sslrootcert", _) => sslrootcert = Some(value),
                ("sslcert", _) => cert = Some(value),
                ("sslkey", _) => key = Some(value),
                ("gssencmode", "disable" | "prefer") => {}
                (name, _) if IGNORED.contains(&name) => {}
                ("keepalives_count", _) => {
                    known += &text.replacen("count", "retries", 1);
                    known.push(separator);
                }
                // The library would take an `@` in a URL's parameter for the end of the login.
                _ if separator == '&' => known += &(text.replace('@', "%40") + "&"),
                _ => known += &format!("{text} "),
            }
        }
        ensure!(
            cert.is_some() == key.is_some(),
            "needs both sslcert and sslkey, or neither"
        );
        let mut server: Config = known.parse()?;
        // The library leaves the check of the certificate to the TLS client.
        server.ssl_mode(match mode.as_deref() {
            Some("disable") => SslMode::Disable,
            None | Some("allow" | "prefer") => SslMode::Prefer,
            Some("require" | "verify-ca" | "verify-full") => SslMode::Require,
            Some(_) => bail!(
                "has an unknown sslmode; there are disable, allow, prefer, require, verify-ca and verify-full"
            ),
        });
        complete(&mut server)?;
        Ok(Self {
            server,
            sslrootcert,
            identity: cert.zip(key),
            is_verify_ca: mode.as_deref() == Some("verify-ca"),
        })
    }

    /// Whether all servers are on this machine. As in libpq, `hostaddr` takes precedence over `host`.
    pub(super) fn is_local(&self) -> bool {
        let is_local = |host: &Host| match host {
            Host::Tcp(name) => {
                name.eq_ignore_ascii_case("localhost")
                    || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            }
            Host::Unix(_) => true,
        };
        match self.server.get_hostaddrs() {
            [] => self.server.get_hosts().iter().all(is_local),
            addresses => addresses.iter().all(IpAddr::is_loopback),
        }
    }
}

fn complete(server: &mut Config) -> anyhow::Result<()> {
    // The library starts no TLS without a host.
    if server.get_hosts().is_empty() {
        let addresses = server.get_hostaddrs().to_vec();
        for address in addresses {
            server.host(address.to_string());
        }
    }
    ensure!(
        !server.get_hosts().is_empty(),
        "has no host; for the server of this machine, add ?host=/var/run/postgresql"
    );
    if server.get_application_name().is_none() {
        server.application_name("bifrust-connect");
    }
    // With several hosts, a standby is skipped. The time limit covers only TCP, so a random order gets past a host that hangs later.
    if server.get_connect_timeout().is_none() {
        server.connect_timeout(Duration::from_secs(5));
    }
    server
        .load_balance_hosts(LoadBalanceHosts::Random)
        .target_session_attrs(TargetSessionAttrs::ReadWrite)
        .keepalives_idle(Duration::from_secs(30));
    Ok(())
}

/// What is before and after the `?` of a URL; `None` if the text is no URL.
fn split_url(text: &str) -> Option<(&str, &str)> {
    let rest = (text.strip_prefix("postgresql://")).or_else(|| text.strip_prefix("postgres://"))?;
    // As in libpq, a password may have a `?`.
    let login = rest
        .find(['@', '/'])
        .filter(|at| rest[*at..].starts_with('@'));
    Some(match rest[login.unwrap_or(0)..].split_once('?') {
        Some((_, query)) => (&text[..text.len() - query.len() - 1], query),
        None => (text, ""),
    })
}

fn query_parameters(query: &str) -> Option<Vec<Parameter<'_>>> {
    let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let all = query.split('&').filter(|it| !it.is_empty());
    all.map(|text| {
        let (name, value) = text.split_once('=')?;
        Some(Parameter {
            name: decoded(name),
            value: decoded(value),
            text,
        })
    })
    .collect()
}

/// Pairs such as `host=a password = 'b \' c'`.
fn pairs(mut rest: &str) -> Option<Vec<Parameter<'_>>> {
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let after = after.trim_start();
        let quoted = after.strip_prefix('\'');
        let (mut chars, mut value) = (quoted.unwrap_or(after).chars(), String::new());
        loop {
            match (chars.next(), quoted) {
                (Some('\\'), _) => value.push(chars.next()?),
                (Some('\''), Some(_)) | (None, None) => break,
                (Some(space), None) if space.is_whitespace() => break,
                (other, _) => value.push(other?),
            }
        }
        all.push(Parameter {
            name: name.trim_end().to_owned(),
            value,
            text: &rest[..rest.len() - chars.as_str().len()],
        });
        rest = chars.as_str().trim_start();
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio_postgres::config::ChannelBinding;

    use super::*;

    fn parsed(text: &str) -> Url {
        Url::parse(text).unwrap_or_else(|error| panic!("{text}: {error:#}"))
    }

    #[test]
    fn the_connection_strings_of_hosted_databases_are_accepted() {
        for text in [
            "postgresql://me:p%40ss@db.example:6543/iot?sslmode=verify-full&sslrootcert=global-bundle.pem",
            "postgres://me:p%40ss@db.example:6543/iot?sslmode=require&pgbouncer=true&connection_limit=1",
            "postgres://me:p%40ss@db.example:6543/iot?supa=base-pooler.x&sslmode=require&",
            "postgresql://db.example:6543/iot?user=me&password=p@ss&ssl=true&gssencmode=disable",
            "postgresql://me:p%40ss@db.example:6543/iot?sslmode=require&target_session_attrs=primary&keepalives_count=3",
            "host=db.example port=6543 dbname=iot user=me password=p@ss sslmode=require",
            " sslmode = 'verify-ca' host=db.example port=6543 sslsni=1 dbname=iot user=me password='p\\@ss' ",
        ] {
            let server = parsed(text).server;
            assert_eq!(server.get_hosts(), [Host::Tcp("db.example".to_owned())]);
            assert_eq!(
                (server.get_ports(), server.get_dbname(), server.get_user()),
                (&[6543][..], Some("iot"), Some("me"))
            );
            assert_eq!(server.get_password(), Some(&b"p@ss"[..]), "{text}");
            assert_eq!(server.get_ssl_mode(), SslMode::Require, "{text}");
        }
        let text =
            "postgres://me:a?sslmode=verify-ca@b/c?channel_binding=require&options=endpoint%3Dep-1";
        let server = parsed(text).server;
        assert_eq!(server.get_password(), Some(&b"a?sslmode=verify-ca"[..]));
        assert_eq!(server.get_channel_binding(), ChannelBinding::Require);
        assert_eq!(server.get_options(), Some("endpoint=ep-1"));
    }

    #[test]
    fn a_url_is_local_only_if_all_its_servers_are() {
        for (text, is_local) in [
            ("postgres://localhost,127.0.0.2,[::1]/iot", true),
            ("postgres:///iot?host=/var/run/postgresql", true),
            ("host=db.example hostaddr=127.0.0.1", true),
            ("postgres://localhost,db.example/iot", false),
            ("host=localhost hostaddr=192.0.2.1", false),
        ] {
            assert_eq!(parsed(text).is_local(), is_local, "{text}");
        }
    }

    #[test]
    fn both_forms_name_files() {
        for text in [
            "postgres://10.0.0.1?sslmode=verify-ca&sslrootcert=my%20ca&sslcert=c&sslkey=k",
            "sslmode=verify-ca sslrootcert='my ca' sslcert=c sslkey=k hostaddr=10.0.0.1",
        ] {
            let url = parsed(text);
            assert_eq!(url.server.get_hosts(), [Host::Tcp("10.0.0.1".to_owned())]);
            assert_eq!(url.sslrootcert.as_deref(), Some("my ca"));
            assert_eq!(url.identity, Some(("c".to_owned(), "k".to_owned())));
            assert!(url.is_verify_ca);
        }
    }

    #[test]
    fn a_mistake_is_named_without_the_password() {
        for (text, words) in [
            ("postgres://me:hunter2@a?sslmode=yes", "unknown sslmode"),
            ("postgres://me:hunter2@a?sslcert=c", "both sslcert and"),
            ("postgres://me:hunter2@a?sslcrl=c", "option `sslcrl`"),
            ("postgres://me:hunter2@a?gssencmode=require", "gssencmode"),
            ("postgres://me:hunter2@a?sslmode", "expected postgresql:"),
            ("postgres://me:hunter2@/iot", "has no host"),
            ("postgre://me:hunter2@a?ssl=true", "expected postgresql:"),
            ("host=a password='hunter2", "expected postgresql:"),
        ] {
            let error = format!("{:#}", Url::parse(text).err().expect(text));
            assert!(
                error.contains(words) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in r"(postgres://)?(host|sslmode|[=?&@/:'\\ %é\u{2003}]){0,12}") {
            let _ = Url::parse(&text);
        }
    }
}
