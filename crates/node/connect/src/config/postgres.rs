//! The config of a route to PostgreSQL.

mod url;

use std::sync::Arc;

use bifrust_tls_files::ServerCheck;
use rustls::ClientConfig;
use tokio_postgres::config::{SslMode, SslNegotiation};

use self::url::Url;
use super::Secret;
use super::broker::TlsFiles;
use super::section::Section;
use super::tls::tls_client;

#[derive(Clone)]
pub(crate) struct PostgresConfig {
    server: tokio_postgres::Config,
    password: Option<Secret>,
    url_file: Option<Secret>,
    pub(crate) tls: ClientConfig,
    /// In quotes, as SQL needs it.
    pub(crate) table: String,
    pub(crate) creates_table: bool,
    /// Whether the route also runs with a source that gives messages no id.
    pub(crate) allows_duplicates: bool,
}

impl PostgresConfig {
    pub(super) fn read(route: &Section<'_>) -> Option<Self> {
        let keys = [
            "url",
            "url_file",
            "password_file",
            "ca_file",
            "cert",
            "key",
            "table",
            "create_table",
            "allow_insecure",
            "allow_duplicates",
        ];
        let section = route.section("postgres", &keys)?;
        let (files, password) = (TlsFiles::read(&section), section.secret("password_file"));
        let table = section.parsed(
            section.require("table", "table = \"messages\""),
            quoted_table,
        );
        let creates_table = section.switch("create_table").unwrap_or(false);
        let allows_duplicates = section.switch("allow_duplicates").unwrap_or(false);
        let url_file = section.secret("url_file");
        let (key, mut url) = read_url(&section, url_file.as_ref())?;
        let allows_insecure = section.switch("allow_insecure").unwrap_or(false);
        let tls = tls(&section, key, &mut url, files)?;
        if url.server.get_ssl_mode() != SslMode::Require && !url.is_local() && !allows_insecure {
            section.tell(
                key,
                "does not require TLS, so others on the network could read the messages or pose as the server; add \
                 sslmode=verify-full, or add allow_insecure = true if you trust that network",
            );
        }
        Some(Self {
            server: url.server,
            password,
            url_file,
            tls,
            table: table?,
            creates_table,
            allows_duplicates,
        })
    }

    /// The server with the present password.
    pub(crate) fn server(&self) -> tokio_postgres::Config {
        let mut server = self.server.clone();
        if let Some(password) = &self.password {
            server.password(password.current());
        } else if let Some(Ok(url)) = self.url_file.as_ref().map(|it| Url::parse(&it.current()))
            && let Some(password) = url.server.get_password()
        {
            server.password(password);
        }
        server
    }
}

/// The URL, with the key at which its mistakes are reported.
fn read_url(section: &Section<'_>, file: Option<&Secret>) -> Option<(&'static str, Url)> {
    if section.has("url_file") {
        if section.has("url") {
            section.tell("url_file", "replaces url; keep only one");
        }
        let url = Url::parse(&file?.current());
        return Some(("url_file", section.check("url_file", url)?));
    }
    let key = section.require("url", "url = \"postgresql://USER@HOST/DATABASE\"");
    let url = section.parsed(key, Url::parse)?;
    if url.server.get_password().is_some() {
        section.tell(
            key,
            "has a password; keep the password in a file and name that with password_file, or the whole URL with url_file",
        );
    }
    Some((key, url))
}

/// Joins the files of the URL to those of the config. Any of them makes TLS mandatory.
fn tls(
    section: &Section<'_>,
    key: &str,
    url: &mut Url,
    mut files: TlsFiles,
) -> Option<ClientConfig> {
    if let Some(root) = &url.sslrootcert {
        if files.authorities.is_some() {
            section.tell(
                key,
                "has sslrootcert, which replaces ca_file; keep only one",
            );
        }
        files.authorities = section.beside_config(root).filter(|_| root != "system");
    }
    if let Some((cert, secret)) = &url.identity {
        if files.identity.is_some() {
            section.tell(key, "has sslcert, which replaces cert; keep only one");
        }
        files.identity = (section.beside_config(cert)).zip(section.beside_config(secret));
    }
    let has_files_in_url = url.sslrootcert.is_some() || url.identity.is_some();
    if has_files_in_url || !files.is_empty() {
        if url.server.get_ssl_mode() == SslMode::Disable {
            section.tell(key, "has sslmode=disable, but certificates need TLS");
        }
        url.server.ssl_mode(SslMode::Require);
    }
    let key = if has_files_in_url { key } else { "ca_file" };
    // As in libpq, a certificate is not checked if a connection without TLS would be accepted too.
    let is_checked = url.server.get_ssl_mode() == SslMode::Require;
    let mut tls = section.check(key, tls_client(&files, is_checked))?;
    // The certificates of Cloud SQL name no host; there, each server has an authority of its own.
    if let Some(file) = &files.authorities
        && url.is_verify_ca
        && url.sslrootcert.is_some()
    {
        let check = section.check(key, ServerCheck::of_file(file))?;
        let check = Arc::new(check.for_any_name());
        tls.dangerous().set_certificate_verifier(check);
    }
    if url.server.get_ssl_negotiation() == SslNegotiation::Direct {
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
    }
    Some(tls)
}

fn quoted_table(name: &str) -> Result<String, &'static str> {
    let is_plain = |part: &str| {
        (1..=63).contains(&part.len())
            && part
                .bytes()
                .all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_')
    };
    if name.split('.').count() > 2 || !name.split('.').all(is_plain) {
        return Err(
            "expected TABLE or SCHEMA.TABLE, each with up to 63 lower-case letters, digits and _",
        );
    }
    Ok(format!("\"{}\"", name.replace('.', "\".\"")))
}
