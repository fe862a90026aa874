//! Runs the conformance suite against a broker with planted faults, which is built for this alone.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

/// Builds this broker and runs the suite's test of it.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    let broker = target.join("faults").join("bifrust");
    if !build(root, &target, &broker)? {
        return Ok(vec!["the broker with faults does not build".to_owned()]);
    }
    let mut test = cargo(root);
    test.args(["test", "-p", "bifrust-conformance", "--test", "planted"]);
    test.args(["--features", "planted-faults"]);
    if run(test.env("BIFRUST_BIN", broker))? {
        Ok(Vec::new())
    } else {
        Ok(vec!["not every fault is caught".to_owned()])
    }
}

/// Builds the broker with faults and moves it to `broker`. It shares the target folder, and so the
/// built dependencies, with the real program, which keeps its place there.
fn build(root: &Path, target: &Path, broker: &Path) -> anyhow::Result<bool> {
    let folder = target.join("faults");
    fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    let (program, real) = (target.join("debug").join("bifrust"), folder.join("real"));
    let has_real = fs::rename(&program, &real).is_ok();
    let mut build = cargo(root);
    // With the whole workspace and any one test, dependencies have the features with which the tests were built.
    build.args(["build", "--workspace", "--test", "table"]);
    build.args(["--bin", "bifrust", "--features", "bifrust/planted-faults"]);
    let is_built = run(&mut build)?;
    if is_built {
        fs::rename(&program, broker).with_context(|| program.display().to_string())?;
    }
    if has_real {
        fs::rename(&real, &program).with_context(|| program.display().to_string())?;
    }
    Ok(is_built)
}

fn cargo(root: &Path) -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root);
    command
}

fn run(command: &mut Command) -> anyhow::Result<bool> {
    let status = command.status().context("cargo does not start")?;
    Ok(status.success())
}
