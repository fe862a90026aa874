//! Updates the options that earlier releases have stored. The engine reads the options of an existing keyspace only from
//! its folder, and has no function to change them.

use std::path::Path;

use fjall::SeqNo;
use lsm_tree::{AbstractTree as _, Guard as _, SequenceNumberCounter};

use super::{SCANNED_BLOCK_BYTES, TABLE_BYTES, sealing::UNLIMITED};

/// The engine keeps the options of all keyspaces in a tree of their own. A key is `c`, the id of the keyspace, and the
/// name of the option.
const FOLDER: &str = "keyspaces/0";
const PREFIX: &[u8] = b"c";
const MEMTABLE_SIZE: &[u8] = b"max_memtable_size";
const TABLE_SIZE: &[u8] = b"leveled_target_size";
const FILTER_PARTITIONS: &[u8] = b"filter_block_partitioning_policy";
const INDEX_PARTITIONS: &[u8] = b"index_block_partitioning_policy";
const INDEX_COMPRESSION: &[u8] = b"index_block_compression_policy";
const BLOCK_SIZE: &[u8] = b"data_block_size_policy";

/// A list with the one value `true`, which then holds for all levels.
const ON_ALL_LEVELS: [u8; 2] = [1, 1];

/// A list with the one value `Lz4`.
const LZ4_ON_ALL_LEVELS: [u8; 2] = [1, 1];

/// Lifts the limits for memtables of the closed engine in `folder`, turns on partitioned filters for large tables, and
/// makes the indexes of scanned keyspaces small. Existing tables stay as they are until their next compaction.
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
        } else if let Some(keyspace) = key.strip_suffix(INDEX_PARTITIONS)
            && value[..] != ON_ALL_LEVELS
        {
            // Only scanned keyspaces had whole indexes.
            let block_size = [&[1][..], &SCANNED_BLOCK_BYTES.to_le_bytes()].concat();
            let changes = [
                (INDEX_PARTITIONS, ON_ALL_LEVELS.to_vec()),
                (INDEX_COMPRESSION, LZ4_ON_ALL_LEVELS.to_vec()),
                (BLOCK_SIZE, block_size),
            ];
            wanted.extend(changes.map(|(name, value)| ([keyspace, name].concat(), value)));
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
    fn few_long_keys_of_routes_stay_in_memory() {
        const ROUTES: Keyspace = Keyspace("test.routes");
        let key = |row: u8| vec![row; 4_000];
        for is_of_earlier_release in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            if is_of_earlier_release {
                let db = Database::builder(folder.path()).open().unwrap();
                let rows = (db.keyspace(ROUTES.0, KeyspaceCreateOptions::default)).unwrap();
                rows.insert(key(0), "x").unwrap();
                rows.rotate_memtable_and_wait().unwrap();
            }
            let config = FjallConfig {
                scanned: vec![ROUTES],
                ..FjallConfig::default()
            };
            let disk = Disk::open(folder.path(), &[ROUTES], &config).unwrap();
            let mut batch = WriteBatch::new();
            (u8::from(is_of_earlier_release)..200).for_each(|row| batch.put(ROUTES, key(row), "x"));
            disk.write(batch).unwrap();
            let table = &disk.tables.all[0];
            table.write_marker().unwrap();
            while !table.flush().unwrap() {}
            let has_all = || (0..200).all(|row| disk.get(ROUTES, &key(row)).unwrap().is_some());
            assert!(has_all());
            table.rows.major_compact().unwrap();
            assert!(has_all());
            let pinned = table.rows.tree.pinned_block_index_size();
            assert!(pinned < 180_000, "{pinned}");
            disk.check().unwrap();
        }
    }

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
