//! `bifrust-connect`: passes the messages of an MQTT 5 broker on to other brokers, HTTP, PostgreSQL and Kafka.
//!
//! It stores nothing. The broker's session is the buffer, and a message is acknowledged there only after its target has
//! acknowledged it.
//!
//! ```text
//! config -> route (a thread each)
//!             source link -> flow -> target: mqtt, http, postgres, kafka
//!                             |  what the target refuses while it accepts other messages
//!                             -> dead_letter -> link -> a session of the source -> replay
//!             kafka (consumer) -> flow -> link to the source
//! status <- counters and trouble of all routes -> /readyz, /metrics
//! ```

mod backoff;
mod config;
mod dead_letter;
mod flow;
mod kafka;
mod link;
mod message;
mod replay;
mod retained;
mod route;
mod sessions;
mod status;
mod targets;
mod topics;

use std::io::Write as _;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use bifrust_log_lines::Targets;
use bifrust_text::brief::brief;
use bifrust_text::escape;
use bifrust_text::problem::Problems;
use clap::{CommandFactory as _, Parser, Subcommand};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tokio::sync::watch;
use tracing::level_filters::LevelFilter;

use crate::config::Config;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const DEFAULT_FILE: &str = "/etc/bifrust/connect.toml";

/// The exit codes that `bifrust` has for the same causes.
const WRONG_CONFIG: u8 = 2;
const PORT_TAKEN: u8 = 4;

/// Passes MQTT messages on to other brokers, HTTP services, PostgreSQL and Kafka, and loses none
#[derive(Parser, Debug)]
#[command(
    name = "bifrust-connect",
    version,
    after_help = "The config is described in docs/integrating/connect.md.
Exit codes: 2 if the config is wrong, 4 if the port of the metrics is taken, 1 after any other error."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run all routes until SIGTERM or Ctrl-C
    Start {
        /// The config file
        #[arg(long, value_name = "FILE", env = "BIFRUST_CONNECT_CONFIG", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// The name of this process among those that share routes; it must stay the same across restarts
        #[arg(long, value_name = "NAME", env = "BIFRUST_CONNECT_INSTANCE", value_parser = instance)]
        instance: Option<String>,
    },
    /// Find mistakes in a config and the files that it names; connects to nothing
    Check {
        /// The config file
        #[arg(env = "BIFRUST_CONNECT_CONFIG", default_value = DEFAULT_FILE)]
        file: PathBuf,
    },
    /// Create the sessions that the routes and their dead letters need at BifRust, and report left-over ones
    Sessions {
        /// The config file
        #[arg(long, value_name = "FILE", env = "BIFRUST_CONNECT_CONFIG", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// The name of a process that runs the shared routes; repeat it for each
        #[arg(long, value_name = "NAME", value_parser = instance)]
        instance: Vec<String>,
        #[command(flatten)]
        options: sessions::Options,
    },
    /// Deliver the kept dead letters of a route to its target; those that it refuses again stay
    Replay {
        /// The config file
        #[arg(long, value_name = "FILE", env = "BIFRUST_CONNECT_CONFIG", default_value = DEFAULT_FILE)]
        config: PathBuf,
        #[command(flatten)]
        options: replay::Options,
    },
    /// Write the man pages
    Man {
        /// The folder; created if missing
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
}

fn instance(name: &str) -> Result<String, &'static str> {
    config::is_name(name)
        .then(|| name.to_owned())
        .ok_or(config::NAME_RULE)
}

fn main() -> ExitCode {
    let outcome = run(Arguments::parse().command);
    bifrust_log_lines::flush();
    let Err(error) = outcome else {
        return ExitCode::SUCCESS;
    };
    if let Some(Problems(problems)) = error.downcast_ref() {
        for problem in problems {
            eprintln!("error: {}", escape::printable(&problem.to_string()));
        }
        return WRONG_CONFIG.into();
    }
    eprintln!(
        "error: {}",
        escape::printable(&brief(&format!("{error:#}")))
    );
    match error.downcast_ref::<std::io::Error>() {
        Some(error) if error.kind() == std::io::ErrorKind::AddrInUse => PORT_TAKEN.into(),
        _ => ExitCode::FAILURE,
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Start { config, instance } => start(Config::load(&config, instance.as_deref())?),
        Command::Check { file } => {
            Config::load(&file, Some("1"))?;
            Ok(writeln!(std::io::stdout(), "{}: ok", file.display())?)
        }
        Command::Sessions {
            config,
            instance,
            options,
        } => sessions::run(&config, &instance, &options),
        Command::Replay { config, options } => {
            replay::run(Config::load(&config, Some("replay"))?, &options)
        }
        Command::Man { to } => std::fs::create_dir_all(&to)
            .and_then(|()| clap_mangen::generate_to(Arguments::command(), &to))
            .with_context(|| format!("cannot write the man pages to {}", to.display())),
    }
}

fn start(config: Config) -> anyhow::Result<()> {
    // With huge pages, the allocator holds several times as much memory. A kernel that refuses this does no other harm.
    let _ = bifrust_os::turn_off_huge_pages();
    // Otherwise mimalloc returns only whole runs of 2 MiB to the operating system.
    mimalloc::option_set(mimalloc::sys::mi_option_allow_thp, 0);
    // The libraries repeat what the routes say about a failure, and say it for each attempt.
    let of_libraries = if config.log.level >= LevelFilter::DEBUG {
        LevelFilter::INFO
    } else {
        LevelFilter::OFF
    };
    let filter = Targets::new()
        .with_default(of_libraries)
        .with_target("bifrust", config.log.level);
    bifrust_log_lines::start(filter, config.log.is_json)?;
    end_process_at_panic();
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let listeners = config.metrics.map(|port| {
        let opened = bifrust_os::listen(port.address, port.is_localhost, TcpListener::bind);
        opened.or_else(|(address, error)| {
            Err(error)
                .with_context(|| format!("cannot listen on {address}; change metrics.address"))
        })
    });
    let listeners = listeners.transpose()?.unwrap_or_default();
    let (stop, stopping) = watch::channel(false);
    let (mut threads, mut statuses) = (Vec::new(), Vec::new());
    for route in &config.routes {
        let status = Arc::new(status::Route::of(route));
        statuses.push(status.clone());
        threads.push(route::spawn(
            config.source.clone(),
            route.clone(),
            status,
            stopping.clone(),
        )?);
    }
    let upkeep = sessions::start_upkeep(&config.source, &config.routes, &statuses);
    for listener in listeners {
        tracing::info!(address = %listener.local_addr()?, "serving /metrics, /readyz and /healthz");
        status::serve(listener, statuses.clone())?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let signal = runtime.spawn_blocking(move || signals.forever().next());
    upkeep.block_on(&runtime, signal)?;
    drop(upkeep);
    runtime.shutdown_background(); // A request or a name's look-up may still block a thread.
    tracing::info!("stopping");
    stop.send_replace(true);
    for thread in threads {
        let _ = thread.join(); // A panic has ended the process.
    }
    Ok(())
}

/// A route without its thread or one of its tasks would stand still unnoticed. A restart loses nothing.
fn end_process_at_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        bifrust_log_lines::flush();
        std::process::abort();
    }));
}
