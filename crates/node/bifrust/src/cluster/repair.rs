//! `bifrust cluster repair`: replaces the replicas that differ from those on one node.

use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use bifrust_api::service_word;
use bifrust_api::types::{CheckedRange, RepairOrder};
use clap::Args;

use super::check::{LOOK_EVERY, check, differs, read};
use crate::manage::{Client, Unread};
use crate::node_names::with_names;

/// Services of whose rows each node keeps a copy in memory, which a repair does not renew.
const CACHED: [&str; 2] = ["registry", "dist"];

#[derive(Args, Debug)]
pub(crate) struct RepairArguments {
    /// The node whose replicas are right: its name, its id, or a unique beginning of that id
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// Repair only this range; may be given several times [default: all that differ]
    #[arg(long, value_name = "ID")]
    range: Vec<String>,
    /// Do not ask before replicas are replaced; needed without a terminal
    #[arg(long, short)]
    yes: bool,
}

pub(super) fn run(node: &Client, arguments: &RepairArguments) -> anyhow::Result<ExitCode> {
    let cluster = super::status(node)?;
    let keep = super::meant(&cluster.nodes, &arguments.keep)?;
    let kept = with_names(keep);
    let before = check(node)?;
    let is_chosen = |range: &&CheckedRange| {
        differs(range) && (arguments.range.is_empty() || arguments.range.contains(&range.id))
    };
    let chosen: Vec<_> = before.answer.items.iter().filter(is_chosen).collect();
    for id in &arguments.range {
        ensure!(
            chosen.iter().any(|range| range.id == *id),
            "{id:?} is not the id of a range whose replicas differ; `bifrust cluster check` lists those"
        );
    }
    let mut stdout = io::stdout();
    if chosen.is_empty() {
        stdout.write_all(before.in_words().as_bytes())?;
        return Ok(ExitCode::from(u8::from(!before.is_clean())));
    }
    for range in &chosen {
        ensure!(
            range.nodes.iter().any(|one| one == keep),
            "node {kept} has no replica of range {}; choose the ranges for each node with --range",
            range.id
        );
        writeln!(
            stdout,
            "range {} ({}) will be copied from node {kept}",
            range.id,
            service_word(&range.service)
        )?;
    }
    if !arguments.yes {
        confirm()?;
    }
    for range in &chosen {
        repair(node, &range.id, keep)?;
        writeln!(
            stdout,
            "range {} ({}) was copied",
            range.id,
            service_word(&range.service)
        )?;
    }
    let after = check(node)?;
    stdout.write_all(after.in_words().as_bytes())?;
    if chosen.iter().any(|range| CACHED.contains(&&*range.service)) {
        writeln!(
            stdout,
            "restart the nodes one after the other: they keep tenants and routes in memory"
        )?;
    }
    let is_repaired = if arguments.range.is_empty() {
        after.is_clean()
    } else {
        !after.answer.items.iter().any(|range| is_chosen(&range))
    };
    Ok(ExitCode::from(u8::from(!is_repaired)))
}

fn confirm() -> anyhow::Result<()> {
    ensure!(
        io::stdin().is_terminal(),
        "nothing was changed: a repair discards what only the other replicas have; add --yes to do that"
    );
    eprint!("What only the other replicas have will be lost. Go on? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    let agrees = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    ensure!(agrees, "nothing was changed");
    Ok(())
}

/// Returns when all replicas of the range are copies of the kept one.
fn repair(node: &Client, range: &str, keep: &str) -> anyhow::Result<()> {
    let order = RepairOrder {
        range: range.to_owned(),
        keep: keep.to_owned(),
    };
    node.post::<Unread>("cluster/repair", &order)?;
    loop {
        std::thread::sleep(LOOK_EVERY);
        let report = read(node)?;
        let repairs = report.items.iter().filter(|one| one.id == range);
        let repair = repairs
            .flat_map(|one| &one.repairs)
            .find(|one| one.keep == keep);
        let why = match repair {
            Some(repair) if repair.is_running => continue,
            Some(repair) => repair.error.as_deref(),
            None => Some(
                "the node to keep has stopped or does not answer, or another repair keeps another node",
            ),
        };
        match why {
            Some(why) => bail!(
                "the repair of range {range} has ended early: {why}; run the command again when all nodes serve clients"
            ),
            None => return Ok(()),
        }
    }
}
