//! `bifrust import mosquitto`: turns Mosquitto's files into a config and a users file.
//!
//! ```text
//! mosquitto.conf -> conf -> listeners -> login -> users -> users.toml
//!                        |            |        <- passwords, acl
//!                        -> settings  -> bifrust.toml
//!                        -> bridges   -> connect.toml
//! ```
//!
//! Each step adds to one `report`. If the two brokers cannot behave alike, the import gives clients fewer rights. Where
//! it cannot, it writes nothing until the operator accepts that. `bifrust import emqx` is in [`emqx`].

mod acl;
mod bridges;
mod conf;
mod emqx;
mod files;
mod listeners;
mod login;
mod options;
mod passwords;
mod report;
mod settings;
mod users;

#[cfg(test)]
mod tests;

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use bifrust_node::config::{Flags, Place, Problems, Sources};
use bifrust_providers::{User, UserFile};
use clap::{Args, Subcommand, ValueEnum};

use self::files::{Files, Volume};
use self::listeners::Listener;
use self::report::{Level, Report};

const DEFAULT_FILE: &str = "/etc/mosquitto/mosquitto.conf";
const CONFIG_NAME: &str = "bifrust.toml";
const USERS_NAME: &str = "users.toml";

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Convert mosquitto.conf with its password and ACL files
    ///
    /// Writes bifrust.toml and users.toml, so that clients keep their ports, user names, passwords and permissions.
    /// Bridges become connect.toml, for bifrust-connect. Lists
    /// everything that has no counterpart or behaves differently, with file and line. Mosquitto's files stay unchanged.
    ///
    /// Exit codes: 1 if a file exists or a client would get more rights, 2 for a mistake in Mosquitto's files.
    #[command(after_help = "Examples:
  bifrust import mosquitto --to /etc/bifrust --force
  bifrust import mosquitto --root copy-of-server --to new
  bifrust import mosquitto config/mosquitto.conf --volume config:/mosquitto/config --to new")]
    Mosquitto(Arguments),
    /// Convert EMQX's acl.conf into a topic role
    ///
    /// Writes roles.toml for `bifrust apply`. Its role applies to all users and CAs of the tenant, such as imported
    /// ones, and never allows more than EMQX. Lists everything that has no counterpart or behaves differently, with its
    /// line. EMQX's file stays unchanged.
    ///
    /// Exit codes: 1 if roles.toml exists, 2 for a mistake in acl.conf.
    #[command(after_help = "Examples:
  bifrust import emqx acl.conf --to new
  bifrust apply --file new/roles.toml")]
    Emqx(emqx::Arguments),
}

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Mosquitto's config file [default: /etc/mosquitto/mosquitto.conf, below --root]
    file: Option<PathBuf>,
    /// Folder for bifrust.toml and users.toml; created if missing
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Look for absolute paths below this folder, which is a copy of another machine's files
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Look for paths below PATH in DIR, as with `docker run -v`; may be given more than once
    #[arg(long, value_name = "DIR:PATH")]
    volume: Vec<Volume>,
    /// The version of Mosquitto that uses the files, because defaults differ
    #[arg(long, value_name = "VERSION", default_value = "2.0")]
    from_version: Version,
    /// Write the files even if the report says that clients get more rights
    #[arg(long)]
    accept_more_rights: bool,
    /// Replace bifrust.toml, users.toml and the files of bridges if they exist; only the data folder of the old config is kept
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Version {
    #[value(name = "1.x", aliases = ["1", "1.4", "1.5", "1.6"])]
    V1,
    #[value(name = "2.0", alias = "2")]
    V2_0,
    #[value(name = "2.1")]
    V2_1,
}

/// The content of the files.
struct Imported {
    config: String,
    listeners: usize,
    users: Vec<User>,
    connector: Option<bridges::Connector>,
}

pub(crate) fn run(command: &Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Mosquitto(arguments) => mosquitto(arguments),
        Command::Emqx(arguments) => emqx::run(arguments),
    }
}

fn mosquitto(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let [config, users] = [CONFIG_NAME, USERS_NAME].map(|name| arguments.to.join(name));
    [&config, &users]
        .into_iter()
        .try_for_each(|path| may_write(path, arguments.force))?;
    let mut files = Files::new(arguments.root.as_deref(), &arguments.volume);
    let file = (arguments.file.clone()).unwrap_or_else(|| files.locate(DEFAULT_FILE));
    let mut report = Report::default();
    let imported = convert(&file, arguments.from_version, &mut files, &mut report)?;
    // The result is reported even if the reader of the report has stopped early.
    let _ = write!(io::stdout(), "{report}");
    anyhow::ensure!(
        imported.listeners > 0,
        "nothing was written, because no listener can be imported; the report says why"
    );
    let widenings = report.count(Level::MoreRights);
    anyhow::ensure!(
        widenings == 0 || arguments.accept_more_rights,
        "nothing was written, because clients would get more rights than with Mosquitto; change what the report lists \
         under MORE RIGHTS, or add --accept-more-rights"
    );
    // The config is written last, because it names the others.
    let of_connector: Vec<_> = (imported.connector.iter())
        .flat_map(|it| {
            let secrets = it
                .secrets
                .iter()
                .map(|(name, secret)| (&**name, secret, 0o600));
            secrets.chain([(bridges::CONFIG_NAME, &it.config, 0o644)])
        })
        .map(|(name, text, mode)| (arguments.to.join(name), text, mode))
        .collect();
    of_connector
        .iter()
        .try_for_each(|(path, ..)| may_write(path, arguments.force))?;
    let text = data_key(&config).unwrap_or_default() + &imported.config;
    UserFile::new(&users).replace(&imported.users)?;
    for (path, text, mode) in of_connector.iter().chain([&(config.clone(), &text, 0o644)]) {
        write_file(path, text, *mode)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(connector) = &imported.connector {
        let (file, routes) = (arguments.to.join(bridges::CONFIG_NAME), connector.routes);
        writeln!(
            io::stdout(),
            "wrote {} (routes: {routes}); give the files connect*.password to the user that bifrust-connect runs as",
            file.display()
        )?;
        if let Some(problem) = bridges::check(&file) {
            eprintln!("warning: {problem}");
        }
    }
    if widenings > 0 {
        eprintln!(
            "warning: clients get more rights than with Mosquitto; see MORE RIGHTS in the report"
        );
    }
    let (config, users) = (config.display(), users.display());
    writeln!(
        io::stdout(),
        "wrote {config} (listeners: {}) and {users} (users: {})\n\
         Only its owner can read {users}: give it to the user that the node runs as.\n\
         Then stop Mosquitto and run: bifrust start --config {config}",
        imported.listeners,
        imported.users.len(),
    )?;
    Ok(ExitCode::SUCCESS)
}

fn may_write(path: &Path, force: bool) -> anyhow::Result<()> {
    anyhow::ensure!(
        force || path.symlink_metadata().is_err(),
        "{} exists; choose another folder with --to, or replace it with --force",
        path.display()
    );
    Ok(())
}

fn convert(
    file: &Path,
    version: Version,
    files: &mut Files,
    report: &mut Report,
) -> Result<Imported, Problems> {
    let conf = conf::read(file, version, files, report);
    report.check()?;
    let mut listeners = listeners::convert(&conf, files, report);
    let logins = login::read(&conf, &mut listeners, files, report);
    report.check()?;
    let mut users = users::convert(&logins, &mut listeners, report);
    let connector = bridges::convert(&conf, &listeners, files, report);
    users.extend(connector.as_ref().map(|it| it.user.clone()));
    let mut config = settings::convert(&conf, &listeners, report);
    for listener in &listeners {
        listener.tell_of_origins(report);
        config.push_str(&listener.to_toml());
        check(
            &format!("{}{}", settings::NO_DEFAULT_LISTENERS, listener.to_toml()),
            &listener.section.place,
            report,
        );
    }
    report.check()?;
    if !listeners.is_empty() {
        check(&config, &Place::Line(file.to_owned(), 0), report);
    }
    report.check()?;
    Ok(Imported {
        config,
        listeners: listeners.iter().map(Listener::count).sum(),
        users,
        connector,
    })
}

/// Checks a config and its certificates like `bifrust config check`, and reports mistakes at their origin.
fn check(config: &str, origin: &Place, report: &mut Report) {
    let sources = Sources {
        file: Some((CONFIG_NAME.into(), config.to_owned())),
        ..Sources::default()
    };
    match sources.load() {
        Ok(loaded) => {
            if let Err(error) = bifrust_node::certificate_warnings(&loaded.config) {
                report.error(origin, "", error.to_string());
            }
        }
        Err(problems) => {
            for problem in problems.0 {
                let message = format!(
                    "BifRust refuses the converted {}: {}",
                    problem.key, problem.message
                );
                report.error(origin, "", message);
            }
        }
    }
}

/// The line with the data folder of the config that is replaced, so that the node keeps its data.
fn data_key(config: &Path) -> Option<String> {
    let (_, text) = Sources::of_process(Some(config), Flags::default())
        .ok()?
        .file?;
    let table: toml::Table = text.parse().ok()?;
    Some(format!("data = {}\n\n", table.get("data")?))
}

/// Renames a complete file into place, so that a failure leaves an existing file unchanged.
fn write_file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let new = path.with_file_name(format!(".{CONFIG_NAME}.{}", std::process::id()));
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&new)?;
    let written = (file.write_all(text.as_bytes()))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&new, path));
    if written.is_err() {
        let _ = fs::remove_file(&new); // the first error is the one to report
    }
    written
}
