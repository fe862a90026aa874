//! Restores a backup into the data folder of a node that is not running.

use std::io::Read;
use std::sync::{Arc, OnceLock};

use bifrust_kv::backup::{self, Header, Totals};
use bifrust_providers::{UserFile, UserFileError};
use bifrust_storage::{FatalHandler, Manifest, Restoring, StorageError, Store};

use crate::config::Config;
use crate::conversion::restored::{RestoredRights, WithoutRules, for_each_item};
use crate::start::{keyspaces, service_keyspaces, storage_config};

/// The result of a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The header of the backup.
    pub backup: Header,
    /// The number of rows and bytes restored.
    pub totals: Totals,
    /// The new node.
    pub node: Manifest,
    /// What happened to the users in the backup.
    pub users: Users,
    /// Names the objects of tenants whose secrets the configured keys cannot decrypt.
    pub warnings: Vec<String>,
    /// The users and authorities without rules in a backup of release 0.5.0 or earlier.
    pub without_rules: Vec<WithoutRules>,
}

/// What happened to the users in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Users {
    /// They were written to the configured users file.
    Restored,
    /// The users file already existed and was left unchanged.
    Kept,
    /// The backup has no users file.
    None,
}

/// Why a backup was not restored. The data folder is as empty as before; a users file may have been
/// written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] bifrust_storage::OpenError),
    /// The backup is invalid, or its rows could not be written.
    #[error(transparent)]
    Backup(#[from] backup::RestoreError),
    /// The users file cannot be written.
    #[error("nothing was restored, because the users file cannot be written: {0}")]
    Users(#[from] UserFileError),
    /// The disk failed.
    #[error("{0}")]
    Disk(String),
}

/// Restores a backup into the configured data folder, which must be empty or missing, as a new
/// node. The folder becomes valid only after the whole backup was read, checked and synced. `told`
/// is called regularly with the progress. With `all_topics`, the users and authorities without rules
/// in a backup of release 0.5.0 or earlier get what an upgrade with this config would give them.
pub fn restore(
    config: &Config,
    from: &mut dyn Read,
    all_topics: bool,
    told: impl FnMut(Totals),
) -> Result<Restored, RestoreError> {
    let failure = Arc::new(OnceLock::new());
    let mut storage = storage_config(config);
    let heard = failure.clone();
    storage.on_fatal = FatalHandler::new(move |message| {
        let _ = heard.set(message.to_owned()); // later failures follow from the first
    });
    let fill = || {
        let file = UserFile::new(&config.auth.file);
        let restoring = Restoring::begin(storage, &keyspaces(), &file.all_names())?;
        let services = service_keyspaces();
        let (backup, totals) = backup::restore(from, restoring.store(), &services, told)?;
        record_rollback(restoring.store()).map_err(backup::RestoreError::from)?;
        let had_key = config.auth.had_deny_without_rules;
        let mut rights = RestoredRights::settle(restoring.store(), all_topics, had_key)
            .map_err(backup::RestoreError::from)?;
        // The users are written before the folder becomes valid: the node must not serve without
        // them.
        let users = match &backup.users {
            None => Users::None,
            Some(text) if rights.make_users_file(&file, text)? => Users::Restored,
            Some(_) => Users::Kept,
        };
        let warnings =
            unreadable_objects(config, restoring.store()).map_err(backup::RestoreError::from)?;
        let node = restoring.finish()?;
        Ok(Restored {
            backup,
            totals,
            node,
            users,
            warnings,
            without_rules: rights.without_rules,
        })
    };
    let restored: Result<_, RestoreError> = fill();
    restored.map_err(|error| match failure.get() {
        Some(message) => RestoreError::Disk(message.clone()),
        None => error,
    })
}

/// The ranges in the backup of a cluster are from slightly different moments, and clients are ahead of any backup.
fn record_rollback(store: &Store) -> Result<(), StorageError> {
    store.write_unsynced(bifrust_registry::record_restore(store.read())?)
}

fn unreadable_objects(config: &Config, store: &Store) -> Result<Vec<String>, StorageError> {
    let mut warnings = Vec::new();
    let keyring = crate::self_service::keyring(config)
        .map_err(|why| warnings.push(why))
        .unwrap_or_default();
    for_each_item(store, |target, item| {
        warnings.extend(item.object().and_then(|it| keyring.warning(&target, it)));
    })?;
    Ok(warnings)
}
