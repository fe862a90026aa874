//! Runs the commands of a page of the docs, so that a test follows a procedure as its reader would.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use tempfile::TempDir;

use crate::broker::{Output, bifrust, run_command};

/// Kills the nodes that a failed script leaves behind. Job control gives each of them its own process group.
const CLEAN_UP: &str = "trap 'kill -KILL $(jobs -p) 2> /dev/null || true' EXIT\n";

/// The text of a page, or of one of its sections.
#[derive(Debug)]
pub struct Page(String);

impl Page {
    /// Reads a page; `name` is relative to the repository, such as `docs/operating/backup.md`.
    pub fn read(name: &str) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        Self(fs::read_to_string(root.join(name)).unwrap_or_else(|error| panic!("{name}: {error}")))
    }

    /// The text from the heading `## {title}` to the next heading of that level.
    #[must_use]
    pub fn section(&self, title: &str) -> Self {
        let found = self.0.split_once(&format!("\n## {title}\n"));
        let (_, rest) = found.unwrap_or_else(|| panic!("the page has no section {title:?}"));
        Self(rest.split("\n## ").next().unwrap_or_default().to_owned())
    }

    /// The blocks whose fence has exactly the text `kind`, such as `sh`.
    pub fn blocks(&self, kind: &str) -> Vec<String> {
        blocks(&self.0, kind)
    }

    /// Runs the `sh run` blocks as one script in an empty folder. The script starts its own nodes, and must succeed.
    /// Their addresses begin with `network` in the page, such as `127.0.2.`, and are replaced by unused ones.
    pub fn run(&self, network: &str) -> Output {
        let script = self.blocks("sh run").concat();
        assert!(!script.is_empty(), "no commands to run in:\n{}", self.0);
        let part = || fastrand::u8(2..=250);
        let script = script.replace(network, &format!("127.{}.{}.", part(), part()));
        let work = TempDir::new().expect("a folder");
        let output = run_script(&script, work.path(), &[]);
        assert_eq!(output.code, 0, "{output:?}\n{}", logs(work.path()));
        output
    }
}

/// The blocks of `text` whose fence has exactly the text `kind`.
pub fn blocks(text: &str, kind: &str) -> Vec<String> {
    let fence = format!("```{kind}\n");
    let parts = text.split(&fence).skip(1);
    parts
        .map(|part| part.split("```").next().unwrap_or_default().to_owned())
        .collect()
}

/// Runs a script in `folder` with these variables, and with the program under test as `bifrust`. It ends at the first
/// command that fails, or after three minutes.
pub fn run_script(script: &str, folder: &Path, variables: &[(&str, &str)]) -> Output {
    // In a loop or a pipe, a missing program would show only as a timeout or as wrong output.
    for program in ["curl", "mosquitto_pub", "mosquitto_sub", "openssl", "psql"] {
        if script.contains(&format!("{program} ")) {
            crate::tools::program(program);
        }
    }
    // The program in BIFRUST_BIN may have another name.
    let named = TempDir::new().expect("a folder");
    symlink(bifrust(), named.path().join("bifrust")).expect("a link");
    let search = env::var("PATH").expect("a PATH");
    let mut bash = Command::new("timeout");
    bash.args(["--kill-after=5", "180", "bash", "-emuo", "pipefail", "-c"])
        .arg(format!("{CLEAN_UP}{script}"))
        .env("PATH", format!("{}:{search}", named.path().display()))
        .envs(variables.iter().copied())
        .current_dir(folder);
    run_command(&mut bash, "")
}

/// The files `*.log` of a folder, for the message of a failed test.
pub fn logs(folder: &Path) -> String {
    let files = fs::read_dir(folder).expect("our own folder").flatten();
    let logs =
        (files.map(|file| file.path())).filter(|path| path.extension() == Some("log".as_ref()));
    logs.map(|path| {
        let text = fs::read_to_string(&path).unwrap_or_default();
        format!("{}:\n{text}\n", path.display())
    })
    .collect::<Vec<_>>()
    .concat()
}
