//! The parts of a file that is too large for one request.
//!
//! A part is a stretch of the file as it stands, below the header if the file is CSV. The file is divided once, window by
//! window, and each part is read again when it is needed. Only the names of all users are in memory at once.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::ops::Range;

use super::{Collector, HashOptions, Layout, Lines, Remarks, Window, encoding};

/// A part ends at this many users, and with its window, so that the node needs little memory for it.
const USERS_MAX: usize = 50_000;
pub(super) const WINDOW_BYTES: usize = 4 << 20;

const CHANGED: &str = "the file has changed since it was checked; import it again";

/// The bytes of a file, which can be read more than once.
pub trait Source: Read + Seek {}

impl<T: Read + Seek> Source for T {}

/// Some users of a file, as a file of their own.
pub struct Part {
    /// The text, in the format of the whole file.
    pub file: Vec<u8>,
    /// The number of lines that the whole file has in addition above these users.
    skipped_lines: u64,
}

impl Part {
    /// The line in the whole file for a line of this part. Both count from 1.
    pub fn original_line(&self, line: u64) -> u64 {
        line.saturating_add(self.skipped_lines)
    }
}

/// A file, and where its parts are.
pub struct Parts {
    file: Box<dyn Source>,
    /// The text with which each part begins.
    head: String,
    places: Vec<Place>,
    hasher: RandomState,
}

/// Where the users of a part are in the file.
struct Place {
    offset: u64,
    len: usize,
    skipped_lines: u64,
    /// The hash of the bytes that were checked. Other bytes must not be imported in their place.
    hash: u64,
}

/// The users of a part in their window.
pub(super) struct Stretch {
    bytes: Range<usize>,
    first_line: u64,
    users: usize,
}

/// Adds the user that has these bytes of the window.
pub(super) fn add(stretches: &mut Vec<Stretch>, line: u64, bytes: Range<usize>) {
    match stretches.last_mut() {
        Some(last) if last.users < USERS_MAX => {
            last.bytes.end = bytes.end;
            last.users += 1;
        }
        _ => stretches.push(Stretch {
            bytes,
            first_line: line,
            users: 1,
        }),
    }
}

/// Divides the users of a file of any size into files that a node accepts. The remarks are about the format, names that
/// repeat, and mixed namespaces; the node checks the rest. A file in UTF-16 is held in memory, because
/// the parts are read again from positions in UTF-8.
pub fn split(file: Box<dyn Source>) -> io::Result<(Parts, Remarks)> {
    let (mut parts, options) = (Parts::new(file), HashOptions::default());
    let mut collector = Collector::new(&options, Some(Vec::new()));
    if let Some(offset) = encoding::start_of_utf8(&parts.read_at(0, 4)?)
        && parts.scan(offset, &mut collector)?
    {
        return Ok((parts, collector.finish().remarks));
    }
    collector = Collector::new(&options, Some(Vec::new()));
    let text = encoding::decode(parts.read_at(0, usize::MAX)?, collector.remarks());
    let is_decoded = text.is_some();
    parts = Parts::new(Box::new(Cursor::new(text.unwrap_or_default())));
    if is_decoded {
        parts.scan(0, &mut collector)?;
    }
    Ok((parts, collector.finish().remarks))
}

impl Parts {
    fn new(file: Box<dyn Source>) -> Self {
        Self {
            file,
            head: String::new(),
            places: Vec::new(),
            hasher: RandomState::new(),
        }
    }

    /// A file that needs no division.
    pub fn whole(file: Vec<u8>) -> Self {
        let hasher = RandomState::new();
        let place = Place {
            offset: 0,
            len: file.len(),
            skipped_lines: 0,
            hash: hasher.hash_one(file.as_slice()),
        };
        Self {
            file: Box::new(Cursor::new(file)),
            head: String::new(),
            places: vec![place],
            hasher,
        }
    }

    /// Reads one part after the other. A part that has changed since the check is an error.
    pub fn read(&mut self) -> impl Iterator<Item = io::Result<Part>> {
        (0..self.places.len()).map(move |index| self.part(index))
    }

    fn part(&mut self, index: usize) -> io::Result<Part> {
        let Place {
            offset,
            len,
            skipped_lines,
            hash,
        } = self.places[index];
        let users = self.read_at(offset, len)?;
        if self.hasher.hash_one(users.as_slice()) != hash {
            return Err(io::Error::other(CHANGED));
        }
        Ok(Part {
            file: [self.head.as_bytes(), users.as_slice()].concat(),
            skipped_lines,
        })
    }

    /// Returns fewer bytes only at the end of the file.
    fn read_at(&mut self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.file.seek(SeekFrom::Start(offset))?;
        Read::take(&mut self.file, len as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the text from this offset on, and notes the places of its parts. Returns false if the text is not UTF-8.
    fn scan(&mut self, mut offset: u64, collector: &mut Collector<'_>) -> io::Result<bool> {
        let (mut layout, mut first_line) = (None::<Layout>, 1);
        loop {
            let bytes = self.read_at(offset, WINDOW_BYTES)?;
            let is_last = bytes.len() < WINDOW_BYTES;
            let Some(text) = encoding::utf8(&bytes, is_last) else {
                return Ok(false);
            };
            let window = Window {
                text,
                first_line,
                is_last,
            };
            let mut start = 0;
            if layout.is_none() {
                let Some((found, users_start)) = Layout::of(text, collector.remarks()) else {
                    return Ok(true);
                };
                if matches!(found, Layout::Csv(_)) {
                    self.head = format!("{}\n", &text[..users_start]);
                }
                (layout, start) = (Some(found), users_start);
            }
            let next = (layout.as_ref()).and_then(|it| it.read(window, start, collector));
            let line_below_head = Lines::new(&self.head).at(self.head.len());
            for stretch in collector.stretches.iter_mut().flat_map(std::mem::take) {
                self.places.push(Place {
                    offset: offset + stretch.bytes.start as u64,
                    len: stretch.bytes.len(),
                    skipped_lines: stretch.first_line.saturating_sub(line_below_head),
                    hash: self.hasher.hash_one(&bytes[stretch.bytes]),
                });
            }
            let Some(next) = next else {
                return Ok(true);
            };
            let mut lines = window.lines();
            first_line = lines.at(next);
            offset += lines.position as u64;
        }
    }
}
