//! `bifrust explain`: why a client was refused or disconnected, or a message did not arrive.

use std::io::{self, Write as _};
use std::process::ExitCode;

use bifrust_api::types::Explanation;
use clap::{Args, Subcommand};

use super::output::cell;
use super::{Answer, Common, InTenant};
use crate::escape::printable;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust explain client sensor-17 --tenant acme
  bifrust explain message --topic alarms/fire --to pager --from sensor-17 --tenant acme")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    tenant: InTenant,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Why a client is offline, or was refused or disconnected
    Client { client_id: String },
    /// Why a message does not reach a client; nothing is published
    Message {
        /// The topic of the message
        #[arg(long)]
        topic: String,
        /// The client id of the receiver
        #[arg(long, value_name = "ID")]
        to: String,
        /// The client id of the publisher, to check its permission too
        #[arg(long, value_name = "ID")]
        from: Option<String>,
        /// The QoS of the publish
        #[arg(short, long, value_parser = ["0", "1", "2"])]
        qos: Option<String>,
    },
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let path = format!("{}/explain", arguments.tenant.path(&client)?);
    let answer: Answer<Explanation> = match &arguments.command {
        Command::Client { client_id } => {
            client.get(&format!("{path}/client"), &[("client_id", Some(client_id))])?
        }
        Command::Message {
            topic,
            to,
            from,
            qos,
        } => {
            let query = [
                ("topic", Some(&**topic)),
                ("to", Some(to)),
                ("from", from.as_deref()),
                ("qos", qos.as_deref()),
            ];
            client.get(&format!("{path}/message"), &query)?
        }
    };
    if output.is_json() {
        output.done(&answer, "")?;
    } else {
        let mut stdout = io::stdout().lock();
        for finding in &answer.findings {
            let level = cell(&serde_json::to_value(finding.level)?);
            writeln!(stdout, "{level:<8} {}", client.sentence(&finding.text))?;
            if let Some(advice) = &finding.advice {
                writeln!(stdout, "{:<8} {}", "", printable(advice))?;
            }
        }
    }
    Ok(u8::from(super::warn_of_missing(&client, &answer.missing_nodes)).into())
}
