//! Reads passwords from a file, a pipe or a terminal, never from an argument.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// Maximum length of a password in CONNECT.
const BYTES_MAX: usize = u16::MAX as usize;

/// The password in `file`, or from stdin without a file. At a terminal, the user types it twice
/// without seeing it.
pub(crate) fn read(file: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    read_with_hint(file, "")
}

/// Like [`read`]. `hint` is appended to the error about an empty password.
pub(crate) fn read_with_hint(file: Option<&Path>, hint: &str) -> anyhow::Result<Vec<u8>> {
    let password = match file {
        Some(file) => from_file(file)?,
        None if io::stdin().is_terminal() => typed_twice()?,
        None => {
            let mut bytes = Vec::new();
            io::stdin()
                .take(BYTES_MAX as u64 * 2 + 8)
                .read_to_end(&mut bytes)
                .context("cannot read stdin")?;
            without_line_end(without_mark(bytes))
        }
    };
    ensure!(!password.is_empty(), "the password is empty{hint}");
    ensure!(
        password.len() <= BYTES_MAX,
        "the password is longer than {BYTES_MAX} bytes"
    );
    Ok(password)
}

/// The password in `file`, without its last line break.
pub(crate) fn from_file(file: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = std::fs::File::open(file)
        .and_then(bifrust_text::text_file::read_small)
        .with_context(|| file.display().to_string())?;
    Ok(without_line_end(without_mark(bytes)))
}

/// Text that begins with a byte-order mark becomes UTF-8 without one. Other bytes stay, because a password may be binary.
fn without_mark(bytes: Vec<u8>) -> Vec<u8> {
    bifrust_providers::decode_text(bytes.clone()).map_or(bytes, String::into_bytes)
}

fn without_line_end(mut bytes: Vec<u8>) -> Vec<u8> {
    if bytes.last() == Some(&b'\n') {
        bytes.pop();
        if bytes.last() == Some(&b'\r') {
            bytes.pop();
        }
    }
    bytes
}

fn typed_twice() -> anyhow::Result<Vec<u8>> {
    let first = typed("Password: ")?;
    ensure!(first == typed("Again: ")?, "the two passwords differ");
    Ok(first)
}

fn typed(prompt: &str) -> anyhow::Result<Vec<u8>> {
    let stdin = io::stdin();
    eprint!("{prompt}");
    io::stderr().flush()?;
    let before = tcgetattr(&stdin)?;
    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&stdin, OptionalActions::Flush, &silent)?;
    let mut line = Vec::new();
    let read = stdin.lock().read_until(b'\n', &mut line);
    tcsetattr(&stdin, OptionalActions::Flush, &before)?;
    eprintln!();
    read?;
    Ok(without_line_end(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_password() {
        assert_eq!(without_mark(b"\xef\xbb\xbfa".to_vec()), b"a");
        assert_eq!(without_mark(b"\xff\xfea\0".to_vec()), b"a");
        assert_eq!(without_mark(b"\xffa".to_vec()), b"\xffa");
    }

    #[test]
    fn only_the_last_line_end_is_taken_off() {
        assert_eq!(without_line_end(b"a\nb\n".to_vec()), b"a\nb");
        assert_eq!(without_line_end(b"a\r\n".to_vec()), b"a");
        assert_eq!(without_line_end(b"a\r".to_vec()), b"a\r");
    }
}
