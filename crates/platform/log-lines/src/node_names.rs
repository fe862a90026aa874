//! Adds the field `node_name` to each line that has the id of a known node, in a field or in its message.
//!
//! The field comes last and the rest of the line stays as it is, so programs that read the log keep working.

use std::io;

use bifrust_text::escape::printable;

/// Number of hex digits of a node's id.
const ID_DIGITS: usize = 32;

/// Returns the name of the node with this id, if there is one. It must not log.
pub type NameOfNode = fn(&str) -> Option<String>;

/// Takes whole lines.
pub(super) struct NamedLines<W> {
    pub(super) out: W,
    pub(super) name_of: NameOfNode,
    pub(super) is_json: bool,
}

impl<W> NamedLines<W> {
    /// `None` if the line needs no change. Several names have the order of their ids, and commas between them.
    fn named(&self, line: &[u8]) -> Option<Vec<u8>> {
        let mut ids = Vec::new();
        for word in line.split(|byte| !byte.is_ascii_hexdigit()) {
            if word.len() == ID_DIGITS && !ids.contains(&word) {
                ids.push(word);
            }
        }
        let names = ids
            .iter()
            .filter_map(|id| (self.name_of)(str::from_utf8(id).ok()?));
        let names = names.reduce(|all, name| format!("{all},{name}"))?;
        // Both formats read these two escapes alike.
        let names = printable(&names).replace('\\', r"\\").replace('"', r#"\""#);
        let (end, field) = if self.is_json {
            ("}\n", format!(",\"node_name\":\"{names}\""))
        } else {
            ("\n", format!(" node_name=\"{names}\""))
        };
        let start = line.strip_suffix(end.as_bytes())?;
        Some([start, field.as_bytes(), end.as_bytes()].concat())
    }
}

impl<W: io::Write> io::Write for NamedLines<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let named = self.named(line);
        self.out.write_all(named.as_deref().unwrap_or(line))?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
