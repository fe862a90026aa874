//! The section `[oidc]`.

use std::path::PathBuf;
use std::time::Duration;

use bifrust_api::types::{OidcCli, Role};
use bifrust_api::{OidcConfig, OidcRule};
use bifrust_model::TenantName;
use bifrust_providers::oidc::{Audience, Client, Issuer};
use bifrust_providers::{Location, Secret};

use crate::assemble::Assembly;
use crate::keys::{join, method, oidc};
use crate::value_kind::items;

/// The default of `oidc.timeout_ms`.
const TIMEOUT_MS: u64 = 5000;

impl Assembly<'_> {
    /// `None` if it is turned off, or after a mistake was reported.
    pub(crate) fn oidc(&mut self) -> Option<OidcConfig> {
        let values = self.values;
        values.under("oidc.").next()?;
        let issuer = self.issuer();
        let id = self.required(
            oidc::CLIENT_ID,
            "the id of the console's client at the issuer",
        );
        let (secret, rules, audience) = (self.client_secret(), self.oidc_rules(), self.audience());
        let scopes = values.text_or(oidc::SCOPES, || "profile,email".to_owned());
        let text = |key| values.text(key).unwrap_or_default().to_owned();
        let cli = values.text(oidc::CLI_CLIENT_ID).map(|id| OidcCli {
            client_id: id.to_owned(),
            scope: scope_of(values.text(oidc::CLI_SCOPES).unwrap_or(&scopes)),
            parameters: text(oidc::CLI_PARAMETERS),
        });
        if cli.is_some() {
            self.required(
                oidc::AUDIENCE,
                "the audience of the tokens that `bifrust login` gets",
            );
        }
        let (issuer, host) = issuer?;
        Some(OidcConfig {
            name: values.text_or(oidc::NAME, || host),
            client: Client {
                issuer,
                id: id?,
                secret,
                scope: scope_of(&scopes),
                parameters: text(oidc::PARAMETERS),
            },
            audience,
            cli,
            rules,
        })
    }

    /// The issuer and its host.
    fn issuer(&mut self) -> Option<(Issuer, String)> {
        let url = self.required(oidc::ISSUER, "the URL of the OpenID provider")?;
        let location = Location::of_http(&url)
            .ok()
            .filter(|_| !url.contains(['?', '#', '@']));
        let Some(location) = location else {
            let message = "is no URL of an issuer; write it like \"https://id.example.com/realms/staff\", without a user or a query";
            self.tell(oidc::ISSUER, message.to_owned());
            return None;
        };
        if url.contains("/.well-known/") {
            self.tell(
                oidc::ISSUER,
                "is the address of the issuer's metadata; leave out /.well-known and what follows"
                    .to_owned(),
            );
        }
        if !location.is_secure() {
            let message =
                "has no TLS, so others on the network could log in as anybody; use https://";
            self.tell(oidc::ISSUER, message.to_owned());
        }
        let issuer = Issuer {
            url,
            ca_file: self.values.text(oidc::CA_FILE).map(PathBuf::from),
            timeout: Duration::from_millis(self.values.number(oidc::TIMEOUT_MS, TIMEOUT_MS)),
        };
        Some((issuer, location.host))
    }

    fn client_secret(&mut self) -> Option<Secret> {
        let file = self.values.text(oidc::CLIENT_SECRET_FILE);
        let Some(text) = self.values.text(oidc::CLIENT_SECRET) else {
            return file.map(|file| Secret::File(file.into()));
        };
        if file.is_some() {
            self.tell(
                oidc::CLIENT_SECRET,
                "client_secret_file is set too; keep only one".to_owned(),
            );
        }
        Some(Secret::Text(text.to_owned()))
    }

    /// Refuses an audience that two kinds of tokens would share.
    fn audience(&mut self) -> Option<Audience> {
        let values = self.values;
        let of_methods = values
            .under("auth.jwt.")
            .map(|(rest, _)| format!("auth.jwt.{rest}"));
        let of_mqtt = Vec::from_iter(
            of_methods.filter(|key| key.rsplit('.').next() == Some(method::AUDIENCE)),
        );
        let of_clients = [oidc::CLIENT_ID, oidc::CLI_CLIENT_ID];
        let is_same = |one: &str, other: &str| {
            values.text(one).is_some() && values.text(one) == values.text(other)
        };
        for key in of_clients.into_iter().chain([oidc::AUDIENCE]) {
            if let Some(other) = of_mqtt.iter().find(|other| is_same(key, other)) {
                let message = format!(
                    "is also the value of {other}, so one token would serve both MQTT clients and the management of the \
                     broker; give MQTT clients an audience of their own"
                );
                self.tell(key, message);
            }
        }
        if let Some(other) = of_clients
            .into_iter()
            .find(|other| is_same(oidc::AUDIENCE, other))
        {
            let message = format!(
                "is also the value of {other}, which is the audience of ID tokens; give the API an audience of its own at the issuer"
            );
            self.tell(oidc::AUDIENCE, message);
        }
        let text = |key: &str| values.text(key).map(str::to_owned);
        Some(Audience {
            own: text(oidc::AUDIENCE)?,
            of_clients: of_clients.into_iter().filter_map(text).collect(),
            of_mqtt: of_mqtt.iter().filter_map(|key| text(key)).collect(),
        })
    }

    fn oidc_rules(&mut self) -> Vec<OidcRule> {
        let entries = (0..).map(|index| format!("oidc.rules.{index}"));
        let entries = Vec::from_iter(entries.take_while(|entry| self.values.get(entry).is_some()));
        if entries.is_empty() && !self.has_problem("oidc.rules") {
            let message = "is missing, so nobody would get any rights; add [[oidc.rules]] with value, role, and tenant or all_tenants";
            self.tell("oidc.rules", message.to_owned());
        }
        entries
            .iter()
            .filter_map(|entry| self.oidc_rule(entry))
            .collect()
    }

    fn oidc_rule(&mut self, entry: &str) -> Option<OidcRule> {
        let (values, key) = (self.values, |name| join(entry, name));
        let value = self.required(
            &key(oidc::VALUE),
            "the value of the claim, such as the name of a group",
        );
        let role = self.required(&key(oidc::ROLE), "\"viewer\", \"operator\" or \"admin\"");
        let tenant = values.text(&key(oidc::TENANT));
        match (tenant, values.switch(&key(oidc::ALL_TENANTS))) {
            (Some(_), true) => self.tell(
                &key(oidc::ALL_TENANTS),
                "tenant is set too; keep only one".to_owned(),
            ),
            (None, false) if !self.has_problem(&key(oidc::TENANT)) => {
                self.tell(
                    entry,
                    "needs tenant = \"NAME\", or all_tenants = true".to_owned(),
                );
            }
            _ => {}
        }
        let role = role?;
        Some(OidcRule {
            claim: values.text_or(&key(oidc::CLAIM), || "groups".to_owned()),
            value: value?,
            role: [Role::Viewer, Role::Operator, Role::Admin]
                .into_iter()
                .find(|it| it.name() == role)?,
            tenant: tenant.map(TenantName::new).transpose().ok()?,
        })
    }

    /// The text of a key, which is a mistake to leave out.
    fn required(&mut self, key: &str, what: &str) -> Option<String> {
        let text = self.values.text(key).map(str::to_owned);
        if text.is_none() && !self.has_problem(key) {
            self.tell(key, format!("is missing; set it to {what}"));
        }
        text
    }
}

/// The parameter `scope` for a list of the config.
fn scope_of(list: &str) -> String {
    let others = items(list).into_iter().filter(|scope| scope != "openid");
    Vec::from_iter(std::iter::once("openid".to_owned()).chain(others)).join(" ")
}
