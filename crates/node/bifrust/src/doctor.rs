//! `bifrust doctor`: checks whether a node can run well on this machine and what its upgrade changes, or estimates what a fleet needs.

mod backups;
mod network;
mod sizing;
mod tenants;
mod upgrade;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bifrust_kv::Clock;
use bifrust_node::Config;
use rustix::fs::statvfs;

use crate::arguments::NodeArguments;
use crate::config;

/// Number of measured syncs.
const SYNCS: usize = 40;

/// A slower sync delays every acknowledged message noticeably.
const SYNC_SLOW: Duration = Duration::from_millis(20);

/// Files that a node opens besides its connections.
const OWN_FILES: u64 = 1_000;

/// Connections for which there should be room.
const CONNECTIONS_MIN: u64 = 10_000;

/// Free disk space below which a warning is due, in GiB.
const FREE_GIB_MIN: f64 = 1.0;

/// Time that another node has to accept a connection.
const REACH_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArguments {
    #[command(flatten)]
    node: NodeArguments,
    #[command(flatten)]
    fleet: sizing::Fleet,
}

/// What a check has found.
enum Found {
    Ok(String),
    /// A node can run, but with a disadvantage.
    Warning(String),
    /// A node cannot run.
    Error(String),
}

pub(crate) fn run(arguments: &DoctorArguments) -> anyhow::Result<ExitCode> {
    let sources = arguments.node.sources()?;
    let of_upgrade = |config: Option<&Config>| {
        let found = upgrade::check(&sources, config).into_iter();
        Vec::from_iter(found.map(|found| ("upgrade", found)))
    };
    // The config of an earlier release may be the first thing that its upgrade has to change.
    let loaded = match sources.load() {
        Ok(loaded) => loaded,
        Err(problems) => return print(of_upgrade(None)).and(Err(problems.into())),
    };
    let config = &loaded.config;
    if let Some(estimate) = arguments.fleet.estimate(config) {
        writeln!(io::stdout().lock(), "{estimate}")?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut all: Vec<(&str, Found)> = Vec::new();
    let warnings = match config::warnings(&loaded) {
        Ok(warnings) => warnings,
        Err(error) => return print(of_upgrade(Some(config))).and(Err(error)),
    };
    if warnings.is_empty() {
        all.push(("config", Found::Ok("valid".to_owned())));
    }
    let warnings = warnings.into_iter().map(Found::Warning);
    all.extend(warnings.map(|found| ("config", found)));
    all.extend(
        tenants::check(&sources, config)
            .into_iter()
            .map(|found| ("config", found)),
    );
    let folder = existing(&config.data);
    all.push(("data folder", space(&config.data, &folder)));
    all.push(("disk", syncs(&folder)));
    all.extend(ports(config).into_iter().map(|found| ("port", found)));
    all.extend(
        network::check(config)
            .into_iter()
            .map(|found| ("network", found)),
    );
    // macOS does not tell.
    all.extend(cfg!(target_os = "linux").then(|| ("clock", clock(config))));
    all.push(("open files", files(bifrust_os::open_files_max())));
    let cluster = config.cluster.iter();
    let seeds = cluster.flat_map(|cluster| {
        cluster
            .seeds
            .iter()
            .map(|seed| reach(seed, cluster.advertise))
    });
    all.extend(seeds.map(|found| ("cluster", found)));
    let plan = config.backup.plan.as_ref();
    all.extend(plan.map(|plan| ("backup", backups::check(plan, bytes_in(&config.data)))));
    let issuer = config.oidc.as_ref().map(|oidc| &oidc.client.issuer);
    all.extend(issuer.map(|issuer| ("single sign-on", discover(issuer))));
    all.extend(of_upgrade(Some(config)));
    print(all)
}

/// The exit code is 1 if there is an error.
fn print(all: Vec<(&str, Found)>) -> anyhow::Result<ExitCode> {
    let mut out = io::stdout().lock();
    let mut has_error = false;
    for (what, found) in all {
        let (word, text) = match found {
            Found::Ok(text) => ("ok", text),
            Found::Warning(text) => ("warning", text),
            Found::Error(text) => ("error", text),
        };
        has_error |= word == "error";
        writeln!(out, "{word:<8} {what}: {text}")?;
    }
    Ok(ExitCode::from(u8::from(has_error)))
}

/// The folder itself, or the first one above it that exists.
fn existing(folder: &Path) -> PathBuf {
    let exists = |path: &&Path| path.is_dir();
    let found = folder.ancestors().find(exists);
    found.unwrap_or_else(|| Path::new(".")).to_owned()
}

fn space(data: &Path, existing: &Path) -> Found {
    let disk = match statvfs(existing) {
        Ok(disk) => disk,
        Err(error) => return Found::Error(format!("{}: {error}", existing.display())),
    };
    #[expect(clippy::cast_precision_loss, reason = "for people to read")]
    let free_gib = (disk.f_bavail * disk.f_frsize) as f64 / f64::from(1 << 30);
    let text = format!("{free_gib:.1} GiB free for {}", data.display());
    if free_gib < FREE_GIB_MIN {
        Found::Warning(format!("{text}; a full disk stops all writes"))
    } else if disk.f_bavail < disk.f_blocks / 3 && bytes_in(data) > disk.f_bavail * disk.f_frsize {
        Found::Warning(format!(
            "{text}, which is less than a third of the disk and less than the data takes; the queues of absent clients can \
             be full, so enlarge the disk"
        ))
    } else {
        Found::Ok(text)
    }
}

/// The size of the files below a folder, as far as they can be read.
fn bytes_in(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        found => found.map_or(0, |it| it.len()),
    };
    entries.map(size).sum()
}

/// Every acknowledged message for a persistent session waits for a sync.
fn syncs(folder: &Path) -> Found {
    let path = folder.join(format!(".bifrust-doctor-{}", std::process::id()));
    let measured = measure_syncs(&path);
    let _ = fs::remove_file(&path); // It may not exist.
    let mut times = match measured {
        Ok(times) => times,
        Err(error) => {
            return Found::Error(format!(
                "cannot write to {}: {error}; run this command as the user that the node runs as",
                folder.display()
            ));
        }
    };
    times.sort_unstable();
    let [median, slowest] = [SYNCS / 2, SYNCS - 1].map(|at| times[at]);
    let text = format!(
        "a sync takes {:.1} ms (median of {SYNCS}), at most {:.1} ms",
        median.as_secs_f64() * 1_000.0,
        slowest.as_secs_f64() * 1_000.0
    );
    if median > SYNC_SLOW {
        let limit = SYNC_SLOW.as_millis();
        Found::Warning(format!(
            "{text}; publishers of persistent messages wait for it, so use a disk that needs less than {limit} ms"
        ))
    } else {
        Found::Ok(text)
    }
}

fn measure_syncs(path: &Path) -> io::Result<Vec<Duration>> {
    let mut file: File = OpenOptions::new().write(true).create_new(true).open(path)?;
    let mut sync = || {
        let began = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        Ok(began.elapsed())
    };
    (0..SYNCS).map(|_| sync()).collect()
}

fn ports(config: &Config) -> Vec<Found> {
    let clients = config.listeners.iter().map(|listener| listener.address);
    let tcp = clients.chain(config.api).map(|address| {
        match bifrust_os::listen(
            address,
            config.localhost.contains(&address),
            TcpListener::bind,
        ) {
            Ok(_) => (address, None),
            Err((address, error)) => (address, Some(error)),
        }
    });
    let cluster = config.cluster.iter().map(|cluster| {
        let both = TcpListener::bind(cluster.bind).and_then(|_tcp| UdpSocket::bind(cluster.bind));
        (cluster.bind, both.err())
    });
    let told = tcp.chain(cluster).map(|(address, error)| match error {
        None => Found::Ok(format!("{address} is free")),
        // The node itself may run.
        Some(error) if error.kind() == io::ErrorKind::AddrInUse => Found::Warning(format!(
            "{address} is in use; unless a node with this config runs, stop the program that uses it, or choose \
             another port"
        )),
        Some(error) => Found::Error(format!("{address}: {error}")),
    });
    told.collect()
}

fn clock(config: &Config) -> Found {
    if Clock::new().is_synchronised() {
        return Found::Ok("synchronised".to_owned());
    }
    let text = "not synchronised: run chrony, systemd-timesyncd or another NTP client";
    if config.cluster.is_some() {
        Found::Warning(format!(
            "{text}; the clocks of all nodes must differ by less than 2 s"
        ))
    } else {
        Found::Warning(text.to_owned())
    }
}

fn discover(issuer: &bifrust_providers::oidc::Issuer) -> Found {
    match issuer.discover().map(|_| issuer.check_keys()) {
        Ok(Ok(())) => Found::Ok(format!("{} answers as an issuer", issuer.url)),
        Ok(Err(error)) => Found::Warning(format!(
            "{error}; single sign-on fails until the issuer publishes the key that signs its tokens"
        )),
        Err(error) => Found::Warning(format!("{error}; check oidc.issuer")),
    }
}

/// `None` stands for no limit.
fn files(max: Option<u64>) -> Found {
    let Some(max) = max else {
        return Found::Ok("no limit".to_owned());
    };
    let connections = max.saturating_sub(OWN_FILES);
    let text = format!("{max} allow about {connections} connections");
    if connections < CONNECTIONS_MIN && cfg!(target_os = "macos") {
        Found::Warning(format!(
            "{text}; for more, raise the limit with `ulimit -n`"
        ))
    } else if connections < CONNECTIONS_MIN {
        Found::Warning(format!(
            "{text}; raise the hard limit with LimitNOFILE= in the systemd unit, or with `ulimit -Hn`"
        ))
    } else {
        Found::Ok(text)
    }
}

/// Whether another node accepts links. A name may stand for several nodes; one besides this node suffices.
fn reach(seed: &str, own: SocketAddr) -> Found {
    match seed.to_socket_addrs() {
        Ok(addresses) => reach_any(seed, &Vec::from_iter(addresses), own),
        Err(error) => Found::Warning(format!("{seed}: {error}")),
    }
}

fn reach_any(seed: &str, addresses: &[SocketAddr], own: SocketAddr) -> Found {
    let others = Vec::from_iter(addresses.iter().copied().filter(|it| *it != own));
    if others.is_empty() && !addresses.is_empty() {
        return Found::Ok(format!("{seed} is this node"));
    }
    let mut why = "the name has no address".to_owned();
    for address in others {
        match TcpStream::connect_timeout(&address, REACH_WITHIN) {
            Ok(_) => return Found::Ok(format!("{seed} accepts connections")),
            Err(error) => why = error.to_string(),
        }
    }
    Found::Warning(format!(
        "{seed} does not accept connections ({why}); start that node, and let TCP and UDP through"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_this_node_and_a_closed_one_is_a_warning() {
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [own, open, closed] = listeners.each_ref().map(|it| it.local_addr().unwrap());
        let [_own, _open, last] = listeners;
        drop(last);
        assert!(matches!(reach_any("nodes", &[own], own), Found::Ok(_)));
        assert!(matches!(
            reach_any("nodes", &[own, closed], own),
            Found::Warning(_)
        ));
        assert!(matches!(
            reach_any("nodes", &[own, closed, open], own),
            Found::Ok(_)
        ));
    }

    #[test]
    fn few_open_files_are_a_warning() {
        assert!(matches!(files(None), Found::Ok(_)));
        assert!(matches!(files(Some(1_048_576)), Found::Ok(_)));
        assert!(
            matches!(files(Some(4_096)), Found::Warning(text) if text.contains("about 3096 connections"))
        );
    }

    #[test]
    fn a_missing_data_folder_is_measured_where_it_will_be() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("a/b");
        assert_eq!(existing(&missing), folder.path());
        assert!(matches!(
            syncs(folder.path()),
            Found::Ok(_) | Found::Warning(_)
        ));
        assert!(matches!(syncs(&missing), Found::Error(_)));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
