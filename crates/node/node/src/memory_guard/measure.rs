//! Finds out how much memory the process uses, and how much it could use before the kernel kills it.
//!
//! The ceiling is the process's own use plus the room in its fullest cgroup, or on the machine. For a process that is alone
//! in a container, that is about the container's limit. Other processes lower the ceiling but do not count as the node's
//! use, so a small node in a large cgroup that is nearly full is not low on memory. Swap space does not count: the kernel
//! may never use it, and a node that swaps is too slow to serve.

use bifrust_config::internal;

/// An estimate of the kernel's memory for one idle connection: socket, file, inode and epoll entry.
const SOCKET_BYTES: u64 = 4 << 10;

/// The lines of `memory.stat` that count memory which the kernel cannot drop. The usage minus the file cache would not
/// do: it includes cached directory entries, and the kernel updates the two figures at different times.
const PINNED_V1: &[&str] = &["total_rss", "total_shmem"];
const PINNED_V2: &[&str] = &[
    "anon",
    "shmem",
    "sock",
    "kernel_stack",
    "pagetables",
    "percpu",
    "slab_unreclaimable",
];

/// Returns the text of a file.
pub(super) type Reader<'a> = &'a dyn Fn(&str) -> Option<String>;

/// One measurement, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The process and its sockets.
    pub(super) used: u64,
    /// The part of that in the buffers of sockets.
    pub(super) buffered: u64,
    pub(super) ceiling: Option<u64>,
    pub(super) connections: usize,
}

/// `limit_files` may hold the limits of the process's cgroup and of its ancestors.
pub(super) fn measure(
    read: Reader<'_>,
    limit_files: &[String],
    configured: Option<u64>,
    connections: usize,
    buffered: u64,
) -> Sample {
    let status = read("/proc/self/status").unwrap_or_default();
    let kib = field(&status, "RssAnon:").or_else(|| field(&status, "VmRSS:"));
    let sockets = connections as u64 * SOCKET_BYTES;
    let used = kib.unwrap_or(0) * 1024 + sockets + buffered;
    let of_cgroups = limit_files.iter().filter_map(|file| {
        let limit = internal::cgroup_limit(read, file)?;
        let room = limit.saturating_sub(pinned(read, file, sockets).unwrap_or(used));
        Some(limit.min(used + room))
    });
    let available_kib = read("/proc/meminfo").and_then(|text| field(&text, "MemAvailable:"));
    let of_machine = available_kib.map(|kib| used + kib * 1024);
    Sample {
        used,
        buffered,
        ceiling: of_cgroups.chain(of_machine).chain(configured).min(),
        connections,
    }
}

/// The memory that the kernel cannot drop, in the cgroup with this limit and in its descendants.
fn pinned(read: Reader<'_>, limit_file: &str, sockets: u64) -> Option<u64> {
    let (folder, limit_name) = limit_file.rsplit_once('/')?;
    let stat = read(&format!("{folder}/memory.stat"))?;
    // The kernel counts open sockets together with caches, so only the sockets' estimated part of that figure is added.
    let (names, mixed) = if limit_name == "memory.limit_in_bytes" {
        let text = read(&format!("{folder}/memory.kmem.usage_in_bytes"));
        (PINNED_V1, text.and_then(|text| text.trim().parse().ok()))
    } else {
        (PINNED_V2, field(&stat, "slab_reclaimable"))
    };
    let parts = names.iter().filter_map(|name| field(&stat, name));
    Some(parts.reduce(u64::saturating_add)? + sockets.min(mixed.unwrap_or(0)))
}

/// The number in the line that begins with this word.
pub(super) fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().filter(|word| *word == name)?;
        words.next()?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ceiling in MiB of a process with 86 MiB, 4 MiB of sockets and 10 MiB in their buffers. In the files, `7M` stands for 7 MiB.
    fn ceiling(files: &[(&str, &str)], configured: Option<u64>) -> Option<u64> {
        let status = [(
            "/proc/self/status",
            "VmRSS:\t999999 kB\nRssAnon:\t 88064 kB\n",
        )];
        let expand = |word: &str| match word.trim_end().strip_suffix('M') {
            Some(mib) => format!("{}\n", mib.parse::<u64>().unwrap() << 20),
            None => word.to_owned(),
        };
        let read = |path: &str| {
            let (_, text) = files.iter().chain(&status).find(|file| file.0 == path)?;
            Some(text.split_inclusive(' ').map(expand).collect())
        };
        let limits = [
            "a/b/memory.max",
            "a/b/memory.high",
            "a/memory.max",
            "v1/memory.limit_in_bytes",
        ];
        let sample = measure(
            &read,
            &limits.map(String::from),
            configured.map(|mib| mib << 20),
            1024,
            10 << 20,
        );
        assert_eq!(sample.used, 100 << 20);
        sample.ceiling.map(|bytes| bytes >> 20)
    }

    #[test]
    fn caches_of_files_and_directories_take_no_room() {
        let stat = "anon_thp 50M anon 86M file 300M shmem 12M sock 10M slab_reclaimable 90M";
        assert_eq!(
            ceiling(
                &[("a/b/memory.max", "512M"), ("a/b/memory.stat", stat)],
                None
            ),
            Some(500)
        );
        let v1 = [
            ("v1/memory.limit_in_bytes", "512M"),
            (
                "v1/memory.stat",
                "rss 1M total_cache 300M total_rss 86M total_shmem 12M",
            ),
            ("v1/memory.kmem.usage_in_bytes", "90M"),
        ];
        assert_eq!(ceiling(&v1, None), Some(510));
    }

    #[test]
    fn the_cgroup_with_the_least_room_counts() {
        for (parent, expected) in [
            ("anon 1000M", 512),
            ("anon 7800M", 300),
            ("anon 8001M", 100),
        ] {
            let files = [
                ("a/b/memory.high", "512M"),
                ("a/memory.max", "8000M"),
                ("a/memory.stat", parent),
            ];
            assert_eq!(ceiling(&files, None), Some(expected));
        }
    }

    #[test]
    fn the_setting_applies_unless_a_cgroup_allows_less() {
        let unlimited = [
            ("a/memory.max", "max\n"),
            ("v1/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(ceiling(&unlimited, None), None);
        assert_eq!(ceiling(&unlimited, Some(300)), Some(300));
        assert_eq!(ceiling(&[("a/memory.max", "200M")], Some(300)), Some(200));
    }

    #[test]
    fn swap_space_does_not_count() {
        let meminfo = ("/proc/meminfo", "SwapFree: 102400 kB");
        for limit in ["a/memory.max", "v1/memory.limit_in_bytes"] {
            assert_eq!(ceiling(&[meminfo, (limit, "200M")], None), Some(200));
        }
    }

    #[test]
    fn the_limit_of_a_hidden_parent_counts_on_cgroup_v1() {
        let files = [
            ("v1/memory.limit_in_bytes", "9223372036854771712\n"),
            (
                "v1/memory.stat",
                "hierarchical_memory_limit 300M total_rss 100M",
            ),
        ];
        assert_eq!(ceiling(&files, None), Some(300));
    }

    #[test]
    fn the_ceiling_never_exceeds_the_limit() {
        let files = [("a/memory.max", "200M"), ("a/memory.stat", "anon 60M")];
        assert_eq!(ceiling(&files, None), Some(200));
    }

    #[test]
    fn the_available_memory_of_the_machine_counts() {
        let meminfo = ("/proc/meminfo", "MemFree: 1 kB\nMemAvailable: 204800 kB");
        assert_eq!(ceiling(&[meminfo], None), Some(300));
        assert_eq!(
            ceiling(&[meminfo, ("a/memory.max", "900M")], None),
            Some(300)
        );
    }
}
