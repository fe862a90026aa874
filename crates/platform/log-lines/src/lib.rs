//! Log lines on stderr, as text or JSON. Each event stays within one line, whatever its fields contain.

mod escaped;

use std::io::{self, IsTerminal as _};

use tracing_subscriber::prelude::*;
use tracing_subscriber::{Layer, Registry};

pub use tracing_subscriber::filter::Targets;

use self::escaped::{JsonLines, TextFields};

/// Starts logging the events that `filter` selects.
pub fn start(filter: Targets, is_json: bool) -> anyhow::Result<()> {
    let lines = lines(is_json, io::stderr, io::stderr().is_terminal());
    let all = tracing_subscriber::registry().with(lines.with_filter(filter));
    (all.try_init()).map_err(|error| anyhow::anyhow!("logging cannot be started: {error}"))
}

/// Writes a line for each event to `out`.
fn lines<W: io::Write + 'static>(
    is_json: bool,
    out: impl Fn() -> W + Send + Sync + 'static,
    has_colours: bool,
) -> Box<dyn Layer<Registry> + Send + Sync> {
    let lines = tracing_subscriber::fmt::layer().with_ansi(has_colours);
    if is_json {
        let lines = lines.json().flatten_event(true);
        lines.with_writer(move || JsonLines(out())).boxed()
    } else {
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

    fn ours(text: &str, is_json: bool, has_colours: bool) -> String {
        logged(text, |file| {
            lines(is_json, move || file.try_clone().unwrap(), has_colours)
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
