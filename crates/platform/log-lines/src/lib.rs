//! Log lines on stderr, as text or JSON. Each event stays within one line, whatever its fields contain.

mod escaped;
mod node_names;
mod queue;
mod short;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::time::Duration;

use bifrust_threads::Thread;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Layer, Registry};

pub use tracing_subscriber::filter::Targets;

use self::escaped::{JsonLines, TextFields};
pub use self::node_names::NameOfNode;
use self::node_names::NamedLines;
use self::queue::LineQueue;
use self::short::ShortLines;

/// Maximum time that a program waits for a reader of its log.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

static QUEUE: LineQueue = LineQueue::new();

/// Writes the queue to stderr. A log in a file has no reader that could stop, and so needs neither.
static WRITER: OnceLock<Thread> = OnceLock::new();

/// The number of lines that were dropped because the reader of the log did not take them.
pub fn dropped_lines() -> u64 {
    QUEUE.dropped()
}

/// Waits until the lines so far are written, for at most a second. Call this before the process ends.
pub fn flush() {
    QUEUE.flush_within(FLUSH_WITHIN);
}

/// Writes the last line of a process, without the format of the log. Waits for at most a second.
pub fn write_last(line: &str) {
    let line = format!("{line}\n");
    let _ = match WRITER.get() {
        Some(_) => (&QUEUE).write_all(line.as_bytes()),
        None => io::stderr().write_all(line.as_bytes()),
    }; // The exit code remains.
    flush();
}

/// Starts logging the events that `filter` selects.
pub fn start(filter: Targets, is_json: bool) -> anyhow::Result<()> {
    start_with_node_names(filter, is_json, |_| None)
}

/// Like [`start`]. Each line that has the id of a node also gets the name that `name_of` returns for it.
pub fn start_with_node_names(
    filter: Targets,
    is_json: bool,
    name_of: NameOfNode,
) -> anyhow::Result<()> {
    let has_colours = io::stderr().is_terminal();
    // Its own descriptor, so that the writer never holds the lock of `io::stderr` while it waits.
    let stderr = io::stderr().as_fd().try_clone_to_owned().map(File::from);
    let lines = match stderr {
        Ok(out) if !out.metadata().is_ok_and(|it| it.is_file()) => {
            let writer = Thread::job("log-writer", |_| QUEUE.write_to(out))?;
            // A second call fails below. Its thread never ends, so it must not be joined.
            WRITER.set(writer).unwrap_or_else(std::mem::forget);
            panic::set_hook(Box::new(write_panic));
            lines(is_json, || &QUEUE, has_colours, name_of)
        }
        _ => lines(is_json, io::stderr, has_colours, name_of),
    };
    let all = tracing_subscriber::registry().with(lines.with_filter(filter));
    (all.try_init()).map_err(|error| anyhow::anyhow!("logging cannot be started: {error}"))
}

/// Replaces Rust's own message, which would wait for ever at a full pipe and so keep the process from ending.
fn write_panic(info: &PanicHookInfo<'_>) {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let mut text = format!("thread '{}' {info}", thread.name().unwrap_or("<unnamed>"));
    if backtrace.status() == BacktraceStatus::Captured {
        text = format!("{text}\n{backtrace}");
    }
    write_last(&text);
}

/// Writes a line for each event to `out`.
fn lines<W: io::Write + 'static>(
    is_json: bool,
    out: impl Fn() -> W + Send + Sync + 'static,
    has_colours: bool,
    name_of: NameOfNode,
) -> Box<dyn Layer<Registry> + Send + Sync> {
    let out = move || NamedLines {
        out: out(),
        name_of,
        is_json,
    };
    let lines = tracing_subscriber::fmt::layer().with_ansi(has_colours);
    if is_json {
        let lines = lines.json().flatten_event(true);
        let out = move || ShortLines(JsonLines(out()));
        lines.with_writer(out).boxed()
    } else {
        let out = move || ShortLines(out());
        lines.fmt_fields(TextFields).with_writer(out).boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error;
    use std::fs::{self, File};

    use super::*;

    const STRANGE: &str = "a\r\nINFO b\u{1b}[2J\u{7f}\u{9b}\u{2028}\u{202e}";

    /// What a layer writes for `text`, in each way that it can be logged.
    fn logged<L>(text: &str, layer: impl FnOnce(File) -> L) -> String
    where
        L: Layer<Registry> + Send + Sync,
    {
        let file = tempfile::NamedTempFile::new().unwrap();
        let all = tracing_subscriber::registry().with(layer(file.reopen().unwrap()));
        let error = anyhow::anyhow!("{text}")
            .context("b")
            .context(text.to_owned());
        let error: &(dyn Error + 'static) = error.as_ref();
        tracing::subscriber::with_default(all, || {
            let _span = tracing::info_span!("span", field = %text).entered();
            tracing::info!(number = 1, quoted = text, "{text}");
            tracing::info!(message = text, shown = %text, debugged = ?format_args!("{text}"));
            tracing::info!(error, cause = error.source().and_then(Error::source));
        });
        fs::read_to_string(file.path()).unwrap()
    }

    fn name_of(id: &str) -> Option<String> {
        (id.starts_with('a').then(|| "pod-1".to_owned()))
            .or_else(|| id.starts_with('b').then(|| format!("\"{STRANGE}")))
    }

    fn ours(text: &str, is_json: bool, has_colours: bool) -> String {
        logged(text, |file| {
            lines(
                is_json,
                move || file.try_clone().unwrap(),
                has_colours,
                name_of,
            )
        })
    }

    fn assert_three_plain_lines(log: &str) {
        assert_eq!(log.lines().count(), 3, "{log:?}");
        assert!(
            log.chars().all(|it| matches!(it, '\n' | ' '..='~')),
            "{log:?}"
        );
    }

    #[test]
    fn no_text_forges_a_line_or_steers_the_terminal() {
        let log = ours(STRANGE, false, false);
        assert_three_plain_lines(&log);
        let shown = r" shown=a\r\nINFO b\u{1b}[2J\u{7f}\u{9b}\u{2028}\u{202e} ";
        assert!(log.contains(shown), "{log}");
        let coloured = ours(STRANGE, false, true);
        assert_eq!(coloured.lines().count(), 3);
        assert!(coloured.contains("\u{1b}[0m") && !coloured.contains("\u{1b}[2J"));
    }

    #[test]
    fn json_has_no_special_characters_and_loses_none() {
        let log = ours(STRANGE, true, false);
        assert_three_plain_lines(&log);
        let first: serde_json::Value = serde_json::from_str(log.lines().next().unwrap()).unwrap();
        assert_eq!(first["message"], STRANGE);
        assert_eq!(first["quoted"], STRANGE);
    }

    #[test]
    fn a_line_that_quotes_a_large_input_is_shortened() {
        let text = format!("{}{STRANGE} is no name", "x".repeat(300 << 10));
        let [plain, json] = [false, true].map(|is_json| ours(&text, is_json, false));
        for log in [&plain, &json] {
            assert!(log.len() < 32 << 10, "{} bytes", log.len());
            assert_three_plain_lines(log);
        }
        let first: serde_json::Value = serde_json::from_str(json.lines().next().unwrap()).unwrap();
        assert!(first["quoted"].as_str().unwrap().ends_with(" is no name"));
    }

    #[test]
    fn a_line_with_the_id_of_a_node_ends_with_its_name() {
        let [known, strange, unknown] = ["a", "b", "c"].map(|digit| digit.repeat(32));
        let log = ours(&format!("node {known}"), false, false);
        assert_eq!(log.matches(" node_name=\"pod-1\"\n").count(), 3, "{log}");
        assert!(!ours(&format!("{unknown} {known}a"), false, false).contains("node_name"));
        assert_three_plain_lines(&ours(&strange, false, false));
        let both = format!("{known} {strange}");
        let log = ours(&both, true, false);
        let first: serde_json::Value = serde_json::from_str(log.lines().next().unwrap()).unwrap();
        assert_eq!(first["quoted"], both);
        assert!(
            first["node_name"]
                .as_str()
                .unwrap()
                .starts_with("pod-1,\"a")
        );
    }

    #[test]
    fn ordinary_lines_have_the_format_of_the_library() {
        let without_times = |log: String| -> Vec<String> {
            let rest = |line: &str| line.split_once(' ').unwrap().1.to_owned();
            log.lines().map(rest).collect()
        };
        let text = "é \"a\" \\ b";
        let usual = logged(text, |file| {
            (tracing_subscriber::fmt::layer().with_ansi(false)).with_writer(file)
        });
        assert_eq!(
            without_times(ours(text, false, false)),
            without_times(usual)
        );
    }
}
