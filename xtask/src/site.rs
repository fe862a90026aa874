//! Builds the docs as a static site with MkDocs; `xtask/site/` has its config.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};

/// Writes `target/site`. A broken link or anchor is a problem.
pub(crate) fn build(root: &Path, arguments: &[String]) -> anyhow::Result<Vec<String>> {
    ensure!(arguments.is_empty(), "usage: cargo xtask site");
    let tools = root.join("target/tools/site");
    let wanted = fs::read(root.join("xtask/site/requirements.txt"))?;
    ensure!(
        fs::read(tools.join("installed")).is_ok_and(|found| found == wanted),
        "the current version of MkDocs is missing: run tests/install"
    );
    let mut mkdocs = Command::new(tools.join("bin/python"));
    mkdocs.args(["-m", "mkdocs", "build", "--config-file"]);
    mkdocs.arg(root.join("xtask/site/mkdocs.yml"));
    // The theme would print a notice about other versions of MkDocs.
    run(mkdocs.env("NO_MKDOCS_2_WARNING", "1")).context("fix what the warnings above name")?;
    println!("{}", root.join("target/site/index.html").display());
    Ok(Vec::new())
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().display().to_string();
    let status = command.status().with_context(|| program.clone())?;
    ensure!(status.success(), "{program} ended with {status}");
    Ok(())
}
