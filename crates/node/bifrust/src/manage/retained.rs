//! `bifrust retained`: the retained messages of a running broker.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bifrust_api::types::{
    CountedRetained, DeletedRetained, MessageProperties, NewMessage, PayloadEncoding,
    RetainedMessage, RetainedTopic,
};
use clap::{Args, Subcommand};
use hyper::Method;

use super::confirm::Confirm;
use super::output::Column;
use super::{Answer, Client, Common, InTenant, Output, Unread, columns};
use crate::escape::printable;

/// Maximum size of a payload in bytes. In base64, it fits into the 4 MiB of a request.
const PAYLOAD_BYTES_MAX: u64 = 3_000_000;

const COLUMNS: &[Column<RetainedTopic>] = columns!(|it: RetainedTopic|
    "TOPIC" => it.topic,
    "QOS" => it.qos,
    "BYTES" => it.payload_bytes,
    "PUBLISHED" => it.published_at,
    "BY" => it.publisher,
    "EXPIRES IN (S)" => it.expiry_seconds,
);

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust retained list 'sensors/#' --tenant acme
  bifrust retained count 'sensors/#' --tenant acme
  bifrust retained get sensors/1 --tenant acme
  bifrust retained set config/lamp -m on --tenant acme
  bifrust retained delete 'sensors/#' --older-than 30d --tenant acme")]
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
    /// List retained messages, without their payloads
    List {
        /// Only topics that match this filter; # does not match topics that begin with $
        #[arg(default_value = "#")]
        filter: String,
        /// Maximum number of messages [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<NonZeroUsize>,
    },
    /// Count the retained messages that match a filter
    Count {
        /// Only topics that match this filter; # does not match topics that begin with $
        #[arg(default_value = "#")]
        filter: String,
        /// Only messages that were published longer ago than this, such as 10m or 7d
        #[arg(long, value_name = "TIME", value_parser = super::whole_seconds)]
        older_than: Option<Duration>,
    },
    /// Print the payload of a topic's retained message; with `-o json`, the whole message
    Get { topic: String },
    /// Store a retained message, which only later subscriptions get unless --publish is given
    Set(Set),
    /// Delete the retained message of a topic, or those that match a filter; subscribers are not told
    ///
    /// In a terminal, the command counts the messages of a filter with wildcards, and asks first.
    Delete(Delete),
}

#[derive(Args, Debug)]
struct Set {
    topic: String,
    /// The payload
    #[arg(
        short,
        long,
        value_name = "TEXT",
        required_unless_present = "file",
        allow_hyphen_values = true
    )]
    message: Option<String>,
    /// File with the payload; - is the standard input
    #[arg(short, long, value_name = "FILE", conflicts_with = "message")]
    file: Option<PathBuf>,
    /// The highest QoS with which subscribers get it
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(..=2))]
    qos: u8,
    /// Delete the message after this time, such as 10m or 7d
    #[arg(long, value_name = "TIME", value_parser = super::whole_seconds)]
    expiry: Option<Duration>,
    /// The content type for MQTT 5 subscribers
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Also send it to the current subscribers
    #[arg(long)]
    publish: bool,
}

#[derive(Args, Debug)]
struct Delete {
    /// A topic, or a filter with wildcards
    #[arg(value_name = "TOPIC", required_unless_present = "all")]
    filter: Option<String>,
    /// All topics of the tenant, also those that begin with $
    #[arg(long, conflicts_with = "filter")]
    all: bool,
    /// Only messages that were published longer ago than this, such as 10m or 7d
    #[arg(long, value_name = "TIME", value_parser = super::whole_seconds)]
    older_than: Option<Duration>,
    #[command(flatten)]
    confirm: Confirm,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let name = arguments.tenant.name(&client)?;
    let tenant = format!("tenants/{name}");
    match &arguments.command {
        Command::List { filter, limit } => {
            let (path, query) = (format!("{tenant}/retained"), [("filter", Some(&**filter))]);
            let items: Vec<Answer<RetainedTopic>> =
                client.list(&path, &query, limit.map(NonZeroUsize::get))?;
            output.table(
                &items,
                COLUMNS,
                &format!("no retained message matches in the tenant {name}"),
            )?;
        }
        Command::Count { filter, older_than } => {
            let counted = count(&client, &tenant, filter, *older_than)?;
            output.done(&counted, &in_words(&counted))?;
        }
        Command::Get { topic } => {
            let query = [("topic", Some(&**topic))];
            print(
                &client.get(&format!("{tenant}/retained/message"), &query)?,
                output,
            )?;
        }
        Command::Set(flags) => set(&client, output, &tenant, flags)?,
        Command::Delete(flags) => delete(&client, output, &tenant, flags)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn print(message: &Answer<RetainedMessage>, output: &Output) -> anyhow::Result<()> {
    if output.is_json() {
        return output.done(message, "");
    }
    print_payload(&message.payload, message.payload_encoding)
}

/// Files and pipes get exactly the bytes of the payload. A terminal gets lines without control characters.
pub(super) fn print_payload(encoded: &str, encoding: PayloadEncoding) -> anyhow::Result<()> {
    let payload = match encoding {
        PayloadEncoding::Base64 => BASE64_STANDARD.decode(encoded)?,
        PayloadEncoding::Text => encoded.into(),
    };
    let mut stdout = io::stdout().lock();
    if stdout.is_terminal() {
        for line in String::from_utf8_lossy(&payload).lines() {
            writeln!(stdout, "{}", printable(line))?;
        }
    } else {
        stdout.write_all(&payload)?;
    }
    Ok(stdout.flush()?)
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut payload = Vec::new();
    let read = if path == Path::new("-") {
        (io::stdin().take(PAYLOAD_BYTES_MAX + 1)).read_to_end(&mut payload)
    } else {
        let file = std::fs::File::open(path);
        file.and_then(|file| file.take(PAYLOAD_BYTES_MAX + 1).read_to_end(&mut payload))
    };
    let bytes = read.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        bytes as u64 <= PAYLOAD_BYTES_MAX,
        "the payload has more than {PAYLOAD_BYTES_MAX} bytes; send it with `bifrust pub -r`"
    );
    Ok(payload)
}

fn set(client: &Client, output: &Output, tenant: &str, flags: &Set) -> anyhow::Result<()> {
    let payload = match &flags.file {
        Some(path) => read(path)?,
        None => flags.message.clone().unwrap_or_default().into_bytes(),
    };
    ensure!(
        !payload.is_empty(),
        "MQTT cannot retain an empty payload; give one, or use `bifrust retained delete`"
    );
    let message = NewMessage {
        topic: flags.topic.clone(),
        payload: BASE64_STANDARD.encode(payload),
        payload_encoding: PayloadEncoding::Base64,
        qos: flags.qos,
        retain: true,
        expiry_seconds: flags.expiry.map(|it| it.as_secs().try_into()).transpose()?,
        properties: MessageProperties {
            content_type: flags.content_type.clone(),
            ..MessageProperties::default()
        },
    };
    let (method, path, verb) = if flags.publish {
        (Method::POST, "messages", "stored and published")
    } else {
        (Method::PUT, "retained/message", "stored")
    };
    let answer: Unread = client.send(method, &format!("{tenant}/{path}"), &[], &message)?;
    output.done(
        &answer,
        &format!("{verb} the retained message of {}", flags.topic),
    )
}

fn count(
    client: &Client,
    tenant: &str,
    filter: &str,
    older_than: Option<Duration>,
) -> anyhow::Result<Answer<CountedRetained>> {
    let seconds = older_than.map(|age| age.as_secs().to_string());
    let query = [
        ("filter", Some(filter)),
        ("older_than_seconds", seconds.as_deref()),
    ];
    client.get(&format!("{tenant}/retained/count"), &query)
}

fn in_words(counted: &CountedRetained) -> String {
    let bound = if counted.is_complete { "" } else { "at least " };
    let plural = if counted.count == 1 { "" } else { "s" };
    format!("{bound}{} retained message{plural}", counted.count)
}

/// Asks before a deletion that can hit many topics.
fn confirm(client: &Client, tenant: &str, flags: &Delete) -> anyhow::Result<()> {
    let filter = flags.filter.as_deref().unwrap_or("#");
    if !flags.confirm.is_needed() || !filter.contains(['+', '#']) {
        return Ok(());
    }
    // If the count fails, the deletion reports the error.
    let messages = count(client, tenant, filter, flags.older_than).map_or_else(
        |_| "an unknown number of retained messages".to_owned(),
        |counted| in_words(&counted),
    );
    let which = if flags.all {
        ", and those whose topics begin with $".to_owned()
    } else {
        format!(" of {}", printable(filter))
    };
    flags.confirm.ask(&format!("Delete {messages}{which}?"))
}

fn delete(client: &Client, output: &Output, tenant: &str, flags: &Delete) -> anyhow::Result<()> {
    confirm(client, tenant, flags)?;
    let seconds = flags.older_than.map(|age| age.as_secs().to_string());
    let query = [
        ("filter", flags.filter.as_deref()),
        ("all", flags.all.then_some("true")),
        ("older_than_seconds", seconds.as_deref()),
    ];
    let answer: Answer<DeletedRetained> = client.delete(&format!("{tenant}/retained"), &query)?;
    let deleted = answer.deleted;
    let plural = if deleted == 1 { "" } else { "s" };
    output.done(
        &answer,
        &format!("deleted {deleted} retained message{plural}"),
    )
}
