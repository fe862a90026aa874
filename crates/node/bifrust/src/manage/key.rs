//! `bifrust key`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use super::{Common, cell, segment};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// The only tenant that the key may manage [default: all that the caller may manage]
    #[arg(long, value_name = "NAME", global = true)]
    tenant: Option<String>,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the API keys
    List,
    /// Create an API key and print its secret
    ///
    /// The secret is shown only this once. It is all that the command writes to stdout.
    #[command(after_help = "Examples:
  bifrust key create dashboard --role viewer > dashboard.key
  bifrust key create support --role admin --tenant acme --expires 90d")]
    Create {
        /// A name for the key, which the audit log shows
        name: String,
        /// A viewer reads; an operator also acts on clients and messages; an admin also changes tenants, users and keys
        #[arg(long, value_parser = ["viewer", "operator", "admin"])]
        role: String,
        /// Time after which the key stops working, such as 12h or 90d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        expires: Option<Duration>,
    },
    /// Delete an API key
    Delete {
        /// The name of the key; a key of one tenant also needs --tenant
        name: String,
    },
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let tenant = arguments.tenant.as_deref();
    match &arguments.command {
        Command::List => {
            let keys = client.list("keys", &[("tenant", tenant)], None)?;
            let columns = [
                ("NAME", "name"),
                ("ROLE", "role"),
                ("TENANT", "tenant"),
                ("EXPIRES", "expires_at"),
            ];
            output.table(&keys, &columns, "there are no API keys")?;
        }
        Command::Create {
            name,
            role,
            expires,
        } => {
            let seconds = expires.map(|time| time.as_secs().max(1));
            let new = json!({"name": name, "role": role, "tenant": tenant, "expires_in_seconds": seconds});
            let key = client.post("keys", Some(&new))?;
            eprintln!("created the key {name}; keep its secret, which is not shown again");
            output.done(&key, &cell(&key["secret"]))?;
        }
        Command::Delete { name } => {
            let answer =
                client.delete(&format!("keys/{}", segment(name)), &[("tenant", tenant)])?;
            output.done(&answer, &format!("deleted the key {name}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
