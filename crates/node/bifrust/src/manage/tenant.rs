//! `bifrust tenant`.

use std::process::ExitCode;

use bifrust_api::types::{
    Bounds, CheckedTenant, ChosenSettings, LockedOutClient, Lockouts, NewTenant, ProofName,
    QuotaLimit, QuotaLimitList, Setting, SettingLayer, SettingList, Table, Tenant, TenantChanges,
    Weight,
};
use bifrust_model::TenantName;
use clap::{ArgGroup, Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};

use super::confirm::Confirm;
use super::output::cell;
use super::{Answer, Client, Common, Output, Unread, checked, columns};
use crate::escape::printable;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the tenants
    List {
        /// Only those with this label
        #[arg(long, value_name = "NAME[=TEXT]")]
        label: Option<String>,
        /// Only those with this plan
        #[arg(long, value_name = "NAME")]
        plan: Option<String>,
    },
    /// Show a tenant with its settings and quotas
    Show {
        #[command(flatten)]
        tenant: Named,
        /// Also show settings with their default values, and quotas without a limit
        #[arg(long)]
        all: bool,
    },
    /// Create a tenant
    #[command(after_help = "Example:
  bifrust tenant create acme --setting MaxInflight=16 --quota TotalConnections=1000")]
    Create {
        #[command(flatten)]
        tenant: Named,
        #[command(flatten)]
        values: Values,
    },
    /// Change the plan, settings, quotas, labels and weight of a tenant
    ///
    /// The change is in effect on all nodes within a second. `bifrust tenant show NAME --all` lists the names.
    #[command(group(ArgGroup::new("change").args(["setting", "quota", "weight", "plan", "label"]).required(true).multiple(true)))]
    #[command(after_help = "Examples:
  bifrust tenant set acme --setting RetainEnabled=false --quota TotalConnections=5000
  bifrust tenant set acme --setting MaxSessionExpirySeconds=30d --quota TotalRetainMessageSpaceBytes=4MB
  bifrust tenant set acme --setting RetainEnabled=     the config applies again
  bifrust tenant set acme --quota TotalConnections=    no limit
  bifrust tenant set acme --setting BindClientIds=true --dry-run")]
    Set {
        #[command(flatten)]
        tenant: Named,
        #[command(flatten)]
        values: Values,
        /// Change nothing, and show which clients would be disconnected or refused
        #[arg(long)]
        dry_run: bool,
    },
    /// Change the settings that a tenant's plan leaves to its admin
    #[command(after_help = "Example: bifrust tenant adjust acme --setting MaxInflight=32")]
    Adjust {
        #[command(flatten)]
        tenant: Named,
        /// A setting; NAME= returns to the value of the plan; may be given more than once
        #[arg(long, value_name = "NAME=VALUE", value_parser = assignment, required = true)]
        setting: Vec<(String, Value)>,
    },
    /// Print the common name of the certificate by which a tenant proves that it has the key of a CA
    ProofName(Named),
    /// Encrypt the secrets of all tenants with the first key in self_service.key_file
    Reencrypt,
    /// Disconnect and refuse the clients of a tenant, and keep its data
    Suspend(Named),
    /// Accept the clients of a suspended tenant again
    Resume(Named),
    /// Delete a tenant with its users, keys, objects, sessions and retained messages
    Delete {
        #[command(flatten)]
        tenant: Named,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args, Debug)]
struct Named {
    /// The name of the tenant
    #[arg(value_parser = TenantName::new)]
    name: TenantName,
}

impl Named {
    fn path(&self, rest: &str) -> String {
        format!("tenants/{}{rest}", self.name)
    }
}

#[derive(Args, Debug)]
struct Values {
    /// A setting that overrides the config; may be given more than once
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    setting: Vec<(String, Value)>,
    /// The limit of a quota; may be given more than once
    #[arg(long, value_name = "NAME=LIMIT", value_parser = assignment)]
    quota: Vec<(String, Value)>,
    /// The tenant's share of a busy broker, relative to other tenants: 1 to 100; new tenants have 1
    #[arg(long, value_name = "NUMBER")]
    weight: Option<u64>,
    /// Its plan; new tenants have `default`
    #[arg(long, value_name = "NAME")]
    plan: Option<String>,
    /// A text that the tenant can read too; NAME= removes it; may be given more than once
    #[arg(long, value_name = "NAME=TEXT", value_parser = label)]
    label: Vec<(String, Option<String>)>,
}

impl Values {
    fn new_tenant(&self, name: &TenantName) -> anyhow::Result<NewTenant> {
        let changes = self.changes()?;
        Ok(NewTenant {
            name: CheckedTenant(name.clone()),
            suspended: false,
            weight: changes.weight,
            settings: changes.settings,
            quotas: changes.quotas,
            plan: changes.plan,
            labels: changes.labels,
        })
    }

    fn changes(&self) -> anyhow::Result<TenantChanges> {
        Ok(TenantChanges {
            suspended: None,
            weight: self.weight.map(Weight::try_from).transpose()?,
            settings: table(&self.setting)?,
            quotas: table(&self.quota)?,
            plan: self.plan.as_deref().map(checked).transpose()?,
            labels: table(&self.label)?,
        })
    }
}

fn label(text: &str) -> Result<(String, Option<String>), &'static str> {
    let (name, text) = text
        .split_once('=')
        .ok_or("write NAME=TEXT, or NAME= to remove it")?;
    Ok((name.to_owned(), (!text.is_empty()).then(|| text.to_owned())))
}

pub(super) fn in_words(bounds: Bounds) -> String {
    bounds
        .min
        .zip(bounds.max)
        .map_or_else(|| "any".to_owned(), |(min, max)| format!("{min}..{max}"))
}

pub(super) fn table<K: Ord + TryFrom<String, Error = String>, V: Clone>(
    pairs: &[(String, V)],
) -> anyhow::Result<Table<K, V>> {
    for (at, (name, _)) in pairs.iter().enumerate() {
        if pairs[..at].iter().any(|it| it.0 == *name) {
            eprintln!("warning: {name} is given more than once, and only one value counts");
        }
    }
    (pairs
        .iter()
        .map(|(name, value)| Ok((checked(name)?, value.clone()))))
    .collect()
}

/// Reads `NAME=VALUE`. An empty value becomes null, which removes the setting or limit.
pub(super) fn assignment(text: &str) -> Result<(String, Value), &'static str> {
    let (name, value) = (text.split_once('=')).ok_or("write NAME=VALUE, or NAME= to remove it")?;
    let value = match value.trim() {
        "" => Value::Null,
        value => serde_json::from_str(value).unwrap_or_else(|_| value.into()),
    };
    Ok((name.trim().to_owned(), value))
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let done = |answer: Unread, what, tenant: &Named| {
        output.done(&answer, &format!("{what} {}", tenant.name))
    };
    match &arguments.command {
        Command::List { label, plan } => list(
            &client,
            output,
            &[("label", label.as_deref()), ("plan", plan.as_deref())],
        ),
        Command::Adjust { tenant, setting } => {
            let settings = table(setting)?;
            let answer = client.send(
                Method::PATCH,
                &tenant.path("/settings"),
                &[],
                &ChosenSettings { settings },
            );
            done(answer?, "changed", tenant)
        }
        Command::ProofName(tenant) => {
            let name: Answer<ProofName> = client.get(&tenant.path("/proof-name"), &[])?;
            output.done(&name, &name.common_name)
        }
        Command::Reencrypt => super::object::reencrypt(&client, output),
        Command::Show { tenant, all } => show(&client, output, tenant, *all),
        Command::Create { tenant, values } => {
            let new = values.new_tenant(&tenant.name)?;
            done(client.post("tenants", &new)?, "created", tenant)
                .inspect(|()| super::user::note_file_users(&client, tenant.name.as_str()))
        }
        Command::Set {
            tenant,
            values,
            dry_run: true,
        } => show_lockouts(
            output,
            &client.post(&tenant.path("/preview"), &values.changes()?)?,
        ),
        Command::Set { tenant, values, .. } => {
            let answer = client.send(Method::PATCH, &tenant.path(""), &[], &values.changes()?)?;
            done(answer, "changed", tenant)
        }
        Command::Suspend(tenant) => done(
            client.post(&tenant.path("/suspend"), &())?,
            "suspended",
            tenant,
        ),
        Command::Resume(tenant) => done(
            client.post(&tenant.path("/resume"), &())?,
            "resumed",
            tenant,
        ),
        Command::Delete { tenant, confirm } => {
            let name = &tenant.name;
            confirm.ask(&format!(
                "Delete the tenant {name} with all its users, sessions and messages?"
            ))?;
            let deleted = client.delete(&tenant.path(""), &[])?;
            done(deleted, "deleted", tenant)
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

fn show_lockouts(output: &Output, lockouts: &Answer<Lockouts>) -> anyhow::Result<()> {
    for warning in &lockouts.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    if !output.is_json() && !lockouts.clients.is_empty() {
        let columns = columns!(|it: LockedOutClient|
            "CLIENT" => it.client_id,
            "USER" => it.user,
            "CONNECTED" => it.connected,
            "CAUSE" => it.cause,
            "WHEN" => if it.disconnected_at_once { "at once" } else { "next connect" },
        );
        output.table(&lockouts.clients, columns, "")?;
    }
    let summary = format!(
        "dry run: nothing was changed; clients that would be locked out: {} connected, {} absent",
        lockouts.connected_clients, lockouts.absent_clients
    );
    output.done(lockouts, &summary)
}

fn labels(tenant: &Tenant) -> Option<Vec<String>> {
    let all = tenant
        .labels
        .iter()
        .map(|(name, text)| format!("{name}={text}"));
    (!tenant.labels.is_empty()).then(|| all.collect())
}

fn list(client: &Client, output: &Output, only: super::client::Query<'_>) -> anyhow::Result<()> {
    let tenants: Vec<Answer<Tenant>> = client.list("tenants", only, None)?;
    let columns = columns!(|it: Tenant|
        "NAME" => it.name,
        "SUSPENDED" => it.suspended,
        "WEIGHT" => it.weight,
        "SETTINGS" => Vec::from_iter(it.settings.iter().map(|(name, value)| format!("{name}={}", plain(value)))),
        "QUOTAS" => Vec::from_iter(it.quotas.iter().map(|(name, limit)| format!("{name}={limit}"))),
        "PLAN" => it.plan,
        "LABELS" => labels(it),
    );
    output.table(&tenants, columns, "there are no tenants")
}

/// A value as `--setting` takes it.
pub(super) fn plain(value: &Value) -> String {
    (value.as_bool()).map_or_else(|| cell(value), |is_on| is_on.to_string())
}

fn show(client: &Client, output: &Output, tenant: &Named, is_all: bool) -> anyhow::Result<()> {
    let shown: Answer<Tenant> = client.get(&tenant.path(""), &[])?;
    if output.is_json() && !is_all {
        return output.done(&shown, "");
    }
    let mut settings = client
        .get::<SettingList>(&tenant.path("/settings"), &[])?
        .items;
    let mut quotas = client
        .get::<QuotaLimitList>(&tenant.path("/quotas"), &[])?
        .items;
    if output.is_json() {
        let mut all = json!(shown);
        (all["all_settings"], all["all_quotas"]) = (json!(settings), json!(quotas));
        return output.done(&all, "");
    }
    settings.retain(|setting| {
        is_all || setting.adjustable.is_some() || !matches!(setting.layer, SettingLayer::Default)
    });
    quotas.retain(|quota| is_all || quota.limit.is_some());
    let lines = columns!(|it: Tenant| "Name" => it.name, "Suspended" => it.suspended, "Weight" => it.weight,
        "Plan" => it.plan, "Labels" => labels(it));
    output.lines(&*shown, lines)?;
    // An empty line goes before each table; the note on an empty one goes to stderr and needs none.
    if !settings.is_empty() {
        output.done(&(), "")?;
    }
    let columns = columns!(|it: Setting| "SETTING" => it.name, "VALUE" => plain(&it.value), "FROM" => it.layer,
        "ADJUSTABLE" => it.adjustable.map(in_words));
    output.table(&settings, columns, "all settings have their default values")?;
    if !quotas.is_empty() {
        output.done(&(), "")?;
    }
    let columns = columns!(|it: QuotaLimit| "QUOTA" => it.name, "LIMIT" => it.limit.or(it.default_limit), "UNIT" => it.unit);
    output.table(&quotas, columns, "no quota has a limit")
}
