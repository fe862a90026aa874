//! `cargo xtask fuzz`: every parser of outside bytes under libFuzzer.
//!
//! The toolchain is the pinned stable one: the coverage that libFuzzer needs is an LLVM pass that
//! `-Cpasses` switches on, and libFuzzer itself is C++ that the crate `libfuzzer-sys` brings along.
//! Sanitizers would need a nightly toolchain; the code is safe Rust, and memory is capped instead.

mod grown;
mod report;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use cargo_metadata::MetadataCommand;
use parking_lot::Mutex;

use report::Outcome;

pub(crate) const HELP: &str = "\
  cargo xtask fuzz [--seconds N] [--keep] [TARGET...]
                       fuzzes every parser of outside bytes for N seconds (default 20; 0 only builds);
                       --keep: adds the inputs that earlier runs found to fuzz/grown";

/// What cargo-fuzz passes too, without the sanitizer.
const COVERAGE: &str = "-Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Seconds after which one input counts as a hang.
const INPUT_SECONDS: u32 = 5;

struct Options {
    seconds: u64,
    is_kept: bool,
    targets: Vec<String>,
}

/// Runs the targets that the arguments select; returns the findings.
pub(crate) fn run(root: &Path, arguments: &[String]) -> anyhow::Result<Vec<String>> {
    let mut options = parse(arguments)?;
    let known = targets(root)?;
    for target in &options.targets {
        ensure!(
            known.contains(target),
            "{target:?} is not a fuzz target; known are {known:?}"
        );
    }
    if options.targets.is_empty() {
        options.targets = known;
    }
    let folder = target_folder()?.join("fuzz");
    let program = build(root, &folder)?;
    if options.is_kept {
        for target in &options.targets {
            keep(root, &folder, &program, target)?;
        }
        return Ok(Vec::new());
    }
    if options.seconds == 0 {
        return Ok(Vec::new());
    }
    let problems = Mutex::new(Vec::new());
    println!("{}", report::HEADER);
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    side_by_side(&options.targets, workers, |target| {
        let result = one(root, &folder, &program, target, &options);
        let problem = match result {
            Ok(outcome) => outcome.told(target),
            Err(error) => Some(format!("{target}: {error:#}")),
        };
        problems.lock().extend(problem);
    });
    Ok(problems.into_inner())
}

/// Runs all targets in order, with `workers` of them at the same time.
fn side_by_side(targets: &[String], workers: usize, run: impl Fn(&str) + Sync) {
    let queue = Mutex::new(VecDeque::from_iter(targets));
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                // Not in the head of the loop: the lock would be held through its body.
                let next = || queue.lock().pop_front();
                while let Some(target) = next() {
                    run(target);
                }
            });
        }
    });
}

fn parse(arguments: &[String]) -> anyhow::Result<Options> {
    let mut options = Options {
        seconds: 20,
        is_kept: false,
        targets: Vec::new(),
    };
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--seconds" => {
                let seconds = arguments.next().context("--seconds needs a number")?;
                options.seconds = seconds.parse().context("--seconds needs a number")?;
            }
            "--keep" => options.is_kept = true,
            other if other.starts_with('-') => bail!("{other:?} is not a known option\n{HELP}"),
            target => options.targets.push(target.to_owned()),
        }
    }
    Ok(options)
}

/// The targets, by their corpus folders.
fn targets(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for folder in fs::read_dir(root.join("fuzz/corpus")).context("fuzz/corpus")? {
        names.push(folder?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn target_folder() -> anyhow::Result<PathBuf> {
    let metadata = MetadataCommand::new().no_deps().exec()?;
    Ok(metadata.target_directory.into())
}

fn build(root: &Path, folder: &Path) -> anyhow::Result<PathBuf> {
    let host = host()?;
    // With a named target, build scripts and macros are compiled without coverage.
    let status = Command::new(cargo())
        .current_dir(root)
        .args(["build", "--quiet", "--locked", "--package", "bifrust-fuzz"])
        .args([
            "--features",
            "libfuzzer",
            "--profile",
            "fuzz",
            "--target",
            &host,
        ])
        .arg("--target-dir")
        .arg(folder)
        .env("RUSTFLAGS", COVERAGE)
        .status()
        .context("cargo build")?;
    ensure!(
        status.success(),
        "the fuzzer did not build; it needs a C++ compiler (Debian: g++)"
    );
    Ok(folder.join(host).join("fuzz").join("bifrust-fuzz"))
}

fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

fn host() -> anyhow::Result<String> {
    let output = Command::new("rustc")
        .arg("-vV")
        .output()
        .context("rustc -vV")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let host = text.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc names no host")?.to_owned())
}

/// Runs one target until its time is over or it finds something.
fn one(
    root: &Path,
    folder: &Path,
    program: &Path,
    target: &str,
    options: &Options,
) -> anyhow::Result<Outcome> {
    let work = folder.join("run").join(target);
    let corpus = work.join("corpus");
    let seeds = root.join("fuzz/corpus").join(target);
    fs::create_dir_all(&corpus)?;
    let log_path = work.join("log");
    let log = File::create(&log_path)?;
    let mut command = Command::new(program);
    command
        .env("BIFRUST_FUZZ_TARGET", target)
        .arg(format!("-max_total_time={}", options.seconds))
        .arg(format!("-timeout={INPUT_SECONDS}"))
        .arg("-print_final_stats=1")
        .arg(format!("-artifact_prefix={}/", work.display()));
    let dictionary = root.join("fuzz/dictionaries").join(target);
    if dictionary.exists() {
        command.arg(format!("-dict={}", dictionary.display()));
    }
    let grown = work.join("grown");
    grown::unpack(&root.join("fuzz/grown").join(target), &grown)?;
    command.args([corpus, seeds, grown]);
    let started = Instant::now();
    let status = command
        .stdout(Stdio::null())
        .stderr(log)
        .status()
        .with_context(|| program.display().to_string())?;
    let seconds = started.elapsed().as_secs_f64();
    let text = String::from_utf8_lossy(&fs::read(&log_path)?).into_owned();
    if let Some(input) = report::hang(&text)
        && holds(program, target, Path::new(input))?
    {
        // The whole machine stood still, not only the parser.
        return one(root, folder, program, target, options);
    }
    Ok(Outcome::read(&text, status.success(), seconds))
}

/// Whether the parser handles this input without a failure.
fn holds(program: &Path, target: &str, input: &Path) -> anyhow::Result<bool> {
    let status = Command::new(program)
        .env("BIFRUST_FUZZ_TARGET", target)
        .arg(format!("-timeout={INPUT_SECONDS}"))
        .arg(input)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    Ok(status.success())
}

/// Packs a minimal set of inputs that reaches every known edge.
fn keep(root: &Path, folder: &Path, program: &Path, target: &str) -> anyhow::Result<()> {
    let work = folder.join("run").join(target);
    let (corpus, least, known) = (work.join("corpus"), work.join("least"), work.join("grown"));
    let packed = root.join("fuzz/grown").join(target);
    grown::unpack(&packed, &known)?;
    if least.exists() {
        fs::remove_dir_all(&least)?;
    }
    fs::create_dir_all(&least)?;
    fs::create_dir_all(&corpus)?;
    let output = Command::new(program)
        .env("BIFRUST_FUZZ_TARGET", target)
        .args(["-set_cover_merge=1", "-use_counters=0"])
        .arg(format!("-timeout={INPUT_SECONDS}"))
        .args([&least, &root.join("fuzz/corpus").join(target)])
        .args([&corpus, &known])
        .output()
        .with_context(|| program.display().to_string())?;
    ensure!(
        output.status.success(),
        "{target}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    println!("{target:<20} {} inputs", grown::pack(&least, &packed)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn runs_are_side_by_side() {
        let (began, begun) = mpsc::channel();
        let begun = Mutex::new(begun);
        side_by_side(
            &["a".to_owned(), "b".to_owned()],
            2,
            |target| match target {
                "b" => began.send(()).unwrap(),
                _ => begun
                    .lock()
                    .recv_timeout(Duration::from_secs(60))
                    .expect("b runs beside a"),
            },
        );
    }
}
