//! Checks the tests themselves: each fault that can be planted into the product must be found.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use cargo_metadata::{Metadata, Package};

use crate::cargo::{self, run};

const FEATURE: &str = "planted-faults";

/// Unit tests that plant a fault are inside this macro.
const MACRO: &str = "with_faults!";

/// A test of a planted fault has one of these in its path.
const TESTS: [&str; 2] = ["planted", "_found"];

/// The simulations whose faults are tried by their command `planted`, not by tests.
const SIMULATIONS: [&str; 2] = ["bifrust-sim", "bifrust-sim-kv"];

/// Builds everything with planted faults, and runs what must find them.
pub(crate) fn check(metadata: &Metadata) -> anyhow::Result<Vec<String>> {
    let build = Build::new(metadata);
    if !run(build.cargo("build").arg("--bins"))? {
        return Ok(vec!["the programs with faults do not build".to_owned()]);
    }
    // Each simulation has one thread, so they run beside the tests.
    let mut simulations = Vec::new();
    for name in SIMULATIONS {
        let started = Command::new(build.program(name)).arg("planted").spawn();
        simulations.push((name, started.context(name)?));
    }
    let mut tests = build.cargo("test");
    tests.args(["--no-fail-fast", "--lib", "--"]).args(TESTS);
    let have_tests_passed = run(tests.env("BIFRUST_BIN", build.program("bifrust")));
    let mut problems = Vec::new();
    for (name, mut simulation) in simulations {
        if !simulation.wait()?.success() {
            problems.push(format!("`{name} planted` misses a fault; see above"));
        }
    }
    if !have_tests_passed? {
        problems.push("a test misses its fault; see above".to_owned());
    }
    Ok(problems)
}

/// A build whose programs have their own folder, so that they never take the place of the real ones. It shares all
/// intermediate files with the normal build.
struct Build<'a> {
    metadata: &'a Metadata,
    folder: PathBuf,
}

impl<'a> Build<'a> {
    fn new(metadata: &'a Metadata) -> Self {
        let folder = metadata.target_directory.join("faults").into();
        Self { metadata, folder }
    }

    fn program(&self, name: &str) -> PathBuf {
        self.folder.join("debug").join(name)
    }

    /// A cargo command with the feature on, and with the test programs that have a module `planted`.
    fn cargo(&self, subcommand: &str) -> Command {
        let metadata = self.metadata;
        let intermediate = metadata.build_directory.as_ref();
        let mut cargo = cargo::command(metadata.workspace_root.as_std_path());
        cargo.env("CARGO_TARGET_DIR", &self.folder).env(
            "CARGO_BUILD_BUILD_DIR",
            intermediate.unwrap_or(&metadata.target_directory),
        );
        cargo.args([subcommand, "--workspace", "--locked", "--features", FEATURE]);
        let packages = metadata.workspace_packages();
        // Their unit tests take minutes to build, and plant no fault.
        let product = metadata.workspace_root.join("crates");
        for package in &packages {
            if package.manifest_path.starts_with(&product) && !is_needed(package) {
                cargo.args(["--exclude", &package.name]);
            }
        }
        for target in packages.iter().flat_map(|package| &package.targets) {
            let module = Path::new(&target.src_path).with_file_name("planted.rs");
            if target.is_test() && module.is_file() {
                cargo.args(["--test", &target.name]);
            }
        }
        cargo
    }
}

/// Whether a package of the product has the feature, a program, or unit tests that plant a fault.
fn is_needed(package: &Package) -> bool {
    let sources = package.manifest_path.with_file_name("src");
    package.features.contains_key(FEATURE)
        || package.targets.iter().any(|target| target.is_bin())
        || plants_faults(sources.as_std_path())
}

/// Whether this file, or one in this folder, has such tests.
fn plants_faults(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| plants_faults(&entry.path())),
        Err(_) => std::fs::read_to_string(path).is_ok_and(|text| text.contains(MACRO)),
    }
}

#[test]
fn the_unit_tests_that_plant_faults_are_built() {
    let metadata = cargo_metadata::MetadataCommand::new()
        .no_deps()
        .exec()
        .unwrap();
    let packages = metadata.workspace_packages();
    let needs = |name: &str| packages.iter().any(|it| *it.name == name && is_needed(it));
    assert!(
        [
            "bifrust",
            "bifrust-planted",
            "bifrust-lease",
            "bifrust-dist"
        ]
        .map(needs)
            == [true; 4]
    );
    assert!(!needs("bifrust-model"));
}
