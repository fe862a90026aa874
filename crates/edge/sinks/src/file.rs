//! Writes events as JSON lines to a file or to standard output.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bifrust_model::NodeRef;
use bifrust_threads::JobStatus;

use crate::FileConfig;
use crate::pump::{Failure, Target};
use crate::queue::{Batching, Queued};
use crate::record::{Record, write_json};

/// The batches of files and of standard output.
pub(crate) const BATCHING: Batching = Batching {
    items_max: 500,
    bytes_max: 256 << 10,
    wait: Duration::from_millis(10),
};

/// Maximum size of a write that Linux never mixes with those of other writers to the same pipe (`PIPE_BUF`).
const ATOMIC_BYTES: usize = 4096;

/// Time after which a rotation that failed is tried again.
const ROTATE_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The writer of standard output.
pub(crate) struct Stdout(pub(crate) NodeRef);

impl Target<Record> for Stdout {
    fn send(&mut self, batch: &[Queued<Record>]) -> Result<(), Failure> {
        write_whole_lines(&mut io::stdout(), &lines(batch, self.0))
            .map_err(|error| Failure::Passing(format!("standard output: {error}")))
    }
}

/// The writer of a file.
pub(crate) struct Appender {
    node: NodeRef,
    config: FileConfig,
    file: Option<File>,
    /// When a rotation last failed.
    unrotated_at: Option<Instant>,
    rotation: JobStatus,
}

impl Appender {
    pub(crate) fn new(node: NodeRef, config: FileConfig) -> Self {
        Self {
            node,
            rotation: JobStatus::new(format!("rotating {}", config.path.display())),
            config,
            file: None,
            unrotated_at: None,
        }
    }

    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let FileConfig {
            path,
            rotate_bytes,
            keep_files,
        } = &self.config;
        // After an error, the file is opened again.
        let mut file = match self.file.take().filter(|file| is_at(file, path)) {
            Some(file) => file,
            None => open(path)?,
        };
        let metadata = file.metadata()?;
        if metadata.is_file() {
            let mut size = metadata.len();
            let is_full =
                size > 0 && *rotate_bytes > 0 && size + lines.len() as u64 > *rotate_bytes;
            let may_try = (self.unrotated_at).is_none_or(|at| at.elapsed() >= ROTATE_AGAIN_AFTER);
            if !is_full {
                self.rotation.succeed();
            }
            // Renaming a link, such as /dev/stdout, would take it away from other programs.
            if is_full && may_try && !path.is_symlink() {
                let rotated = rotate(path, *keep_files);
                self.rotation.report(&rotated);
                if let Err(error) = rotated {
                    self.unrotated_at = Some(Instant::now());
                    tracing::warn!(
                        path = %path.display(),
                        %error,
                        "the file of a sink cannot be rotated, so it grows; let the node rename files in its folder, \
                         or set rotate_bytes = 0"
                    );
                } else {
                    (file, size) = (open(path)?, 0);
                }
            }
            if let Err(error) = file.write_all(lines) {
                // On a full disk, a part may have been written. The next attempt writes all lines again.
                if file.metadata()?.len() > size {
                    file.set_len(size)?;
                }
                return Err(error);
            }
        } else {
            write_whole_lines(&mut file, lines)?;
        }
        self.file = Some(file);
        Ok(())
    }
}

impl Target<Record> for Appender {
    fn send(&mut self, batch: &[Queued<Record>]) -> Result<(), Failure> {
        self.append(&lines(batch, self.node))
            .map_err(|error| Failure::Passing(format!("{}: {error}", self.config.path.display())))
    }
}

/// Checks that the file can be written, and creates it if it is missing.
pub(crate) fn check(path: &Path) -> io::Result<()> {
    // Opening a named pipe would wait for its reader.
    if fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        return Ok(());
    }
    open(path).map(drop)
}

fn lines(batch: &[Queued<Record>], node: NodeRef) -> Vec<u8> {
    let mut lines = Vec::new();
    for event in batch {
        write_json(event, node, &mut lines);
        lines.push(b'\n');
    }
    lines
}

/// Ends each write at the end of a line, so that log lines on the same pipe fall between events and not into them.
fn write_whole_lines(out: &mut impl Write, mut lines: &[u8]) -> io::Result<()> {
    let is_end = |byte: &u8| *byte == b'\n';
    while !lines.is_empty() {
        let fitting = lines.get(..ATOMIC_BYTES).unwrap_or(lines);
        let end = (fitting.iter().rposition(is_end)).or_else(|| lines.iter().position(is_end));
        let (now, later) = lines.split_at(end.map_or(lines.len(), |end| end + 1));
        out.write_all(now)?;
        lines = later;
    }
    out.flush()
}

/// Whether the path still leads to the open file. It does not after logrotate, or after the file was deleted.
fn is_at(file: &File, path: &Path) -> bool {
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let open = file.metadata().map(identity);
    open.is_ok_and(|open| fs::metadata(path).is_ok_and(|named| identity(named) == open))
}

fn open(path: &Path) -> io::Result<File> {
    let mut file = (OpenOptions::new().append(true).create(true).mode(0o640)).open(path)?;
    // A crash may have cut the last line, which must not spoil the next one.
    let mut last = *b"\n";
    let metadata = file.metadata()?;
    if let Some(at) = metadata.len().checked_sub(1).filter(|_| metadata.is_file())
        && File::open(path).is_ok_and(|reader| reader.read_exact_at(&mut last, at).is_ok())
        && last != *b"\n"
    {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

/// Renames the file to `PATH.1`, `PATH.1` to `PATH.2`, and so on. The oldest file is replaced.
fn rotate(path: &Path, keep_files: u64) -> io::Result<()> {
    if keep_files == 0 {
        return fs::remove_file(path);
    }
    let numbered = |number: u64| -> PathBuf { path.with_added_extension(number.to_string()) };
    // Only the files before the first gap move, so that attempts which fail at the last step do not push out old files.
    let gap = (1..keep_files).find(|number| !numbered(*number).exists());
    for number in (1..gap.unwrap_or(keep_files)).rev() {
        match fs::rename(numbered(number), numbered(number + 1)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    fs::rename(path, numbered(1))
}
