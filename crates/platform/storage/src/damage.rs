//! What happens to a data folder whose synced rows are damaged.
//!
//! ```text
//! DIR/engine, DIR/manifest.json      the rows in use, and the id of the node
//! DIR/damaged/{engine, manifest.json}  the damaged rows, and the id that the node had with them
//! DIR/replaced-N/{engine, manifest.json}  newer rows that gave way to the damaged ones at start N
//! ```
//!
//! A node that has lost rows may have lost its votes and acknowledgements, so it must not take part
//! in its cluster under the same id. Each step here can be interrupted, and one rule makes that safe:
//! while files are set aside, a new engine is only created after a new node id is on disk. The
//! cluster id never changes, so the node can only join the cluster that it was in.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    Engine, FjallConfig, Id, Keyspace, Manifest, OpenError,
    disk::{note_start, request_check, salvage},
    folder::{create_private_folder, make_private, remove_if_present, sync_folder, write_durably},
    manifest::MANIFEST_FILE,
    open_fjall,
    store::ENGINE_FOLDER,
};

#[cfg(test)]
mod tests;

const SET_ASIDE_FOLDER: &str = "damaged";

/// A folder gets this name before it is removed, so that a crash leaves no part of it in use.
const REMOVED_FOLDER: &str = "damaged.removed";

/// Start of the name of a folder with an engine that was used while older files were set aside.
const REPLACED_PREFIX: &str = "replaced-";

/// This file is in the engine's folder from an accepted loss until the rows are mended.
const LOSS_FILE: &str = "loss-accepted";

/// What an operator can do if no other node has the data.
pub(crate) const WAYS_OUT: &str = "restore a backup into an empty folder (`bifrust restore`), or copy the folder and \
     run `bifrust start --accept-data-loss` once to go on without the damaged data, or move the folder away to start \
     empty; see docs/operating/damaged-data.md";

/// What opening a data folder does if synced rows are damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// It fails, and leaves the rows as they are.
    #[default]
    Refuse,
    /// If the folder is shared, it moves the rows aside, and starts empty with a new node id.
    /// Otherwise it fails.
    SetAside,
    /// It drops what is damaged and keeps the node id. Rows that were set aside are put back first.
    AcceptLoss,
}

/// The error for damage that `what` describes.
pub(crate) fn error(what: String) -> OpenError {
    OpenError::Damaged {
        what,
        mend: WAYS_OUT.to_owned(),
    }
}

/// Opens the engine of a locked data folder, and changes the node id in `manifest` if necessary.
/// Also returns whether a loss was accepted, now or earlier, and the rows are not mended yet.
pub(crate) fn open_engine(
    folder: &Path,
    manifest: &mut Manifest,
    keyspaces: &[Keyspace],
    config: &FjallConfig,
    on_damage: OnDamage,
) -> Result<(Box<dyn Engine>, bool), OpenError> {
    let io_error = |error| OpenError::from_io(folder, error);
    let engine = folder.join(ENGINE_FOLDER);
    let start = manifest.incarnation;
    let open = || -> Result<(Box<dyn Engine>, bool), OpenError> {
        let opened = open_fjall(&engine, keyspaces, config.clone())?;
        note_start(&engine, start).map_err(io_error)?;
        let has_loss = engine.join(LOSS_FILE).try_exists().map_err(io_error)?;
        Ok((Box::new(opened), has_loss))
    };
    let aside = SetAside::at(folder);
    // Releases up to 0.5.0 created both with the rights that the umask leaves.
    for path in [&engine, &aside.path()] {
        if let Err(error) = make_private(path) {
            tracing::warn!(%error, "other users may read {}; give it to the node's user", path.display());
        }
    }
    remove_if_present(&folder.join(REMOVED_FOLDER)).map_err(io_error)?;
    let is_set_aside = aside.exists().map_err(io_error)?;
    let has_engine = engine.try_exists().map_err(io_error)?;
    let may_rejoin =
        on_damage == OnDamage::SetAside && manifest.is_replicated() && manifest.cluster_id != Id(0);
    let accepts_loss = on_damage == OnDamage::AcceptLoss;
    if is_set_aside && !may_rejoin && !accepts_loss {
        return Err(error(format!(
            "its files were set aside in {}, and only a start in its cluster can replace them with copies",
            aside.path().display()
        )));
    }
    if !is_set_aside || (may_rejoin && has_engine) {
        if accepts_loss && has_engine {
            request_check(&engine).map_err(io_error)?;
        }
        match open() {
            Err(OpenError::Damaged { what, .. }) if may_rejoin || accepts_loss => {
                tracing::error!("the data folder is damaged: {what}; check the disk");
                aside.take_engine(manifest).map_err(io_error)?;
            }
            opened => return opened,
        }
    }
    if accepts_loss {
        let salvaged = salvage(&aside.engine(), keyspaces, config).map_err(beyond_repair)?;
        aside.put_back(&salvaged, manifest)?;
    } else {
        manifest.node_id = Id::random().map_err(io_error)?;
        manifest.store(folder).map_err(io_error)?;
    }
    open()
}

/// Durably ends the accepted loss of a data folder.
pub(crate) fn note_loss_repaired(folder: &Path) -> io::Result<()> {
    let engine = folder.join(ENGINE_FOLDER);
    remove_if_present(&engine.join(LOSS_FILE))?;
    sync_folder(&engine)
}

fn beyond_repair(error: OpenError) -> OpenError {
    match error {
        OpenError::Damaged { what, .. } => OpenError::Damaged {
            what,
            mend: "--accept-data-loss cannot repair this; restore a backup into an empty folder (`bifrust restore`), \
                   or move the folder away to start empty"
                .to_owned(),
        },
        other => other,
    }
}

/// The damaged files of a data folder, which are kept until other nodes have replaced them.
#[derive(Clone, Debug)]
pub struct SetAside {
    /// The data folder.
    folder: PathBuf,
}

impl SetAside {
    /// The files that are set aside in a data folder, if there are any.
    pub fn find(folder: &Path) -> io::Result<Option<Self>> {
        let aside = Self::at(folder);
        Ok(aside.exists()?.then_some(aside))
    }

    /// The folder with the files.
    pub fn path(&self) -> PathBuf {
        self.folder.join(SET_ASIDE_FOLDER)
    }

    /// The id that the node had with these files.
    pub fn node_id(&self) -> Result<Id, OpenError> {
        let path = self.path().join(MANIFEST_FILE);
        let text = fs::read(&path).map_err(|error| OpenError::from_io(path, error))?;
        Ok(Manifest::parse(&text)?.node_id)
    }

    /// Removes the files for good.
    pub fn remove(&self) -> io::Result<()> {
        let removed = self.folder.join(REMOVED_FOLDER);
        fs::rename(self.path(), &removed)?;
        sync_folder(&self.folder)?;
        fs::remove_dir_all(removed)
    }

    fn at(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
        }
    }

    fn engine(&self) -> PathBuf {
        self.path().join(ENGINE_FOLDER)
    }

    fn exists(&self) -> io::Result<bool> {
        self.engine().try_exists()
    }

    /// Moves the engine out of use, together with the id that the node has with it.
    fn take_engine(&self, manifest: &Manifest) -> io::Result<()> {
        let mut target = self.path();
        if self.exists()? {
            // The copies are not complete, so each of the two engines may have the only copy of a row.
            target.push(format!("{REPLACED_PREFIX}{}", manifest.incarnation));
        }
        create_private_folder(&target)?;
        sync_folder(&self.path())?;
        sync_folder(&self.folder)?;
        manifest.store(&target)?;
        fs::rename(self.folder.join(ENGINE_FOLDER), target.join(ENGINE_FOLDER))?;
        sync_folder(&target)?;
        sync_folder(&self.folder)
    }

    /// Uses the engine in `salvaged` from now on, with the earlier node id.
    fn put_back(&self, salvaged: &Path, manifest: &mut Manifest) -> Result<(), OpenError> {
        let old_id = self.node_id()?;
        let engine = self.folder.join(ENGINE_FOLDER);
        let mut swap = || {
            write_durably(&salvaged.join(LOSS_FILE), &[])?;
            if engine.try_exists()? {
                self.take_engine(manifest)?;
            }
            self.keep_replaced()?;
            manifest.node_id = old_id;
            manifest.store(&self.folder)?;
            fs::rename(salvaged, &engine)?;
            sync_folder(&self.folder)?;
            self.remove()
        };
        swap().map_err(|error| OpenError::from_io(&self.folder, error))
    }

    /// Moves the newer engines to the data folder, where only an operator removes them.
    fn keep_replaced(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.path())?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name();
            if name.to_string_lossy().starts_with(REPLACED_PREFIX) {
                let kept = self.folder.join(name);
                fs::rename(entry.path(), &kept)?;
                tracing::warn!(
                    files = %kept.display(),
                    "this node no longer uses the data that it has stored since it set its damaged files aside; it may \
                     be the only copy of some writes, so remove these files only when the cluster has all that you need"
                );
            }
        }
        sync_folder(&self.folder)
    }
}
