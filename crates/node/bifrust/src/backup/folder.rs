//! `bifrust backup --data`: opens the folder of a stopped node, and says what its backup would lack.

use anyhow::ensure;
use bifrust_node::{FolderBackup, FolderBackupError, StartError};

use crate::arguments::BackupArguments;
use crate::recover::contents_of;

pub(super) fn open(arguments: &BackupArguments) -> anyhow::Result<FolderBackup> {
    let config = arguments.sources()?.load()?.config;
    let backup = bifrust_node::back_up_folder(&config).map_err(|error| match error {
        // The exit code is the same as for a start with such a folder.
        FolderBackupError::Folder(error) => anyhow::Error::new(StartError::from(error)),
        error => anyhow::Error::new(error),
    })?;
    let folder = config.data.display();
    if !backup.incomplete.is_empty() {
        let lacks = format!(
            "{folder} lacks some or all ranges of: {}",
            contents_of(&backup.incomplete)
        );
        // Rows name their tenant by its number. Without the registry, new tenants would get these numbers.
        ensure!(
            !backup.incomplete.contains(&"registry"),
            "{lacks}; without the tenants, nothing of it can be restored: use the folder of another node"
        );
        ensure!(
            arguments.incomplete,
            "{lacks}; back up a running cluster or the folder of another node, or add --incomplete to save what is there"
        );
        eprintln!("warning: {lacks}; the backup lacks them too");
    }
    if backup.is_shared {
        eprintln!(
            "{folder} is from a node of a cluster: the backup lacks what the other nodes stored without this one"
        );
    }
    if !config.auth.file.exists() {
        eprintln!(
            "there is no users file {}; if the node has another one, name its config with --config",
            config.auth.file.display()
        );
    }
    Ok(backup)
}
