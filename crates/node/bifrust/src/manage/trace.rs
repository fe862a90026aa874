//! `bifrust trace`: prints what happens to one client or topic, on all nodes.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bifrust_api::types::{Happening, NewTrace, PayloadEncoding, StartedTrace, TraceEntries};
use bifrust_text::time::format_duration;
use clap::{ArgGroup, Args};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::{Client, Common, InTenant, Output, Unread, segment};
use crate::escape::{self, printable};
use crate::node_names::short_label;

/// Pause after a request that found few entries.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Number of entries that a request asks for.
const PAGE: usize = 500;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("what").required(true).multiple(true)), after_help = "Examples:
  bifrust trace --client sensor-17 --tenant acme
  bifrust trace --topic 'alarms/#' --for 10m --tenant acme -o json")]
pub(crate) struct Arguments {
    /// Only what this client does and gets
    #[arg(long, value_name = "ID", group = "what")]
    client: Option<String>,
    /// Only messages that match this filter, and subscriptions that can get them
    #[arg(long, value_name = "FILTER", group = "what")]
    topic: Option<String>,
    /// How long to trace, at most 1h
    #[arg(long = "for", value_name = "TIME", default_value = "60s", value_parser = super::whole_seconds)]
    duration: Duration,
    #[command(flatten)]
    tenant: InTenant,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let traces = format!("{}/traces", arguments.tenant.path(&client)?);
    // The first signal deletes the trace, so that it frees its place; the second one ends the program at once.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_default(signal, is_interrupted.clone())?;
        flag::register(signal, is_interrupted.clone())?;
    }
    let wanted = NewTrace {
        client_id: arguments.client.clone(),
        filter: arguments.topic.clone(),
        duration_seconds: Some(arguments.duration.as_secs().try_into()?),
    };
    let started: StartedTrace = client.post(&traces, &wanted)?;
    let path = format!("{traces}/{}", segment(&started.trace.id));
    let duration = format_duration(arguments.duration);
    eprintln!("tracing for {duration}; Ctrl-C ends the trace");
    let followed = follow(&client, output, &path, &is_interrupted);
    let _ = client.delete::<Unread>(&path, &[]); // If this fails, the trace ends by itself.
    followed
}

/// Prints entries until the trace ends. The exit code says whether some are missing.
fn follow(
    client: &Client,
    output: &Output,
    path: &str,
    is_interrupted: &AtomicBool,
) -> anyhow::Result<ExitCode> {
    let (path, limit) = (format!("{path}/entries"), PAGE.to_string());
    client.learn_node_names();
    let (mut after, mut missing, mut has_lost) = (None::<String>, Vec::new(), false);
    loop {
        let is_last = is_interrupted.load(Ordering::Relaxed);
        let query = [("limit", Some(&*limit)), ("after", after.as_deref())];
        let page: TraceEntries = client.get(&path, &query)?;
        if page.missing_nodes != missing {
            missing = page.missing_nodes;
            super::warn_of_missing(client, &missing);
        }
        if page.lost != 0 {
            has_lost = true;
            eprintln!(
                "warning: {} entries were lost, because they came too fast; trace less",
                page.lost
            );
        }
        let entries = &page.items;
        let mut stdout = io::stdout().lock();
        for entry in entries {
            let text = if output.is_json() {
                escape::json(&serde_json::to_value(entry)?.to_string()).into_owned()
            } else {
                line(entry)
            };
            writeln!(stdout, "{text}")?;
        }
        after = page.next;
        if is_last || after.is_none() {
            return Ok(ExitCode::from(u8::from(has_lost || !missing.is_empty())));
        }
        if entries.len() < PAGE {
            std::thread::sleep(POLL_EVERY);
        }
    }
}

/// An entry for people: time, node, step and client in columns, then the other facts.
fn line(entry: &Happening) -> String {
    let is_connection = matches!(&*entry.step, "connected" | "refused");
    let of_connection = |label: &str, text: &Option<String>| {
        (text.as_ref().filter(|_| is_connection)).map(|text| format!("{label} {text}"))
    };
    let payload = entry.payload_start.as_ref().map(|start| {
        let is_base64 = entry.payload_encoding == Some(PayloadEncoding::Base64);
        let base64 = if is_base64 { "base64 " } else { "" };
        format!(
            "{} bytes: {base64}{start}",
            entry.payload_bytes.unwrap_or_default()
        )
    });
    let code = entry.reason_code.zip(entry.reason.as_ref());
    let facts = [
        entry.topic.clone(),
        entry.qos.map(|qos| format!("QoS {qos}")),
        (entry.retain == Some(true)).then(|| "retain".to_owned()),
        entry.packet_id.map(|id| format!("id {id}")),
        of_connection("user", &entry.user),
        of_connection("from", &entry.address),
        entry.event.clone().filter(|_| entry.step != "connected"),
        entry.detail.clone(),
        code.map(|(code, name)| format!("0x{code:02X} {name}")),
        payload,
    ];
    let facts: Vec<_> = facts.into_iter().flatten().collect();
    let Happening { at, node, step, .. } = entry;
    let time = at.split_once('T').map_or(&**at, |(_, time)| time);
    let node = short_label(node);
    let client = entry.client_id.as_deref().unwrap_or("-");
    printable(&format!(
        "{time}  {node}  {step:<12}  {client}  {}",
        facts.join(", ")
    ))
}
