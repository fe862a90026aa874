//! The size of a backup and its first and last bytes, which show whether the target returns what it was given.

use std::io::{self, Read, Seek, SeekFrom, Write};

use crate::error::Error;
use crate::store::Upload;

const END_BYTES: usize = 1024;

/// What is compared of a stored file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    bytes: u64,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Ends {
    pub(crate) fn read(mut input: impl Read + Seek) -> io::Result<Self> {
        let bytes = input.seek(SeekFrom::End(0))?;
        let length = bytes.min(END_BYTES as u64);
        let mut read_at = |position: u64| -> io::Result<Vec<u8>> {
            let mut end = vec![0; length as usize];
            input.seek(SeekFrom::Start(position))?;
            input.read_exact(&mut end)?;
            Ok(end)
        };
        let (first, last) = (read_at(0)?, read_at(bytes - length)?);
        Ok(Self { bytes, first, last })
    }

    fn append(&mut self, more: &[u8]) {
        self.bytes += more.len() as u64;
        let room = END_BYTES - self.first.len();
        self.first.extend(more.iter().take(room));
        self.last
            .extend_from_slice(&more[more.len().saturating_sub(END_BYTES)..]);
        let surplus = self.last.len().saturating_sub(END_BYTES);
        self.last.drain(..surplus);
    }
}

/// An upload that remembers its [`Ends`].
pub(crate) struct Recorder {
    upload: Box<dyn Upload>,
    ends: Ends,
}

impl Recorder {
    pub(crate) fn new(upload: Box<dyn Upload>) -> Self {
        let ends = Ends::default();
        Self { upload, ends }
    }

    pub(crate) fn finish(self) -> Result<Ends, Error> {
        self.upload.finish()?;
        Ok(self.ends)
    }
}

impl Write for Recorder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.upload.write(bytes)?;
        self.ends.append(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.upload.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_that_were_written_are_those_that_are_read() {
        for size in [0, 5, END_BYTES, END_BYTES + 1, 5000] {
            let file: Vec<_> = (0..size).map(|it| (it % 251) as u8).collect();
            for step in [1, 700, 3000] {
                let mut written = Ends::default();
                for chunk in file.chunks(step) {
                    written.append(chunk);
                }
                assert_eq!(Ends::read(io::Cursor::new(&file)).unwrap(), written);
            }
        }
    }
}
