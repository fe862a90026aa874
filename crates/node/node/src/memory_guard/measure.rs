//! Finds out how much memory the process uses, and how much it could use before the kernel kills it.
//!
//! The ceiling is the process's own use plus the room in its fullest cgroup. For a process that is alone in a container,
//! that is about the container's limit. Other processes lower the ceiling but do not count as the node's use, so a small
//! node in a large cgroup that is nearly full is not low on memory.

/// An estimate of the kernel's memory for one idle connection: socket, file, inode and epoll entry.
const SOCKET_BYTES: u64 = 4 << 10;

/// Cgroup v1 shows "no limit" as a number above this.
const LIMIT_MAX: u64 = 1 << 60;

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
type Reader<'a> = &'a dyn Fn(&str) -> Option<String>;

/// One measurement, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) used: u64,
    pub(super) ceiling: Option<u64>,
    pub(super) connections: usize,
}

/// `limit_files` may hold the limits of the process's cgroup and of its ancestors.
pub(super) fn measure(
    read: Reader<'_>,
    limit_files: &[String],
    configured: Option<u64>,
    connections: usize,
) -> Sample {
    let status = read("/proc/self/status").unwrap_or_default();
    let kib = field(&status, "RssAnon:").or_else(|| field(&status, "VmRSS:"));
    let sockets = connections as u64 * SOCKET_BYTES;
    let used = kib.unwrap_or(0) * 1024 + sockets;
    let cgroups = limit_files.iter().filter_map(|file| {
        let (folder, limit_name) = file.rsplit_once('/')?;
        Some(Cgroup {
            read,
            folder,
            limit_name,
        })
    });
    let rooms = cgroups.clone().filter_map(|cgroup| {
        let limit = cgroup.number(cgroup.limit_name)?;
        Some(limit.saturating_sub(cgroup.pinned(sockets).unwrap_or(used)))
    });
    let of_cgroups = rooms.min().map(|room| {
        // The kernel kills no process while it can still swap.
        let free_kib = read("/proc/meminfo").and_then(|text| field(&text, "SwapFree:"));
        let swap_rooms = cgroups.filter_map(|cgroup| cgroup.swap_room());
        used + room + swap_rooms.fold(free_kib.unwrap_or(0) * 1024, u64::min)
    });
    let ceiling = of_cgroups.into_iter().chain(configured).min();
    Sample {
        used,
        ceiling,
        connections,
    }
}

struct Cgroup<'a> {
    read: Reader<'a>,
    folder: &'a str,
    limit_name: &'a str,
}

impl Cgroup<'_> {
    fn is_v1(&self) -> bool {
        self.limit_name == "memory.limit_in_bytes"
    }

    fn text(&self, name: &str) -> Option<String> {
        (self.read)(&format!("{}/{name}", self.folder))
    }

    /// `None` if the file is missing or sets no limit.
    fn number(&self, name: &str) -> Option<u64> {
        let number = self.text(name)?.trim().parse().ok()?;
        (number < LIMIT_MAX).then_some(number)
    }

    /// The memory of the cgroup and its descendants that the kernel cannot drop.
    fn pinned(&self, sockets: u64) -> Option<u64> {
        let stat = self.text("memory.stat")?;
        // The kernel counts open sockets together with caches, so only the sockets' estimated part of that figure is added.
        let (names, mixed) = if self.is_v1() {
            (PINNED_V1, self.number("memory.kmem.usage_in_bytes"))
        } else {
            (PINNED_V2, field(&stat, "slab_reclaimable"))
        };
        let parts = names.iter().filter_map(|name| field(&stat, name));
        Some(parts.reduce(u64::saturating_add)? + sockets.min(mixed.unwrap_or(0)))
    }

    /// The further swap space that the cgroup may use; `None` without a limit.
    fn swap_room(&self) -> Option<u64> {
        if !self.is_v1() {
            let limit = self.number("memory.swap.max")?;
            return Some(limit.saturating_sub(self.number("memory.swap.current").unwrap_or(0)));
        }
        let memory = self.number(self.limit_name)?;
        if self.number("memory.swappiness") == Some(0) {
            return Some(0);
        }
        let with_swap = self.number("memory.memsw.limit_in_bytes")?;
        let swapped = self
            .text("memory.stat")
            .and_then(|stat| field(&stat, "total_swap"));
        Some(with_swap.saturating_sub(memory + swapped.unwrap_or(0)))
    }
}

/// The number in the line that begins with this word.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().filter(|word| *word == name)?;
        words.next()?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ceiling in MiB of a process with 96 MiB, and 4 MiB of sockets. In the files, `7M` stands for 7 MiB.
    fn ceiling(files: &[(&str, &str)], configured: Option<u64>) -> Option<u64> {
        let status = [(
            "/proc/self/status",
            "VmRSS:\t999999 kB\nRssAnon:\t 98304 kB\n",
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
        );
        assert_eq!(sample.used, 100 << 20);
        sample.ceiling.map(|bytes| bytes >> 20)
    }

    #[test]
    fn caches_of_files_and_directories_take_no_room() {
        let stat = "anon_thp 50M anon 96M file 300M shmem 2M sock 10M slab_reclaimable 90M";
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
                "rss 1M total_cache 300M total_rss 96M total_shmem 2M",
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
    fn swap_space_counts_as_far_as_the_cgroup_may_use_it() {
        let (v2, v1) = (
            ("a/memory.max", "200M"),
            ("v1/memory.limit_in_bytes", "200M"),
        );
        for (limit, swap, expected) in [
            (v2, ("a/memory.swap.max", "max"), 300),
            (v2, ("a/b/memory.swap.max", "0"), 200),
            (v1, ("v1/memory.memsw.limit_in_bytes", "250M"), 250),
            (v1, ("v1/memory.swappiness", "0"), 200),
        ] {
            let files = [("/proc/meminfo", "SwapFree: 102400 kB"), limit, swap];
            assert_eq!(ceiling(&files, None), Some(expected), "{swap:?}");
        }
    }
}
