//! `bifrust start`.

use bifrust_node::config::Effective;
use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bifrust_node::config::{Loaded, Transport, is_temporary};
use bifrust_node::{Builder, Ended, Failure, RunningNode};

use crate::arguments::StartArguments;
use crate::ready_file::{self, Addresses};
use crate::service_manager::ServiceManager;
use crate::signals::{self, Asked, Wishes};
use crate::{escape, exit, logging};

/// Time after the limit of a stop at which the process exits even if the node has not stopped.
const GRACE: Duration = Duration::from_secs(2);

/// Time between two attempts to resolve a name of the config.
const RESOLVE_EVERY: Duration = Duration::from_secs(1);

pub(crate) fn run(arguments: &StartArguments) -> anyhow::Result<ExitCode> {
    keep_pages_small();
    crate::allocator::configure();
    // Asked now: after an upgrade has replaced the file, the system names the deleted one.
    let program = std::env::current_exe();
    let wishes = signals::of_server().context("could not register signal handlers")?;
    let mut manager = ServiceManager::of_process();
    let Some(loaded) = load(arguments, &wishes, &mut manager)? else {
        return Ok(ExitCode::SUCCESS);
    };
    // The node checks this too, but here each problem gets a line of its own.
    bifrust_node::check_addresses(&loaded.config)?;
    logging::start(&loaded.config.log)?;
    for warning in &loaded.warnings.0 {
        tracing::warn!("{warning}");
    }
    if let Some(path) = &arguments.ready_file {
        ready_file::remove(path).with_context(|| path.display().to_string())?;
    }
    let stop_within = Duration::from_secs(loaded.config.limits.stop_seconds);
    let data = loaded.config.data.clone();
    let (is_dev, has_https) = (loaded.config.is_dev, loaded.config.api_tls.is_some());
    let in_force = loaded.effective;
    let builder = Builder::new(loaded.config)
        .accept_data_loss(arguments.accept_data_loss)
        .guard_memory(crate::allocator::release_unused)
        .when_memory_is_tight(crate::allocator::set_tight);
    let (tell_restart, restart_told) = channel();
    let builder = builder.before_restart(move || tell_restart.send(()).unwrap_or_default());
    let node = match start(builder.when_failed(exit_after), &wishes, &mut manager)? {
        Started::Serves(node) => *node,
        // Nothing is lost without a stop in order: what was acknowledged is on disk.
        Started::MustEnd(Some(Ended::Failed)) if restart_told.try_recv().is_ok() => {
            return Err(restart(program));
        }
        Started::MustEnd(ended) => {
            log_end(ended);
            return Ok(code_of_end(ended, ExitCode::SUCCESS));
        }
    };
    let addresses = Addresses {
        tcp: node.address(Transport::Tcp),
        tls: node.address(Transport::Tls),
        ws: node.address(Transport::Ws),
        wss: node.address(Transport::Wss),
        api: node.api_address(),
    };
    let text = |address: Option<std::net::SocketAddr>| {
        address.map_or_else(|| "off".to_owned(), |address| address.to_string())
    };
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        tcp = text(addresses.tcp),
        tls = text(addresses.tls),
        ws = text(addresses.ws),
        wss = text(addresses.wss),
        api = text(addresses.api),
        cluster = text(node.cluster_address()),
        data = %data.display(),
        "ready"
    );
    if let Some(api) = addresses.api.filter(|_| is_dev) {
        tracing::info!(
            "the web console is at {}://{api}/console/",
            if has_https { "https" } else { "http" }
        );
    }
    // Written after the log line, so that a reader of the file finds the line in the log.
    if let Some(path) = &arguments.ready_file {
        bifrust_log_lines::flush();
        ready_file::write(path, &addresses).with_context(|| path.display().to_string())?;
    }
    manager.ready(&node);
    let ended = serve(&node, &wishes, (arguments, &in_force), &mut manager);
    log_end(ended);
    tracing::info!(within = ?stop_within, "stopping");
    let must_restart = ended == Some(Ended::Failed) && node.must_restart();
    if must_restart {
        manager.restarting();
    } else {
        manager.stopping(stop_within + 2 * GRACE);
    }
    let code = stop(node, stop_within);
    if must_restart && !wishes.has_stop() {
        return Err(restart(program));
    }
    Ok(code_of_end(ended, code))
}

/// Ends the process like a crash, which loses no acknowledged message. A stop in order could wait for the failed thread.
fn exit_after(failure: &Failure) {
    bifrust_log_lines::write_last(&format!("bifrust: {failure}"));
    std::process::exit(1);
}

/// Reads the config, and waits while it has a name that cannot be resolved yet. `None` if a signal ends the wait.
fn load(
    arguments: &StartArguments,
    wishes: &Wishes,
    manager: &mut ServiceManager,
) -> anyhow::Result<Option<Loaded>> {
    let mut told = None;
    loop {
        let problems = match arguments.node.sources()?.load() {
            Err(problems) if is_temporary(&problems) => problems,
            loaded => return Ok(Some(loaded?)),
        };
        if told.as_ref() != Some(&problems) {
            eprintln!("warning: {}", escape::lines(&problems.to_string()));
            told = Some(problems);
        }
        manager.report_start();
        if let Some(Asked::Stop) = wishes.next_before(Some(Instant::now() + RESOLVE_EVERY)) {
            return Ok(None);
        }
    }
}

/// Replaces this process by a new start of the program; returns only if that fails. The process keeps its id, so that
/// service managers notice nothing.
fn restart(program: std::io::Result<std::path::PathBuf>) -> anyhow::Error {
    bifrust_log_lines::flush();
    let error = match program {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    };
    anyhow::Error::new(error).context("could not restart this node; start it again")
}

enum Started {
    Serves(Box<RunningNode>),
    /// A signal, or the end of its membership of the cluster, ends the node before it serves clients.
    MustEnd(Option<Ended>),
}

/// Starts the node on a thread of its own, because a node may wait for others of its cluster for a long time.
fn start(
    builder: Builder,
    wishes: &Wishes,
    manager: &mut ServiceManager,
) -> anyhow::Result<Started> {
    let (asking, starting) = (wishes.clone(), wishes.clone());
    let (tell, told) = channel();
    std::thread::Builder::new()
        .name("start".to_owned())
        .spawn(move || {
            let _done = Done(starting);
            let when_ended = move |ended| asking.add(Asked::Ended(ended));
            let _ = tell.send(builder.when_ended(when_ended).start()); // Received below, or the process ends.
        })?;
    let mut must_reload = false;
    let ended = loop {
        match manager.wait(wishes, None) {
            Asked::Started => {
                if must_reload {
                    wishes.add(Asked::Reload);
                }
                let node = told
                    .recv()
                    .context("the thread that starts the node failed")?;
                return Ok(Started::Serves(Box::new(node?)));
            }
            Asked::Reload => must_reload = true,
            Asked::Ended(ended) => break Some(ended),
            Asked::Stop => break None,
        }
    };
    if let Ok(node) = told.try_recv() {
        // The node has just started, and may have clients: it stops in order.
        wishes.add(ended.map_or(Asked::Stop, Asked::Ended));
        return Ok(Started::Serves(Box::new(node?)));
    }
    tracing::info!("stopped before this node served clients");
    Ok(Started::MustEnd(ended))
}

/// Reports the end of the start, also if it panics.
struct Done(Wishes);

impl Drop for Done {
    fn drop(&mut self) {
        self.0.add(Asked::Started);
    }
}

/// Logs why a node must end, unless that was logged before.
fn log_end(ended: Option<Ended>) {
    match ended {
        Some(Ended::Evicted) => {
            tracing::warn!("this node was removed from its cluster by `bifrust cluster evict`");
        }
        Some(Ended::Left) => tracing::info!("this node has left its cluster"),
        _ => {}
    }
}

/// The exit code of a node that has ended for this reason; `stopped` is the one of a stop in order.
fn code_of_end(ended: Option<Ended>, stopped: ExitCode) -> ExitCode {
    match ended {
        None | Some(Ended::Left) => stopped,
        Some(Ended::Evicted) => ExitCode::from(exit::EVICTED),
        Some(_) => ExitCode::FAILURE,
    }
}

/// Turns huge pages off: the memory of idle connections is scattered, and a huge page for a few of
/// them would add half of the memory again. Older kernels without this option work, too.
fn keep_pages_small() {
    if let Err(error) = bifrust_os::turn_off_huge_pages() {
        eprintln!("could not turn off huge pages, so connections need more memory: {error}");
    }
}

/// Waits until the node must stop; returns the reason if its membership of the cluster has ended.
fn serve(
    node: &RunningNode,
    wishes: &Wishes,
    (arguments, in_force): (&StartArguments, &[Effective]),
    manager: &mut ServiceManager,
) -> Option<Ended> {
    loop {
        match manager.wait(wishes, Some(node)) {
            Asked::Reload | Asked::Started => {}
            Asked::Ended(ended) => return Some(ended),
            Asked::Stop => return None,
        }
        manager.reloading();
        let loaded = arguments
            .node
            .sources()
            .and_then(|sources| Ok(sources.load()?));
        match loaded {
            Ok(loaded) => {
                node.reload_settings(&loaded.config);
                tracing::info!("settings reloaded; other changes in the config need a restart");
                let keys = needing_restart(in_force, &loaded.effective);
                if !keys.is_empty() {
                    tracing::warn!(
                        keys = keys.join(", "),
                        "these config keys have changed, and apply only after a restart"
                    );
                }
            }
            Err(error) => {
                for problem in error.to_string().lines() {
                    tracing::error!(
                        "the config is not valid, so the settings stay unchanged: {problem}"
                    );
                }
            }
        }
        manager.ready(node);
    }
}

/// The keys other than settings whose values differ. A changed secret is not among them, because its value is hidden.
fn needing_restart<'a>(in_force: &'a [Effective], loaded: &'a [Effective]) -> Vec<&'a str> {
    let values = |all: &'a [Effective]| {
        let set = all
            .iter()
            .filter_map(|it| Some((it.key.as_str(), it.value.as_deref()?)));
        let is_setting = |key: &str| key.starts_with("settings.") || key.contains(".settings.");
        BTreeSet::from_iter(set.filter(|(key, _)| !is_setting(key)))
    };
    let (before, after) = (values(in_force), values(loaded));
    let mut keys = Vec::from_iter(before.symmetric_difference(&after).map(|(key, _)| *key));
    keys.dedup();
    keys
}

/// Stops the node, and returns within the time limit even if the node does not stop.
fn stop(node: RunningNode, within: Duration) -> ExitCode {
    let (done, is_done) = channel();
    let stopping = std::thread::Builder::new()
        .name("stop".to_owned())
        .spawn(move || {
            node.stop(within);
            let _ = done.send(()); // fails if the time limit has passed
        });
    let waited = match stopping {
        Ok(_) => is_done.recv_timeout(within + GRACE),
        // No thread could be created: the process exits at once, which loses no acknowledged
        // message.
        Err(_) => Err(RecvTimeoutError::Disconnected),
    };
    match waited {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(_) => {
            tracing::error!("the node did not stop in time; ending the process");
            bifrust_log_lines::flush();
            std::process::exit(exit::code_of_late_stop());
        }
    }
}
