//! `bifrust plan`.

use std::process::ExitCode;

use bifrust_api::types::{Bounds, Plan, PlanFields, SettingName};
use bifrust_text::units::Unit;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::Value;

use super::output::Column;
use super::tenant::{assignment, in_words, plain, table};
use super::{Answer, Common, Unread, columns, segment};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the plans
    List,
    /// Show a plan
    Show {
        /// The name of the plan
        name: String,
    },
    /// Create or change a plan
    ///
    /// Fields that you leave out are kept; `NAME=` removes an entry. Each flag may be given more than once.
    #[command(after_help = "Examples:
  bifrust plan set default --quota TotalConnections=10
  bifrust plan set pro --quota TotalConnections=5000 --adjustable MaxInflight=1..64 --adjustable RetainEnabled
  bifrust plan set pro --setting MaxSessionExpirySeconds=30d --adjustable MaxUserPayloadBytes=64KB..4MB")]
    Set {
        /// The name of the plan; `default` applies to each tenant without another one
        name: String,
        /// A setting that overrides the config
        #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
        setting: Vec<(String, Value)>,
        /// The limit of a quota
        #[arg(long, value_name = "NAME=LIMIT", value_parser = assignment)]
        quota: Vec<(String, Value)>,
        /// A setting that a tenant's admin may change
        #[arg(long, value_name = "NAME[=MIN..MAX]", value_parser = adjustable)]
        adjustable: Vec<(String, Option<Bounds>)>,
    },
    /// Delete a plan that no tenant names
    Delete {
        /// The name of the plan
        name: String,
    },
}

fn adjustable(text: &str) -> Result<(String, Option<Bounds>), String> {
    let (name, bounds) = match text.split_once('=') {
        None => (
            text,
            Some(Bounds {
                min: None,
                max: None,
            }),
        ),
        Some((name, "")) => (name, None),
        Some((name, range)) => {
            let setting = SettingName::try_from(name.to_owned()).ok();
            let bound = |text: &str| match setting.as_ref().and_then(|it| Unit::of_name(&it.0)) {
                Some(unit) => unit.parse_argument::<u64>(text).map(Some),
                None => Ok(text.parse().ok()),
            };
            let bounds = match range.split_once("..") {
                Some((min, max)) => bound(min)?.zip(bound(max)?),
                None => None,
            };
            let (min, max) = bounds.filter(|(min, max)| min <= max).ok_or(
                "write NAME, NAME=MIN..MAX with the lower number first, or NAME= to remove it",
            )?;
            (
                name,
                Some(Bounds {
                    min: Some(min),
                    max: Some(max),
                }),
            )
        }
    };
    Ok((name.to_owned(), bounds))
}

const COLUMNS: &[Column<Plan>] = columns!(|it: Plan|
    "NAME" => it.name,
    "SETTINGS" => Vec::from_iter(it.settings.iter().map(|(name, value)| format!("{name}={}", plain(value)))),
    "QUOTAS" => Vec::from_iter(it.quotas.iter().map(|(name, limit)| format!("{name}={limit}"))),
    "ADJUSTABLE" => Vec::from_iter(it.adjustable.iter().map(|(name, bounds)| format!("{name}={}", in_words(*bounds)))),
);

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let path = |name| format!("plans/{}", segment(name));
    match &arguments.command {
        Command::List => output.table(
            &client.list::<Answer<Plan>>("plans", &[], None)?,
            COLUMNS,
            "there are no plans",
        ),
        Command::Show { name } => match client.get::<Answer<Plan>>(&path(name), &[])? {
            plan if output.is_json() => output.done(&plan, ""),
            plan => output.lines(&*plan, COLUMNS),
        },
        Command::Set {
            name,
            setting,
            quota,
            adjustable,
        } => {
            let fields = PlanFields {
                settings: table(setting)?,
                quotas: table(quota)?,
                adjustable: table(adjustable)?,
            };
            let answer: Unread = client.send(Method::PUT, &path(name), &[], &fields)?;
            output.done(&answer, &format!("stored the plan {name}"))
        }
        Command::Delete { name } => output.done(
            &client.delete::<Unread>(&path(name), &[])?,
            &format!("deleted the plan {name}"),
        ),
    }?;
    Ok(ExitCode::SUCCESS)
}
