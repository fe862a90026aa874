//! Watches how long syncs of the disk take while a range is measured on it.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Length of the file from the start, like that of a journal.
const FILE_BYTES: u64 = 64 << 20;

/// One write to the file.
const WRITE: [u8; 4096] = [b'x'; 4096];

/// A file on the same disk that is written and synced all the time. Dropping this ends it.
pub(crate) struct Disk {
    longest: Arc<Mutex<Duration>>,
}

impl Disk {
    pub(crate) fn start() -> io::Result<Self> {
        let longest = Arc::default();
        let file = tempfile::tempfile()?;
        file.set_len(FILE_BYTES)?;
        let told = Arc::downgrade(&longest);
        std::thread::spawn(move || {
            if let Err(error) = sync_on(file, &told) {
                eprintln!("stopped watching the disk: {error}");
            }
        });
        Ok(Self { longest })
    }

    /// Longest sync since the last call, in milliseconds.
    pub(crate) fn mark(&self) -> f64 {
        let mut longest = self.longest.lock();
        std::mem::take(&mut *longest).as_secs_f64() * 1e3
    }
}

fn sync_on(mut file: File, longest: &Weak<Mutex<Duration>>) -> io::Result<()> {
    while let Some(longest) = longest.upgrade() {
        if file.stream_position()? >= FILE_BYTES {
            file.rewind()?;
        }
        file.write_all(&WRITE)?;
        let begun = Instant::now();
        file.sync_data()?;
        let took = begun.elapsed();
        let mut longest = longest.lock();
        *longest = took.max(*longest);
        drop(longest);
        std::thread::sleep(Duration::from_secs(1) / crate::STEADY as u32);
    }
    Ok(())
}
