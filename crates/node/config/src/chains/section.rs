//! Reads the section of one named method.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bifrust_providers::{
    ClaimNames, HttpConfig, JwtConfig, KeySource, LdapConfig, LdapEntry, Rules, Secret,
    ServerLimits,
};

use super::keys::method_default;
use crate::assemble::{Assembly, size};
use crate::takes::{is_host, items};
use crate::values::Value;

/// The functions that build a method return `None` after they have reported a mistake.
pub(super) struct Section<'a, 'b> {
    pub(super) assembly: &'a mut Assembly<'b>,
    pub(super) kind: &'static str,
    /// `auth.KIND.NAME`.
    pub(super) path: String,
}

impl Section<'_, '_> {
    pub(super) fn http(&mut self) -> Option<HttpConfig> {
        let token = self.secret("token");
        Some(HttpConfig {
            url: self.url("url", "http", "https://auth.example.com/mqtt")?,
            ca_file: self.text("ca_file").map(PathBuf::from),
            token,
            batch_max: size(self.number("batch")),
            checks_topics: self.switch("check_topics"),
            limits: self.limits(),
        })
    }

    pub(super) fn jwt(&mut self, threads: usize) -> Option<JwtConfig> {
        let keys = match self.one_of(&["key_file", "jwks_url", "secret", "secret_file"])? {
            "key_file" => KeySource::File(self.text("key_file")?.into()),
            "jwks_url" => KeySource::Url {
                url: self.url("jwks_url", "http", "https://id.example.com/jwks.json")?,
                ca_file: self.text("ca_file").map(PathBuf::from),
                timeout: Duration::from_millis(self.number("timeout_ms")),
                interval: Duration::from_secs(self.number("refresh_seconds")),
            },
            _ => KeySource::Secret(self.secret("secret")?),
        };
        let required = self
            .assembly
            .values
            .text_or(&self.key("required_claims"), || "exp".to_owned());
        Some(JwtConfig {
            keys,
            issuer: self.text("issuer"),
            audience: self.text("audience"),
            leeway: Duration::from_secs(self.number("leeway_seconds")),
            required: items(&required),
            claims: ClaimNames {
                tenant: self.text_or_default("tenant_claim"),
                user: self.text_or_default("user_claim"),
                client_id: self.text_or_default("client_id_claim"),
                publish: self.text("publish_claim"),
                subscribe: self.text("subscribe_claim"),
            },
            threads,
            queue_max: size(self.number("queue")),
        })
    }

    pub(super) fn ldap(&mut self) -> Option<LdapConfig> {
        let url = self.url("url", "ldap", "ldaps://ldap.example.com:636");
        let (entry, url) = (self.ldap_entry()?, url?);
        let uses_starttls = self.switch("starttls");
        if self.text("ca_file").is_some() && !uses_starttls && url.starts_with("ldap:") {
            return self.mistake("ca_file", "needs TLS; use ldaps://, or add starttls = true");
        }
        let [publish, subscribe] =
            ["publish", "subscribe"].map(|name| Some(items(&self.text(name)?)));
        Some(LdapConfig {
            url,
            uses_starttls,
            ca_file: self.text("ca_file").map(PathBuf::from),
            entry,
            // The keys accept only valid rules.
            rules: Arc::new(Rules::new(publish.as_deref(), subscribe.as_deref()).ok()?),
            limits: self.limits(),
        })
    }

    fn ldap_entry(&mut self) -> Option<LdapEntry> {
        if self.one_of(&["user_dn", "search_base"])? == "user_dn" {
            let of_search = [
                "search_filter",
                "bind_dn",
                "bind_password",
                "bind_password_file",
            ];
            if let Some(name) = of_search.into_iter().find(|name| self.text(name).is_some()) {
                return self.mistake(
                    name,
                    "has no effect with user_dn; remove it, or use search_base",
                );
            }
            return self.template("user_dn").map(LdapEntry::Named);
        }
        let account = match (self.text("bind_dn"), self.secret("bind_password")) {
            (Some(dn), Some(password)) => Some((dn, password)),
            (None, None) => None,
            _ => {
                return self.mistake(
                    "bind_dn",
                    "set both bind_dn and bind_password (or bind_password_file), or neither",
                );
            }
        };
        Some(LdapEntry::Searched {
            base: self.text("search_base")?,
            filter: self.template("search_filter")?,
            account,
        })
    }

    /// Without `%u`, one password would be right for every user name.
    fn template(&mut self, name: &str) -> Option<String> {
        let template = self.text_or_default(name);
        if !template.replace("%%", "").contains("%u") {
            return self.mistake(name, "needs %u, which stands for the user");
        }
        Some(template)
    }

    fn limits(&self) -> ServerLimits {
        ServerLimits {
            timeout: Duration::from_millis(self.number("timeout_ms")),
            concurrency: size(self.number("concurrency")),
            queue_max: size(self.number("queue")),
            cache_for: Duration::from_secs(self.number("cache_seconds")),
            cache_max: size(self.number("cache_size")),
            breaker_failures: u32::try_from(self.number("breaker_failures")).unwrap_or(u32::MAX),
            breaker_pause: Duration::from_secs(self.number("breaker_seconds")),
        }
    }

    /// A URL with the scheme `plain`, or with that scheme and an `s`.
    fn url(&mut self, name: &'static str, plain: &str, example: &str) -> Option<String> {
        self.one_of(&[name])?;
        let url = self.text(name)?;
        let parts = url.split_once("://").and_then(|(scheme, rest)| {
            let is_known = scheme.strip_suffix('s').unwrap_or(scheme) == plain;
            Some((scheme, host_of(rest).filter(|_| is_known)?))
        });
        let Some((scheme, host)) = parts else {
            return self.mistake(name, &format!("is no valid URL; write it like {example:?}"));
        };
        let is_local =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let has_starttls =
            self.assembly.values.get(&self.key("starttls")) == Some(&Value::Switch(true));
        if scheme == plain && !is_local && !has_starttls {
            let message = format!(
                "has no TLS, so others on the network can read and forge answers; use {plain}s://"
            );
            self.assembly.warn(&self.key(name), message);
        }
        Some(url)
    }

    /// The secret in the key `name`, or in the file that `name_file` names.
    fn secret(&mut self, name: &str) -> Option<Secret> {
        match (self.text(name), self.text(&format!("{name}_file"))) {
            (Some(_), Some(_)) => {
                self.mistake(name, &format!("{name}_file is set too; keep only one"))
            }
            (Some(text), None) => Some(Secret::Text(text)),
            (None, file) => file.map(|file| Secret::File(file.into())),
        }
    }

    /// The one of these keys that is set.
    fn one_of(&mut self, names: &[&'static str]) -> Option<&'static str> {
        let mut given = names.iter().filter(|name| self.text(name).is_some());
        match (given.next(), given.next()) {
            (Some(name), None) => Some(name),
            (Some(one), Some(other)) => {
                self.mistake(other, &format!("{one} is set too; keep only one"))
            }
            (None, _) => {
                // An invalid value was already reported.
                if !names
                    .iter()
                    .any(|name| self.assembly.has_problem(&self.key(name)))
                {
                    let message = format!("needs the key {}", names.join(" or "));
                    self.assembly.tell(&self.path, message);
                }
                None
            }
        }
    }

    fn mistake<T>(&mut self, name: &str, message: &str) -> Option<T> {
        self.assembly.tell(&self.key(name), message.to_owned());
        None
    }

    fn key(&self, name: &str) -> String {
        format!("{}.{name}", self.path)
    }

    fn default(&self, name: &str) -> &'static str {
        method_default(&format!("auth.{}.*.{name}", self.kind)).unwrap_or_default()
    }

    fn text(&self, name: &str) -> Option<String> {
        self.assembly
            .values
            .text(&self.key(name))
            .map(str::to_owned)
    }

    fn text_or_default(&self, name: &str) -> String {
        let default = || self.default(name).trim_matches('"').to_owned();
        self.assembly.values.text_or(&self.key(name), default)
    }

    fn number(&self, name: &str) -> u64 {
        let default = self
            .default(name)
            .parse()
            .expect("each number has a default");
        self.assembly.values.number(&self.key(name), default)
    }

    fn switch(&self, name: &str) -> bool {
        let (values, key) = (self.assembly.values, self.key(name));
        let default = Value::Switch(self.default(name) == "true");
        values.fall_back(&key, default.clone());
        *values.get(&key).unwrap_or(&default) == Value::Switch(true)
    }
}

/// The host in what follows the scheme of a URL; `None` if host or port are invalid.
fn host_of(rest: &str) -> Option<&str> {
    let server = rest.split(['/', '?']).next()?.rsplit('@').next()?;
    let host = match server.rsplit_once(':') {
        Some((host, port)) if !server.ends_with(']') => port.parse::<u16>().ok().and(Some(host))?,
        _ => server,
    };
    let host = host.trim_matches(['[', ']']);
    (is_host(host) || host.parse::<IpAddr>().is_ok()).then_some(host)
}
