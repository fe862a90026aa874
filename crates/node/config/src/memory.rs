//! One limit for the memory that a node uses beyond its connections, and its division into shares.
//!
//! `limits.memory_limit` bounds caches, memtables and queues together. Each part has a share, in
//! some cases a fixed maximum, and a defined behaviour when it is full:
//!
//! | Part | Share | At most | When it is full |
//! |---|---|---|---|
//! | table blocks (`storage`) | 12/96 | | those not used lately are dropped, and read from disk again |
//! | memtables (`storage`) | 14/96 | 256 MiB | the fullest is flushed; writes wait if flushing lags |
//! | routes of tenants that publish (`dist`) | 5/96 | | those of the largest tenant are dropped, and read for each new topic |
//! | matches (`dist`) | 4/96 | | those not used lately are dropped, and matched again |
//! | key ranges without routes (`dist`) | 1/96 | 64 MiB | some are dropped, and read again |
//! | cached state of persistent sessions (`inbox`) | 8/96 | | those not used lately are dropped, and read again |
//! | commands that wait (`kv`) | 25/96 | 128 MiB a service | refused: the client is told or sends again |
//! | publishes on their way to stores (`mqtt`) | 1/96 | 32 MiB | publishers wait |
//! | publishes between shards (`mqtt`) | 6/96 | 32 MiB a shard | publishers wait |
//! | cached lookups from topics to sessions (`mqtt`) | 4/96 | 32 MiB a shard | all are dropped, and looked up again |
//! | queues of transient sessions (`mqtt`) | 16/96 | | in the fullest, QoS 0 is dropped, others end the session (0x97) |
//!
//! The requests and responses of the HTTP API are not included. Those of tenants can take a further quarter of the limit.
//! Stored messages on their way to clients (`mqtt`) have pools that are sized by the share for queues; clients wait for them in turn.
//! In a cluster, the logs and deferred rows of all replicas (`kv`) can take a further eighth; the rest goes to disk.
//!
//! Also not included: connections and their input and output, live subscriptions, the queues of sinks, the
//! engine's memory while it compacts tables, and the program itself.

use bifrust_os::{kernel_file, machine_memory};

const MIB: u64 = 1 << 20;

/// Smallest limit accepted: below it, the shares are too small to work.
pub const LIMIT_MIN: u64 = 128 * MIB;

/// The default limit where a quarter of the memory is less, unless that would be more than half of the memory.
const DEFAULT_LEAST: u64 = 256 * MIB;

/// Largest default limit, used where a quarter of the memory is more, unless the shards need more. Enough for most
/// nodes; a larger limit must be configured.
const DEFAULT_MOST: u64 = 1024 * MIB;

/// Default limit where the size of the memory is unknown.
const DEFAULT_UNKNOWN: u64 = 768 * MIB;

/// The part of the limit that a shard needs by default. It gives the shard 8 MiB for queues.
const LIMIT_PER_SHARD: u64 = 48 * MIB;

/// Maximum number of shards.
pub(crate) const SHARDS_MAX: u64 = 64;

/// The memory that a thread needs to hash a password (argon2id).
const HASH_BYTES: u64 = 19 * MIB;

/// By default, the threads that hash passwords take at most this part of the memory.
const HASH_PART: u64 = 16;

/// Cgroup v1 shows "no limit" as a number above this.
const NO_LIMIT_V1: u64 = 1 << 60;

const PARTS: u64 = 96;

/// Services with command queues: registry, dist, retain, inbox.
const SERVICES: u64 = 4;

/// The share of each part, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Memory {
    /// The limit for all parts together.
    pub limit: u64,
    /// Cache of table blocks.
    pub blocks: u64,
    /// Memtables of all keyspaces, including those being flushed.
    pub memtables: u64,
    /// Routes of tenants that publish, five ninths, and the cache of the subscriptions that match a
    /// topic.
    pub matches: u64,
    /// Further room for routes in memory, and for the gaps between them.
    pub gaps: u64,
    /// Cache of sessions in use.
    pub sessions: u64,
    /// Queued commands, for each service.
    pub commands: u64,
    /// Publishes on their way to stores, for each connection shard.
    pub stores: u64,
    /// Publishes from other shards, for each connection shard.
    pub mailbox: u64,
    /// Cache of the sessions that match recent topics, for each connection shard.
    pub results: u64,
    /// Queues of transient sessions, for each connection shard.
    pub queues: u64,
}

impl Memory {
    /// Divides `limit` for a node with `shards` connection shards.
    pub fn divide(limit: u64, shards: usize) -> Self {
        let shards = (shards as u64).max(1);
        let part = |parts: u64| limit / PARTS * parts;
        Self {
            limit,
            blocks: part(12),
            memtables: part(14).min(256 * MIB),
            matches: part(9),
            gaps: part(1).min(64 * MIB),
            sessions: part(8),
            commands: (part(25) / SERVICES).min(128 * MIB),
            // A third of a tenant's half of the commands, as each publisher may be ahead by one publish:
            // they wait before anything is refused.
            stores: part(1).min(32 * MIB) / shards,
            mailbox: (part(6) / shards).min(32 * MIB),
            results: (part(4) / shards).min(32 * MIB),
            queues: part(16) / shards,
        }
    }

    /// The room for routes in memory, without what connections add to it.
    pub fn routes(&self) -> u64 {
        self.matches / 9 * 5 + self.gaps
    }
}

/// The default limit: a quarter of the memory that the process may use, but at least 256 MiB, or half of a smaller memory
/// than 512 MiB. It is at most 1 GiB, or 48 MiB for each of up to 64 cores if that is more.
pub fn default_limit() -> u64 {
    Machine::of_process().limit()
}

/// What the process may use, and the defaults that follow from it.
#[derive(Clone, Copy)]
pub(crate) struct Machine {
    cores: u64,
    bytes: Option<u64>,
}

impl Machine {
    pub(crate) fn of_process() -> Self {
        Self {
            cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
            bytes: available(),
        }
    }

    /// The machine with no more memory than `limits.memory_ceiling`, for which 0 means no ceiling.
    pub(crate) fn below(self, ceiling: u64) -> Self {
        let ceiling = (ceiling > 0).then_some(ceiling);
        let bytes = self.bytes.into_iter().chain(ceiling).min();
        Self { bytes, ..self }
    }

    /// A warning if caches and queues alone could take all the memory. The default gets one only if no limit fits.
    pub(crate) fn doubt_about(self, limit: u64) -> Option<String> {
        let bytes = self.bytes.filter(|bytes| *bytes <= limit)?;
        if limit == self.limit() && bytes >= LIMIT_MIN {
            return None;
        }
        Some(format!(
            "allows {} MiB for caches and queues, but the machine, the cgroup or limits.memory_ceiling leaves the whole node only \
             {} MiB; give the node at least twice this limit",
            limit / MIB,
            bytes / MIB
        ))
    }

    pub(crate) fn limit(self) -> u64 {
        let most = DEFAULT_MOST.max(self.cores.min(SHARDS_MAX) * LIMIT_PER_SHARD);
        (self.bytes).map_or(DEFAULT_UNKNOWN, |bytes| {
            (bytes / 4).clamp((bytes / 2).clamp(LIMIT_MIN, DEFAULT_LEAST), most)
        })
    }

    /// The number of shards within a memory limit.
    pub(crate) fn shards(self, limit: u64) -> u64 {
        self.cores.min(limit / LIMIT_PER_SHARD).clamp(1, SHARDS_MAX)
    }

    /// The number of threads for replicas, and that for links.
    pub(crate) fn cluster_threads(self) -> (u64, u64) {
        ((self.cores / 2).clamp(1, 16), (self.cores / 8).clamp(1, 4))
    }

    /// The number of threads that run the queries of one service.
    pub(crate) fn reader_threads(self) -> u64 {
        (self.cores / 4).max(2)
    }

    /// The number of threads that hash passwords.
    pub(crate) fn hashing_threads(self) -> u64 {
        let by_memory = (self.bytes).map_or(u64::MAX, |bytes| bytes / HASH_PART / HASH_BYTES);
        self.cores.min(by_memory).max(1)
    }
}

/// Bytes of memory that this process may use: the machine's memory or the lowest cgroup limit.
pub(crate) fn available() -> Option<u64> {
    let groups = kernel_file("/proc/self/cgroup").unwrap_or_default();
    let files = cgroup_files(&groups);
    let limits = files
        .iter()
        .filter_map(|file| cgroup_limit(&kernel_file, file));
    limits.chain(machine_memory()).min()
}

/// The limit in one of the [`cgroup_files`]. `read` returns the text of a file.
pub(crate) fn cgroup_limit(read: &dyn Fn(&str) -> Option<String>, file: &str) -> Option<u64> {
    // "max" (cgroup v2) does not parse.
    let own: u64 = read(file)?.trim().parse().ok()?;
    // A container does not see the folders of its ancestors, but cgroup v1 names their lowest limit.
    let inherited = file.strip_suffix("limit_in_bytes").and_then(|prefix| {
        let stat = read(&format!("{prefix}stat"))?;
        let mut words = stat.split_ascii_whitespace();
        words.find(|word| *word == "hierarchical_memory_limit")?;
        words.next()?.parse().ok()
    });
    Some(own.min(inherited.unwrap_or(own))).filter(|limit| *limit < NO_LIMIT_V1)
}

/// Files that may hold a memory limit: those of the process's cgroup and of all its ancestors.
pub(crate) fn cgroup_files(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let (root, names): (_, &[_]) = match controllers {
            // Above `memory.high`, the kernel slows the process down.
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            names if names.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        let mut path = path.trim_end_matches('/');
        loop {
            files.extend(names.iter().map(|name| format!("{root}{path}/{name}")));
            match path.rsplit_once('/') {
                Some((above, _)) => path = above,
                None => break,
            }
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_never_more_than_the_limit() {
        for shards in [1, 2, 16, 64] {
            for limit in [LIMIT_MIN, 768 * MIB, 1 << 40] {
                let memory = Memory::divide(limit, shards);
                let of_shards = memory.stores + memory.mailbox + memory.results + memory.queues;
                let sum = memory.blocks
                    + memory.memtables
                    + memory.matches
                    + memory.gaps
                    + memory.sessions
                    + memory.commands * SERVICES
                    + of_shards * shards as u64;
                assert!(sum <= limit, "{sum} of {limit} with {shards} shards");
                assert!(memory.stores * shards as u64 <= memory.commands / 2 / 2);
            }
        }
    }

    #[test]
    fn a_cgroup_and_those_above_it_are_asked() {
        assert_eq!(
            cgroup_files("0::/a\n"),
            [
                "/sys/fs/cgroup/a/memory.max",
                "/sys/fs/cgroup/a/memory.high",
                "/sys/fs/cgroup/memory.max",
                "/sys/fs/cgroup/memory.high"
            ]
        );
        assert_eq!(
            cgroup_files("5:cpu,memory:/x\n4:pids:/x\n"),
            [
                "/sys/fs/cgroup/memory/x/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes"
            ]
        );
        assert!(cgroup_files("nonsense").is_empty());
    }

    #[test]
    fn the_machine_says_how_much_it_has() {
        assert!((LIMIT_MIN..=SHARDS_MAX * LIMIT_PER_SHARD).contains(&default_limit()));
    }

    #[test]
    fn each_service_has_a_reader_for_every_four_cores_and_at_least_two() {
        let readers = |cores| Machine { bytes: None, cores }.reader_threads();
        assert_eq!([1, 2, 11, 12, 32, 128].map(readers), [2, 2, 2, 3, 8, 32]);
    }

    #[test]
    fn defaults_follow_memory_as_well_as_cores() {
        for (cores, mib, expected) in [
            (96, 2 << 10, (512, 10, 6)),
            (96, 256 << 10, (3072, 64, 96)),
            (8, 16 << 10, (1024, 8, 8)),
            (1, 512, (256, 1, 1)),
            (1, 384, (192, 1, 1)),
            (1, 256, (128, 1, 1)),
            (1, 200, (128, 1, 1)),
        ] {
            let machine = Machine {
                cores,
                bytes: Some(mib * MIB),
            };
            let (limit, threads) = (machine.limit(), machine.hashing_threads());
            let shards = machine.shards(limit);
            assert_eq!((limit / MIB, shards, threads), expected);
            assert!(Memory::divide(limit, shards as usize).queues >= 8 * MIB);
        }
    }
}
