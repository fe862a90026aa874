//! Checks that no row and no used quota remains after all devices have left.

use std::ops::Bound::{self, Unbounded};
use std::sync::Arc;

use bifrust_sim_kv::{Broken, Kind, World};
use bifrust_storage::{
    Direction, Engine, Journaled, Keyspace, Read, Rows, StorageError, Store, WriteBatch,
};
use bifrust_usage::{Level, Levels};
use bytes::Bytes;

use super::tenants::TENANTS;
use crate::program::Program;

/// The nodes that may have a lease on a range of routes. These rows belong to no tenant.
const ROSTERS: Keyspace = Keyspace("dist_nodes");

pub(super) fn check(programs: &[Option<Program>], world: &World) -> Result<(), Broken> {
    for service in [Kind::Inbox, Kind::Dist, Kind::Retain] {
        world.check_replicas(service, |rows| check_rows(service, rows))?;
    }
    for program in programs.iter().flatten() {
        for tenant in &TENANTS {
            let tenant = program
                .registry
                .known(&tenant.name())
                .expect("all nodes are ready");
            let used = program.usage.on_this_node(tenant.number);
            let node = program.running.node;
            check_levels(&format!("tenant {} on node {node}", tenant.name), used)?;
        }
    }
    Ok(())
}

fn check_rows(service: Kind, rows: &dyn Read) -> Result<(), Broken> {
    for keyspace in service.keyspaces().iter().filter(|it| **it != ROSTERS) {
        if let Some(row) = rows
            .range(*keyspace, Unbounded, Unbounded, Direction::Forward)
            .next()
        {
            return Err(("no row remains", format!("{keyspace:?} has {row:?}")));
        }
    }
    Ok(())
}

fn check_levels(account: &str, used: Levels) -> Result<(), Broken> {
    match Level::ALL.iter().find(|it| used[**it] != 0) {
        Some(level) => Err((
            "no used quota remains",
            format!("{account} has {} {}", used[*level], level.name()),
        )),
        None => Ok(()),
    }
}

/// A store in which the services can count the rows of a simulated disk.
pub(crate) fn store_over(disk: &Arc<Journaled>) -> Store {
    Store::over(DiskView(disk.clone()))
}

/// Leaves the syncs of a disk to the simulation.
struct DiskView(Arc<Journaled>);

impl Read for DiskView {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        self.0.range(ks, start, end, direction)
    }
}

impl Engine for DiskView {
    fn write(&self, _: WriteBatch) -> Result<(), StorageError> {
        unreachable!("services write through their ranges")
    }

    fn sync(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.0.snapshot()
    }

    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_in_any_keyspace_of_tenants_is_found() {
        for service in [Kind::Inbox, Kind::Dist, Kind::Retain] {
            for keyspace in service.keyspaces() {
                let (disk, mut batch) = (Journaled::new(service.keyspaces()), WriteBatch::new());
                assert!(check_rows(service, &disk).is_ok());
                batch.put(*keyspace, vec![1], vec![1]);
                disk.write(batch).unwrap();
                assert_eq!(check_rows(service, &disk).is_ok(), *keyspace == ROSTERS);
            }
        }
    }

    #[test]
    fn a_level_above_or_below_zero_is_found() {
        assert!(check_levels("a", Levels::default()).is_ok());
        for level in Level::ALL {
            for amount in [-1, 1] {
                assert!(check_levels("a", [(*level, amount)].into()).is_err());
            }
        }
    }
}
