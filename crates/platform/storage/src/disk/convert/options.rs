//! Updates the stored options of keyspaces. The engine reads the options of an existing keyspace only from its folder,
//! and has no function to change them.

use std::path::Path;

use fjall::SeqNo;
use lsm_tree::{AbstractTree as _, Guard as _, SequenceNumberCounter};

use crate::disk::compactions::{IDLE_FLUSHED_TABLES, IDLE_SHIFT};
use crate::disk::{SCANNED_BLOCK_BYTES, TABLE_BYTES, sealing::UNLIMITED};

/// The engine keeps the options of all keyspaces in a tree of their own. A key is `c`, the id of the keyspace, and the
/// name of the option.
const FOLDER: &str = "keyspaces/0";
const PREFIX: &[u8] = b"c";
const MEMTABLE_SIZE: &[u8] = b"max_memtable_size";
const TABLE_SIZE: &[u8] = b"leveled_target_size";
const FLUSHED_TABLES: &[u8] = b"leveled_l0_threshold";
const FILTER_PARTITIONS: &[u8] = b"filter_block_partitioning_policy";
const INDEX_PARTITIONS: &[u8] = b"index_block_partitioning_policy";
const INDEX_COMPRESSION: &[u8] = b"index_block_compression_policy";
const BLOCK_SIZE: &[u8] = b"data_block_size_policy";

/// A list with the one value `true`, which then holds for all levels.
const ON_ALL_LEVELS: [u8; 2] = [1, 1];

/// A list with the one value `Lz4`.
const LZ4_ON_ALL_LEVELS: [u8; 2] = [1, 1];

/// The real table size for a stored one, which is shifted unless the engine has compacted the keyspace so far.
fn table_bytes_of(stored: &[u8]) -> u64 {
    match stored.try_into().map_or(TABLE_BYTES, u64::from_le_bytes) {
        bytes if bytes < 1 << 30 => bytes,
        bytes => bytes >> IDLE_SHIFT,
    }
}

/// The table size with which a keyspace was created. The oldest folders have tables of 64 MiB, which the leveled strategy
/// could not merge if it expected smaller ones.
pub(in crate::disk) fn leveled_table_bytes(rows: &fjall::Keyspace) -> u64 {
    let options = rows.config.compaction_strategy.get_config();
    let size = options.iter().find(|(name, _)| name[..] == *TABLE_SIZE);
    size.map_or(TABLE_BYTES, |(_, stored)| table_bytes_of(stored))
}

/// Keeps the engine in `folder` from compacting, lifts its limits for memtables, turns on partitioned filters for large
/// tables, and makes the indexes of scanned keyspaces small. Existing tables stay as they are until their next compaction.
pub(in crate::disk) fn update_options(folder: &Path) -> fjall::Result<()> {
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
        } else if let Some(keyspace) = key.strip_suffix(TABLE_SIZE) {
            let table_bytes = table_bytes_of(&value);
            let size = table_bytes << IDLE_SHIFT;
            wanted.push((key.to_vec(), size.to_le_bytes().to_vec()));
            wanted.push((
                [keyspace, FLUSHED_TABLES].concat(),
                vec![IDLE_FLUSHED_TABLES],
            ));
            if table_bytes != TABLE_BYTES {
                wanted.push((
                    [keyspace, FILTER_PARTITIONS].concat(),
                    ON_ALL_LEVELS.to_vec(),
                ));
            }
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
    use std::sync::Arc;

    use fjall::{AbstractTree as _, Database, KeyspaceCreateOptions, compaction::Leveled};
    use lsm_tree::compaction::CompactionStrategy as _;

    use super::{TABLE_BYTES, leveled_table_bytes};
    use crate::disk::{Disk, compactions::idle_strategy};
    use crate::{Engine as _, FjallConfig, Keyspace, Read as _, WriteBatch};

    const QUEUES: Keyspace = Keyspace("test.queues");

    #[test]
    fn the_engine_compacts_no_folder_from_its_first_start_on() {
        for earlier_bytes in [None, Some(TABLE_BYTES), Some(64 << 20)] {
            let folder = tempfile::tempdir().unwrap();
            if let Some(bytes) = earlier_bytes {
                let db = Database::builder(folder.path()).open().unwrap();
                let leveled = Arc::new(Leveled::default().with_table_target_size(bytes));
                let options = || KeyspaceCreateOptions::default().compaction_strategy(leveled);
                db.keyspace(QUEUES.0, options).unwrap();
            }
            let table_bytes = earlier_bytes.unwrap_or(TABLE_BYTES);
            for _start in 0..2 {
                let disk = Disk::open(folder.path(), &[QUEUES], &FjallConfig::default()).unwrap();
                let rows = &disk.tables.all[0].rows;
                let in_use = rows.config.compaction_strategy.get_config();
                assert_eq!(in_use, idle_strategy(table_bytes).get_config());
                assert_eq!(leveled_table_bytes(rows), table_bytes);
            }
        }
    }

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
