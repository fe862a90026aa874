//! Opens the destination of `bifrust backup`.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::path::Path;

use anyhow::{Context as _, ensure};
use bifrust_backup_store::{
    BackupStore, Error, Identities, Location, PartialFile, Upload, decrypt,
};
use bifrust_kv::backup::{ReadError, Reader};

use super::stored::{User, open_store};
use crate::arguments::BackupArguments;
use crate::signals;

pub(super) struct Target {
    pub(super) upload: Box<dyn Upload>,
    /// The bucket and the name from which the backup is read back.
    pub(super) object: Option<(BackupStore, String)>,
}

pub(super) fn open(to: &Location, arguments: &BackupArguments) -> anyhow::Result<Target> {
    let (upload, object): (Box<dyn Upload>, _) = match to {
        Location::Local(path) if path == Path::new("-") => {
            ensure!(
                !io::stdout().is_terminal(),
                "stdout is a terminal, which would damage the backup; redirect it to a file, and run `docker exec` or \
                 `kubectl exec` without -t, or `docker compose exec` with -T"
            );
            (Box::new(Stdout), None)
        }
        Location::Local(path) => (Box::new(open_file(path)?), None),
        Location::Bucket { .. } => {
            let (folder, name) = to
                .split_name()
                .with_context(|| format!("{to} is a folder; add a name for the backup"))?;
            // An upload that is not aborted costs money until a lifecycle rule deletes it.
            let wishes = signals::of_server().context("could not register signal handlers")?;
            let store = open_store(&folder, || arguments.sources(), User(Some(wishes)))?;
            let upload = store.upload(&name).with_context(|| folder.to_string())?;
            (upload, Some((store, name)))
        }
    };
    Ok(Target { upload, object })
}

fn open_file(path: &Path) -> anyhow::Result<PartialFile> {
    let name = path.display();
    path.file_name().context("--to names no file")?;
    // An existing device, for example, must not be replaced by a file.
    let is_free = fs::metadata(path).map_or(true, |found| found.is_file());
    ensure!(
        is_free,
        "{name} exists and is not a file; --to - writes to stdout"
    );
    if let Ok(old) = File::open(path)
        && old.metadata().is_ok_and(|it| it.len() > 0)
        && let Ok(mut unencrypted) = decrypt(Box::new(old), &Identities::default())
        && matches!(Reader::begin(&mut unencrypted), Err(ReadError::Foreign))
    {
        eprintln!("warning: {name} exists and is not a backup; the new backup replaces it");
    }
    Ok(PartialFile::create(path)?)
}

struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

impl Upload for Stdout {
    fn finish(mut self: Box<Self>) -> Result<(), Error> {
        Ok(self.flush()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_file_is_not_replaced_by_one() {
        let folder = tempfile::tempdir().unwrap();
        let [socket, inner] = ["socket", "folder"].map(|name| folder.path().join(name));
        std::os::unix::net::UnixListener::bind(&socket).unwrap();
        fs::create_dir(&inner).unwrap();
        for path in [socket, inner.join(".."), inner] {
            assert!(open_file(&path).is_err(), "{path:?}");
        }
    }
}
