//! `bifrust group allow` and `bifrust group rules`.

use bifrust_api::types::{JoinRule, RightsEffect, TenantObject};
use clap::{ArgGroup, Args};
use hyper::Method;
use serde_json::json;

use super::{Groups, Named};
use crate::escape::printable;
use crate::manage::output::Column;
use crate::manage::preview::{self, Preview};
use crate::manage::{Answer, Unread, columns, segment};

const RULES: &[Column<TenantObject>] = columns!(|it: TenantObject|
    "GROUP" => it.name,
    "MAY JOIN" => in_words(&rule_of(it)),
);

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("rule").required(true).multiple(true))]
pub(super) struct Allow {
    #[command(flatten)]
    group: Named,
    /// A user that may join; repeat the flag for each
    #[arg(long, value_name = "NAME", group = "rule")]
    user: Vec<String>,
    /// A topic role whose clients may join; repeat the flag for each
    #[arg(long, value_name = "NAME", group = "rule")]
    role: Vec<String>,
    /// Empty the list of users, so that only roles admit clients
    #[arg(long, group = "rule", conflicts_with = "user")]
    no_users: bool,
    /// Empty the list of roles, so that only users are admitted
    #[arg(long, group = "rule", conflicts_with = "role")]
    no_roles: bool,
    /// The lowest QoS with which a client may subscribe [default: 0]
    #[arg(long, value_name = "QOS", group = "rule", value_parser = clap::value_parser!(u8).range(0..=2))]
    min_qos: Option<u8>,
    /// Remove the rule, so that every client may join whose topic rules allow the filter
    #[arg(long, group = "rule", conflicts_with_all = ["user", "role", "no_users", "no_roles", "min_qos"])]
    anyone: bool,
    #[command(flatten)]
    preview: Preview,
}

fn rule_of(object: &TenantObject) -> JoinRule {
    serde_json::from_value(json!(object.fields)).unwrap_or_default()
}

pub(super) fn in_words(rule: &JoinRule) -> String {
    let lists = [("user", &rule.users), ("role", &rule.roles)];
    let names = lists.into_iter().flat_map(|(kind, names)| {
        names
            .iter()
            .flatten()
            .map(move |name| format!("{kind} {name}"))
    });
    let clients = match Vec::from_iter(names).join(", ") {
        _ if rule.users.is_none() && rule.roles.is_none() => "every client".to_owned(),
        names if names.is_empty() => "no client".to_owned(),
        names => names,
    };
    match rule.min_qos {
        None | Some(0) => clients,
        Some(qos) => format!("{clients}, with QoS {qos} or higher"),
    }
}

impl Groups<'_> {
    pub(super) fn list_rules(&self) -> anyhow::Result<()> {
        let tenant = &self.tenant;
        let items: Vec<Answer<TenantObject>> =
            self.client
                .list(&format!("tenants/{tenant}/join-rules"), &[], None)?;
        self.output.table(
            &items,
            RULES,
            &format!("no group of the tenant {tenant} has a rule for who may join"),
        )
    }

    fn rule_path(&self, group: &Named) -> String {
        format!(
            "tenants/{}/join-rules/{}",
            self.tenant,
            segment(&group.filter)
        )
    }

    /// Stores the users and roles of `group declare`. Returns whether there are any.
    pub(super) fn admit(
        &self,
        group: &Named,
        users: &[String],
        roles: &[String],
    ) -> anyhow::Result<bool> {
        let [users, roles] = [users, roles].map(|it| (!it.is_empty()).then(|| it.to_vec()));
        if users.is_none() && roles.is_none() {
            return Ok(false);
        }
        let (path, rule) = (
            self.rule_path(group),
            JoinRule {
                users,
                roles,
                min_qos: None,
            },
        );
        let effect: anyhow::Result<Answer<RightsEffect>> =
            self.client
                .send(Method::POST, &format!("{path}/preview"), &[], &rule);
        // The change itself gets the same error.
        if let Ok(effect) = effect {
            preview::warn(&effect);
        }
        let _: Unread = self.client.send(Method::PUT, &path, &[], &rule)?;
        Ok(true)
    }

    pub(super) fn allow(&self, allow: &Allow) -> anyhow::Result<()> {
        let (filter, client) = (&allow.group.filter, &self.client);
        let path = self.rule_path(&allow.group);
        let list = |names: &[String], is_emptied: bool| {
            (is_emptied || !names.is_empty()).then(|| names.to_vec())
        };
        let fields = match allow.anyone {
            true => json!({"users": null, "roles": null, "min_qos": null}),
            false => json!(JoinRule {
                users: list(&allow.user, allow.no_users),
                roles: list(&allow.role, allow.no_roles),
                min_qos: allow.min_qos
            }),
        };
        let effect = || client.send(Method::POST, &format!("{path}/preview"), &[], &fields);
        if !allow.user.is_empty() {
            allow.preview.warn_unasked(effect);
        }
        if !allow
            .preview
            .permits(self.output, "Change who may join?", effect)?
        {
            return Ok(());
        }
        if allow.anyone {
            let answer: Unread = client.delete(&path, &[])?;
            return self.output.done(
                &answer,
                &format!("every client may join {filter} whose topic rules allow the filter"),
            );
        }
        let before = client.find::<TenantObject>(&path)?.as_ref().map(rule_of);
        let stored: Answer<TenantObject> = client.send(Method::PUT, &path, &[], &fields)?;
        let words = in_words(&rule_of(&stored));
        self.output
            .done(&stored, &format!("may join {filter}: {words}"))?;
        if let Some(before) = before.as_ref().map(in_words).filter(|it| *it != words) {
            eprintln!("before this change: {}", printable(&before));
        }
        // The rule of a misspelt filter would protect nothing.
        if let Ok(None) = client.find::<Unread>(&self.path(&allow.group, "")) {
            eprintln!(
                "warning: no group with exactly this filter has a queue; check the filter with `bifrust group list`"
            );
        }
        Ok(())
    }
}
