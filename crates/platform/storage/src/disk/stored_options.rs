//! Updates the options that earlier releases have stored. The engine reads the options of an existing keyspace only from
//! its folder, and has no function to change them.

use std::path::Path;

use fjall::SeqNo;
use lsm_tree::{AbstractTree as _, Guard as _, SequenceNumberCounter};

use super::{TABLE_BYTES, sealing::UNLIMITED};

/// The engine keeps the options of all keyspaces in a tree of their own. A key is `c`, the id of the keyspace, and the
/// name of the option.
const FOLDER: &str = "keyspaces/0";
const PREFIX: &[u8] = b"c";
const MEMTABLE_SIZE: &[u8] = b"max_memtable_size";
const TABLE_SIZE: &[u8] = b"leveled_target_size";
const FILTER_PARTITIONS: &[u8] = b"filter_block_partitioning_policy";

/// A list with the one value `true`, which then holds for all levels.
const ON_ALL_LEVELS: [u8; 2] = [1, 1];

/// Lifts the limits for memtables of the closed engine in `folder`, and turns on partitioned filters for large tables.
pub(super) fn update(folder: &Path) -> fjall::Result<()> {
    let path = folder.join(FOLDER);
    if !path.join("current").try_exists()? {
        return Ok(());
    }
    let seqnos = SequenceNumberCounter::default();
    let options = lsm_tree::Config::new(path, seqnos.clone(), seqnos.clone()).open()?;
    seqnos.set(options.get_highest_seqno().map_or(0, |last| last + 1));
    let mut wanted = Vec::new();
    for option in options.prefix(PREFIX, SeqNo::MAX, None) {
        let (key, value) = option.into_inner()?;
        if key.ends_with(MEMTABLE_SIZE) {
            wanted.push((key.to_vec(), UNLIMITED.to_le_bytes().to_vec()));
        } else if let Some(keyspace) = key.strip_suffix(TABLE_SIZE)
            && value[..] != TABLE_BYTES.to_le_bytes()
        {
            wanted.push((
                [keyspace, FILTER_PARTITIONS].concat(),
                ON_ALL_LEVELS.to_vec(),
            ));
        }
    }
    for (key, value) in wanted {
        if options.get(&key, SeqNo::MAX)?.as_deref() != Some(&value[..]) {
            options.insert(key, value, seqnos.next());
        }
    }
    if options.active_memtable().is_empty() {
        return Ok(());
    }
    Ok(options.flush_active_memtable(0)?)
}

#[cfg(test)]
mod tests {
    use fjall::{AbstractTree as _, Database, KeyspaceCreateOptions};

    use super::super::Disk;
    use crate::{Engine as _, FjallConfig, Keyspace, Read as _, WriteBatch};

    const QUEUES: Keyspace = Keyspace("test.queues");

    #[test]
    fn the_filters_of_a_queue_do_not_stay_in_memory() {
        for is_of_earlier_release in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            if is_of_earlier_release {
                let db = Database::builder(folder.path()).open().unwrap();
                db.keyspace(QUEUES.0, KeyspaceCreateOptions::default)
                    .unwrap();
            }
            let config = FjallConfig {
                messages: vec![QUEUES],
                ..FjallConfig::default()
            };
            let disk = Disk::open(folder.path(), &[QUEUES], &config).unwrap();
            let mut keys = (0..5_000_u32).map(u32::to_be_bytes);
            let mut batch = WriteBatch::new();
            (keys.clone()).for_each(|key| batch.put(QUEUES, key.to_vec(), "x"));
            disk.write(batch).unwrap();
            let table = &disk.tables.all[0];
            table.write_marker().unwrap();
            while !table.flush().unwrap() {}
            assert_eq!(table.rows.tree.pinned_filter_size(), 0);
            assert!(keys.all(|key| disk.get(QUEUES, &key).unwrap().is_some()));
        }
    }
}
