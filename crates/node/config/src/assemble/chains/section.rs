//! Reads the section of one named method.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bifrust_providers::binding;
use bifrust_providers::{
    ClaimNames, DefaultRules, HttpConfig, JwtConfig, KeySource, KeyUrl, LdapConfig, LdapEntry,
    Location, Rules, Secret, ServerLimits, TokenRules,
};

use crate::assemble::{Assembly, size};
use crate::keys::method;
use crate::value_kind::items;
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
        let token = self.secret(method::TOKEN);
        let fallback = if self.switch(method::CHECK_TOPICS) {
            for name in [method::PUBLISH, method::SUBSCRIBE] {
                if self.text(name).is_some() {
                    let message = "has no effect, because the service is asked about topics; remove it, or add \
                                   check_topics = false";
                    self.assembly.tell(&self.key(name), message.to_owned());
                }
            }
            None
        } else {
            Some(self.compiled_rules("a client for which the service gives no rules")?)
        };
        Some(HttpConfig {
            url: self.url(method::URL, "http", "https://auth.example.com/mqtt")?,
            ca_file: self.text(method::CA_FILE).map(PathBuf::from),
            token,
            batch_max: size(self.number(method::BATCH)),
            fallback,
            limits: self.limits(),
        })
    }

    pub(super) fn jwt(&mut self, threads: usize) -> Option<JwtConfig> {
        let keys = self.jwt_keys()?;
        let [publish, subscribe] = self.rules("a token without rules of its own");
        let required = self
            .assembly
            .values
            .text_or(&self.key(method::REQUIRED_CLAIMS), || "exp".to_owned());
        Some(JwtConfig {
            keys,
            rules: TokenRules {
                issuer: self.text(method::ISSUER),
                audience: self.text(method::AUDIENCE),
                leeway: Duration::from_secs(self.number(method::LEEWAY_SECONDS)),
                required: items(&required),
                claims: ClaimNames {
                    tenant: Some(self.text_or_default(method::TENANT_CLAIM)),
                    user: self.text_or_default(method::USER_CLAIM),
                    client_id: self.text_or_default(method::CLIENT_ID_CLAIM),
                    publish: self.text(method::PUBLISH_CLAIM),
                    subscribe: self.text(method::SUBSCRIBE_CLAIM),
                },
                default_rules: DefaultRules { publish, subscribe },
            },
            threads,
            queue_max: size(self.number(method::QUEUE)),
        })
    }

    fn jwt_keys(&mut self) -> Option<KeySource> {
        let sources = [
            method::KEY_FILE,
            method::JWKS_URL,
            method::SECRET,
            method::SECRET_FILE,
        ];
        let is_set =
            |name: &&str| self.text(name).is_some() || self.assembly.has_problem(&self.key(name));
        let source = if sources.iter().any(is_set) {
            self.one_of(&sources)?
        } else {
            self.one_of(&[&sources[..], &[method::ISSUER]].concat())?
        };
        let url = match source {
            method::KEY_FILE => return Some(KeySource::File(self.text(source)?.into())),
            method::JWKS_URL => {
                KeyUrl::Direct(self.url(source, "http", "https://id.example.com/jwks.json")?)
            }
            method::ISSUER => {
                KeyUrl::OfIssuer(self.url(source, "http", "https://id.example.com/realms/iot")?)
            }
            _ => return self.secret(method::SECRET).map(KeySource::Secret),
        };
        Some(KeySource::Url {
            url,
            ca_file: self.text(method::CA_FILE).map(PathBuf::from),
            timeout: Duration::from_millis(self.number(method::TIMEOUT_MS)),
            interval: Duration::from_secs(self.number(method::REFRESH_SECONDS)),
        })
    }

    /// The rules of `who` for publishing and for subscribing. Both keys are required, so that nobody is left without topics
    /// by accident.
    fn rules(&mut self, who: &str) -> [Vec<String>; 2] {
        [method::PUBLISH, method::SUBSCRIBE].map(|name| {
            let text = self.text(name);
            if text.is_none() && !self.assembly.has_problem(&self.key(name)) {
                let message = format!(
                    "needs the key {name}, with the topics that {who} may {name} to; add {name} = [] for none, or for \
                     example {name} = [\"users/%u/#\"]"
                );
                self.assembly.tell(&self.path, message);
            }
            items(&text.unwrap_or_default())
        })
    }

    /// Whether the method binds client ids to user names. With `%c` in its rules, the config has to say.
    pub(super) fn binds_client_id(&mut self) -> bool {
        let key = self.key(method::BIND_CLIENT_ID);
        let answer = (self.assembly.values.get(&key)).map(|it| *it == Value::Switch(true));
        let [publish, subscribe] =
            [method::PUBLISH, method::SUBSCRIBE].map(|name| self.text(name).map(|it| items(&it)));
        if binding::is_unanswered(&[&publish, &subscribe], answer)
            && !self.assembly.has_problem(&key)
        {
            self.assembly
                .tell(&self.path, binding::UNANSWERED.to_owned());
        }
        answer == Some(true)
    }

    fn compiled_rules(&mut self, who: &str) -> Option<Arc<Rules>> {
        let [publish, subscribe] = self.rules(who);
        // The keys accept only valid rules.
        Rules::new(Some(&publish), Some(&subscribe))
            .ok()
            .map(Arc::new)
    }

    pub(super) fn ldap(&mut self) -> Option<LdapConfig> {
        let url = self.url(method::URL, "ldap", "ldaps://ldap.example.com:636");
        let (entry, url) = (self.ldap_entry()?, url?);
        let uses_starttls = self.switch(method::STARTTLS);
        if self.text(method::CA_FILE).is_some()
            && !uses_starttls
            && !Location::of_ldap(&url)?.has_tls
        {
            return self.mistake(
                method::CA_FILE,
                "needs TLS; use ldaps://, or add starttls = true",
            );
        }
        let is_short_name = self
            .text(method::USER_DN)
            .is_some_and(|it| !it.contains('='));
        if self.text(method::USER_DN).is_some_and(|it| it == "%u") {
            return self.mistake(
                method::USER_DN,
                "lets one account log in under several names; write it like \"%u@example.com\", or use search_base",
            );
        }
        if let LdapEntry::Searched { filter, .. } = &entry
            && filter.replace("%%", "").matches("%u").count() > 1
            && self.text(method::NAME_ATTRIBUTE).is_none()
        {
            return self.mistake(
                method::SEARCH_FILTER,
                "finds one entry under several names, which would be several users; add for example name_attribute = \"uid\"",
            );
        }
        if is_short_name && self.text(method::NAME_ATTRIBUTE).is_some() {
            return self.mistake(
                method::NAME_ATTRIBUTE,
                "is read from the user's entry, but user_dn is no distinguished name; use search_base instead of user_dn",
            );
        }
        let rules = self.compiled_rules("each user of the directory")?;
        Some(LdapConfig {
            url,
            uses_starttls,
            ca_file: self.text(method::CA_FILE).map(PathBuf::from),
            entry,
            name_attribute: self.text(method::NAME_ATTRIBUTE),
            rules,
            limits: self.limits(),
        })
    }

    fn ldap_entry(&mut self) -> Option<LdapEntry> {
        if self.one_of(&[method::USER_DN, method::SEARCH_BASE])? == method::USER_DN {
            let of_search = [
                method::SEARCH_FILTER,
                method::BIND_DN,
                method::BIND_PASSWORD,
                method::BIND_PASSWORD_FILE,
            ];
            if let Some(name) = of_search.into_iter().find(|name| self.text(name).is_some()) {
                return self.mistake(
                    name,
                    "has no effect with user_dn; remove it, or use search_base",
                );
            }
            return self.template(method::USER_DN).map(LdapEntry::Named);
        }
        let account = match (
            self.text(method::BIND_DN),
            self.secret(method::BIND_PASSWORD),
        ) {
            (Some(dn), Some(password)) => Some((dn, password)),
            (None, None) => None,
            _ => {
                return self.mistake(
                    method::BIND_DN,
                    "set both bind_dn and bind_password (or bind_password_file), or neither",
                );
            }
        };
        Some(LdapEntry::Searched {
            base: self.text(method::SEARCH_BASE)?,
            filter: self.template(method::SEARCH_FILTER)?,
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
            timeout: Duration::from_millis(self.number(method::TIMEOUT_MS)),
            concurrency: size(self.number(method::CONCURRENCY)),
            queue_max: size(self.number(method::QUEUE)),
            cache_for: Duration::from_secs(self.number(method::CACHE_SECONDS)),
            cache_max: size(self.number(method::CACHE_SIZE)),
            breaker_failures: u32::try_from(self.number(method::BREAKER_FAILURES))
                .unwrap_or(u32::MAX),
            breaker_pause: Duration::from_secs(self.number(method::BREAKER_SECONDS)),
        }
    }

    /// A URL with the scheme `plain`, or with that scheme and an `s`.
    fn url(&mut self, name: &'static str, plain: &str, example: &str) -> Option<String> {
        self.one_of(&[name])?;
        let url = self.text(name)?;
        let location = match plain {
            "ldap" => Location::of_ldap(&url),
            _ => Location::of_http(&url).ok(),
        };
        let Some(location) = location else {
            let message = format!(
                "is no valid URL; write it like {example:?}, with special characters of a password percent-encoded"
            );
            return self.mistake(name, &message);
        };
        let has_starttls =
            self.assembly.values.get(&self.key(method::STARTTLS)) == Some(&Value::Switch(true));
        if !self.switch(method::ALLOW_INSECURE) && !location.is_secure() && !has_starttls {
            let message = format!(
                "has no TLS, so others on the network can read requests and forge answers; use {plain}s://, or add \
                 allow_insecure = true if you trust that network"
            );
            return self.mistake(name, &message);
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
        method::default(self.kind, name).unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use crate::Sources;

    #[test]
    fn an_authenticator_that_checks_no_topics_needs_both_lists() {
        let jwt = "[auth.jwt.m]\nkey_file = 'keys.pem'";
        let ldap = "[auth.ldap.m]\nurl = 'ldap://localhost'\nuser_dn = 'uid=%u'";
        let http = "[auth.http.m]\nurl = 'http://localhost'";
        let both = ["add publish = []", "add subscribe = []"];
        for (section, more, expected) in [
            (jwt, "", &both[..]),
            (
                jwt,
                "publish = ['#']\nsubscribe_claim = 'acl.sub'",
                &both[1..],
            ),
            (jwt, "publish = []\nsubscribe = []", &[]),
            (ldap, "subscribe = []", &both[..1]),
            (http, "check_topics = false", &both),
            (
                http,
                "check_topics = false\npublish = []\nsubscribe = ['a']",
                &[],
            ),
            (http, "", &[]),
            (http, "publish = []", &["has no effect"]),
        ] {
            let text = format!("[listen]\nauth = ['m']\n{section}\n{more}");
            let sources = Sources {
                file: Some(("b.toml".into(), text.clone())),
                ..Sources::default()
            };
            let problems = sources.load().err().map_or_else(Vec::new, |it| it.0);
            assert_eq!(problems.len(), expected.len(), "{text}\n{problems:?}");
            for words in expected {
                assert!(
                    problems.iter().any(|it| it.message.contains(words)),
                    "{problems:?}"
                );
            }
        }
    }
}
