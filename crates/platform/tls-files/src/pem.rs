//! PEM (RFC 7468) as people save and join it: the blocks of a file, each with its line.

use std::io;

use bifrust_text::text_file::TextError;
use encoding_rs::{Encoding, UTF_8};
use rustls::pki_types::pem::PemObject;

use crate::invalid;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// What editors put before a marker without showing it: a byte-order mark, its remains after a wrong conversion, and a
/// space of no width. Any other character there comments the block out.
const UNSEEN: &str = "\u{feff}\u{fffd}\u{200b}ï»¿ÿþ";

/// The shortest line of base64 that is taken for a part of a block without a first marker; 64 characters are usual.
const BASE64_LINE_MIN: usize = 40;

/// What the dashes of a marker become if they are decoded in the wrong encoding.
const MISREAD_DASHES: [&str; 3] = ["-\0-\0-", "\u{2d2d}\u{2d2d}", "\u{2d00}\u{2d00}"];

/// The text of a file. Each byte-order mark names the encoding of what follows it, because people join PEM files. Text
/// outside the blocks may have any encoding. A block in an unnamed encoding is an error: skipping it could drop a
/// revocation list.
pub(crate) fn text(mut bytes: &[u8]) -> io::Result<String> {
    let mut text = String::new();
    while !bytes.is_empty() {
        let next_mark = (2..bytes.len()).find(|at| Encoding::for_bom(&bytes[*at..]).is_some());
        let (file, rest) = bytes.split_at(next_mark.unwrap_or(bytes.len()));
        text.push_str(&UTF_8.decode(file).0);
        bytes = rest;
    }
    match MISREAD_DASHES.iter().filter_map(|it| text.find(it)).min() {
        Some(at) => {
            let error = TextError::after(&text[..at]);
            Err(invalid(format!("line {}: {error}", error.line)))
        }
        None => Ok(without_zeros(&text)),
    }
}

/// Removes zero bytes, which carry nothing in PEM: the padding of a file, or those of UTF-16 in a stored text.
pub(crate) fn without_zeros(text: &str) -> String {
    text.replace('\0', "")
}

/// What stands between two markers.
pub(crate) struct Block<'a> {
    /// What the markers say it is.
    pub(crate) label: &'a str,
    /// The line of its first marker.
    pub(crate) line: usize,
    /// `None` if one of the markers is missing.
    pub(crate) body: Option<&'a str>,
}

impl Block<'_> {
    /// Reads the block as if `label` was its label.
    pub(crate) fn decode<T: PemObject>(&self, label: &str) -> io::Result<T> {
        let body = self.body.ok_or_else(|| {
            let own = self.label;
            self.invalid(&format!(
                "{BEGIN}{own}{DASHES} or {END}{own}{DASHES} is missing"
            ))
        })?;
        let body: String = base64_lines(body).collect();
        let pem = format!("{BEGIN}{label}{DASHES}\n{body}\n{END}{label}{DASHES}\n");
        T::from_pem_slice(pem.as_bytes()).map_err(|error| self.damaged(&error.to_string()))
    }

    /// An error that says where the block is.
    pub(crate) fn invalid(&self, what: &str) -> io::Error {
        invalid(format!("line {}: {what}", self.line))
    }

    /// The same for contents that are not what the label says.
    pub(crate) fn damaged(&self, why: &str) -> io::Error {
        let label = self.label;
        self.invalid(&format!(
            "this {label} is damaged, copy it again whole ({why})"
        ))
    }
}

/// Lines with a colon are headers (RFC 1421), such as `Comment: ...`.
pub(crate) fn base64_lines(body: &str) -> impl Iterator<Item = &str> {
    let lines = body.split(['\n', '\r']).filter(|line| !line.contains(':'));
    lines.flat_map(str::split_whitespace)
}

/// All blocks, in order.
pub(crate) fn blocks(text: &str) -> Vec<Block<'_>> {
    let line_end = line_end(text);
    let mut blocks = Vec::new();
    let mut open: Option<Block<'_>> = None;
    // Whether the last marker was a commented BEGIN: its END is skipped even if that is not commented.
    let mut is_skipped = false;
    let (mut behind, mut line) = (0, 1);
    for marker in markers(text) {
        if marker.is_text {
            is_skipped = marker.is_begin && open.is_none();
            continue;
        }
        let before = &text[behind..marker.start];
        behind = marker.end;
        line += before.matches(line_end).count();
        let block = Block {
            label: marker.label,
            line,
            body: None,
        };
        match (open.take(), marker.is_begin) {
            (Some(begun), false) => blocks.push(Block {
                body: Some(before.trim_matches('-')),
                ..begun
            }),
            (begun, true) => {
                // A marker with nothing of a block behind it, as where it stands twice, is text.
                blocks.extend(begun.filter(|_| has_base64(before, 1)));
                open = Some(block);
            }
            // The first marker was cut off, or is misspelt.
            (None, false) => {
                if !is_skipped && has_base64(before, BASE64_LINE_MIN) {
                    blocks.push(block);
                }
            }
        }
        is_skipped = false;
    }
    blocks.extend(open);
    blocks
}

/// The line of the first block that is commented out.
pub(crate) fn commented_line(text: &str) -> Option<usize> {
    let mut markers = markers(text).into_iter();
    let marker = markers.find(|marker| marker.is_begin && marker.is_text)?;
    Some(1 + text[..marker.start].matches(line_end(text)).count())
}

/// Whether the text has at least one line that begins with `#`, and otherwise only blank lines.
pub(crate) fn has_only_comments(text: &str) -> bool {
    let is_blank = |it: char| it.is_whitespace() || UNSEEN.contains(it);
    let lines = text.split(['\n', '\r']);
    let mut starts = lines.filter_map(|line| line.chars().find(|it| !is_blank(*it)));
    starts.next() == Some('#') && starts.all(|start| start == '#')
}

fn line_end(text: &str) -> char {
    if text.contains('\n') { '\n' } else { '\r' }
}

struct Marker<'a> {
    start: usize,
    /// Behind its label. Two markers may share dashes.
    end: usize,
    label: &'a str,
    is_begin: bool,
    /// Whether it is part of a comment or a sentence.
    is_text: bool,
}

fn markers(text: &str) -> Vec<Marker<'_>> {
    let find = |sign: &'static str| {
        text.match_indices(sign).filter_map(move |(start, _)| {
            let from = start + sign.len();
            let end = from + text[from..].find(DASHES)?;
            let label = &text[from..end];
            let is_label = label.chars().all(|char| matches!(char, ' '..='~'));
            is_label.then(|| Marker {
                start,
                end,
                label: label.trim(),
                is_begin: sign == BEGIN,
                is_text: false,
            })
        })
    };
    let mut found: Vec<_> = find(BEGIN).chain(find(END)).collect();
    found.sort_unstable_by_key(|marker| marker.start);
    let (mut last_end, mut last_start) = (0, 0);
    for marker in &mut found {
        // A BEGIN behind another on its line is text, whatever precedes that. Looking further back would take quadratic time.
        let from = if marker.is_begin {
            last_end.max(last_start)
        } else {
            last_end
        };
        last_start = marker.start;
        marker.is_text = !may_precede(&text[from..marker.start], marker.is_begin);
        if !marker.is_begin {
            last_end = marker.end;
        }
    }
    found
}

/// Whether a BEGIN or END marker counts at its place. `before` is the text between the last END and the marker. OpenSSL
/// accepts markers at the start of a line only. Here, blanks and byte-order marks may precede them, a BEGIN may follow an END, as in
/// files that were joined without a line end, and an END may follow base64.
fn may_precede(before: &str, is_begin: bool) -> bool {
    let line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
    let is_blank = |char: char| char.is_whitespace() || char.is_control() || UNSEEN.contains(char);
    let is_comment = line.trim_start_matches(is_blank).starts_with("-- ");
    let may_be = |char| is_blank(char) || char == '-' || !is_begin && is_base64(char);
    !is_comment && line.chars().all(may_be)
}

/// Whether the text has a line of base64 that is at least this long.
fn has_base64(text: &str, line_min: usize) -> bool {
    text.split(['\n', '\r'])
        .map(str::trim)
        .any(|line| line.len() >= line_min && line.chars().all(is_base64))
}

fn is_base64(char: char) -> bool {
    char.is_ascii_alphanumeric() || "+/=".contains(char)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BODY: &str = "QUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVphYmNkZWZnaGlqa2xtbm9wcXJzdHV2";

    /// What may stand between blocks without a harm to them.
    fn between() -> impl Strategy<Value = &'static str> {
        prop::sample::select(vec![
            "",
            "\n",
            "\r\n",
            " \t",
            "\u{feff}",
            "\nsubject=CN = a\n",
            "\n# a comment\n",
            "\nfriendlyName: -----\n\n",
            "\n# -----BEGIN CERTIFICATE-----\n# QUJD\n# -----END CERTIFICATE-----\n",
            "\n# -----BEGIN CERTIFICATE-----\nQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVphYmNkZWZn\n-----END CERTIFICATE-----",
            "\nThe line \"-----BEGIN CERTIFICATE-----\" begins one.\n",
        ])
    }

    #[test]
    fn many_markers_on_one_line_take_linear_time() {
        let (tell, told) = std::sync::mpsc::channel();
        let text = format!("x{}", BEGIN.repeat(100_000));
        std::thread::spawn(move || tell.send(blocks(&text).len()));
        // Quadratic time would be many minutes.
        assert_eq!(told.recv_timeout(std::time::Duration::from_secs(60)), Ok(0));
    }

    proptest! {
        #[test]
        fn every_block_is_found_whatever_stands_between(parts in prop::collection::vec(between(), 1..6)) {
            let block = format!("{BEGIN}A KEY{DASHES}\n{BODY}\n{END}A KEY{DASHES}");
            let joined: String = parts.iter().map(|part| format!("{part}{block}")).collect();
            let found = blocks(&joined);
            prop_assert_eq!(found.len(), parts.len(), "{}", joined);
            for block in found {
                prop_assert_eq!(block.label, "A KEY");
                prop_assert_eq!(block.body.map(str::trim), Some(BODY));
                let line = joined.lines().nth(block.line - 1).unwrap_or_default();
                prop_assert!(line.contains("-----BEGIN A KEY-----"), "line {}", block.line);
            }
        }

        #[test]
        fn no_bytes_panic(bytes: Vec<u8>, at: prop::sample::Index) {
            let joined = format!("{BEGIN}A{DASHES}{BODY}{END}A{DASHES}{BEGIN}B{DASHES}").into_bytes();
            let mut damaged = joined.clone();
            damaged.splice(at.index(joined.len()).., bytes);
            blocks(&text(&damaged).unwrap_or_default());
        }
    }
}
