//! Shortens lines that quote megabytes of a file or a request, whoever logs them.

use std::io;

use bifrust_text::brief::brief;
use serde_json::Value;

/// Maximum length of a line that stays whole. The longest topics and audit records fit.
const WHOLE_BYTES_MAX: usize = 256 << 10;

/// Takes whole lines.
pub(super) struct ShortLines<W>(pub(super) W);

impl<W: io::Write> io::Write for ShortLines<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if line.len() <= WHOLE_BYTES_MAX {
            self.0.write_all(line)?;
        } else {
            self.0.write_all(shortened(line).as_bytes())?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A line of JSON stays JSON.
fn shortened(line: &[u8]) -> String {
    let Ok(mut fields) = serde_json::from_slice(line) else {
        return brief(&String::from_utf8_lossy(line)).into_owned();
    };
    shorten(&mut fields);
    format!("{fields}\n")
}

fn shorten(value: &mut Value) {
    match value {
        Value::String(text) => *text = brief(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(shorten),
        Value::Object(fields) => fields.values_mut().for_each(shorten),
        _ => {}
    }
}
