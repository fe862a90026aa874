//! `bifrust key`.

use std::process::ExitCode;
use std::time::Duration;

use bifrust_api::types::{CheckedTenant, CreatedKey, Key, NewKey};
use bifrust_text::time::parse_duration;
use clap::{Args, Subcommand};

use super::{Answer, Common, Unread, checked, columns, segment};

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
    List {
        /// Only the keys that this key or person has created: a name as in the column CREATOR, or ISSUER#SUB
        #[arg(long, value_name = "NAME")]
        creator: Option<String>,
    },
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
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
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
        Command::List { creator } => {
            let keys: Vec<Answer<Key>> = client.list(
                "keys",
                &[("tenant", tenant), ("creator", creator.as_deref())],
                None,
            )?;
            let columns = columns!(|it: Key| "NAME" => it.name, "ROLE" => it.role, "TENANT" => it.tenant, "EXPIRES" => it.expires_at, "CREATOR" => it.creator);
            let if_empty = creator
                .as_ref()
                .map_or("there are no API keys", |_| "no API key has this creator");
            output.table(&keys, columns, if_empty)?;
        }
        Command::Create {
            name,
            role,
            expires,
        } => {
            let new = NewKey {
                name: checked(name)?,
                role: serde_json::from_value(role.as_str().into())?,
                tenant: tenant.map(checked::<CheckedTenant>).transpose()?,
                expires_in_seconds: expires.map(|time| time.as_secs().max(1)),
            };
            let key: Answer<CreatedKey> = client.post("keys", &new)?;
            eprintln!("created the key {name}; keep its secret, which is not shown again");
            output.done(&key, &key.secret)?;
        }
        Command::Delete { name } => {
            let answer: Unread =
                client.delete(&format!("keys/{}", segment(name)), &[("tenant", tenant)])?;
            output.done(&answer, &format!("deleted the key {name}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
