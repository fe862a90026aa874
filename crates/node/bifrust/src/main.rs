//! The bifrust program: server, clients, users, config, load.
//!
//! ```text
//! main -> arguments -> start    node::start, signals, ready file, systemd
//!                   -> init     writes a first config with its keys; `init::upkeep` renews its certificates
//!                   -> user     the users file, or `manage` for users in the registry
//!                   -> publish, subscribe    over `client`, blocking sockets
//!                   -> manage   tenants, clients and messages of a running node
//!                   -> cluster  asks a running node
//!                   -> recover  lets a cluster go on without its lost nodes
//!                   -> backup   copies what a node has stored
//!                   -> restore  `node::restore` into an empty folder
//!                   -> config   what `node::config` says about a file
//!                   -> import   converts the files of Mosquitto and EMQX
//!                   -> doctor   checks the machine
//!                   -> demo     several `start` on one machine
//!                   -> bench    load on any broker
//! ```

mod allocator;
mod arguments;
mod backup;
mod bench;
mod client;
mod cluster;
mod cluster_health;
mod config;
mod demo;
mod doctor;
mod endpoint;
mod escape;
mod exit;
mod import;
mod init;
mod logging;
mod manage;
mod manual;
mod node_names;
mod password;
mod publish;
mod ready_file;
mod recover;
mod restore;
mod restore_tenant;
mod service_manager;
mod signals;
mod start;
mod subscribe;
mod user;

use std::process::ExitCode;

use crate::arguments::{Arguments, Command, DemoCommand};

fn main() -> ExitCode {
    let outcome = match Arguments::of_process().command {
        Command::Init(arguments) => init::run(&arguments),
        Command::Certificate { command } => init::upkeep::run(&command),
        Command::Start(arguments) => start::run(&arguments),
        Command::Pub(arguments) => publish::run(&arguments),
        Command::Sub(arguments) => subscribe::run(&arguments),
        Command::User { command, common } => user::run(&command, &common),
        Command::Tenant(arguments) => manage::tenant::run(&arguments),
        Command::Auth(arguments) => manage::auth::run(&arguments),
        Command::Key(arguments) => manage::key::run(&arguments),
        Command::Host(arguments) => arguments.run(),
        Command::Authority(arguments) => arguments.run(),
        Command::Role(arguments) => arguments.run(),
        Command::Method(arguments) => arguments.run(),
        Command::Sink(arguments) => arguments.run(),
        Command::Ban(arguments) => arguments.run(),
        Command::Plan(arguments) => manage::plan::run(&arguments),
        Command::Chain(arguments) => manage::chain::run(&arguments),
        Command::Audit(arguments) => manage::audit::run(&arguments),

        Command::Get(arguments) => manage::state::get(&arguments),
        Command::Diff(arguments) => manage::state::diff(&arguments),
        Command::Apply(arguments) => manage::state::apply(&arguments),
        Command::Config { command } => config::run(&command),
        Command::Import { command } => import::run(&command),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Backup(arguments) => backup::run(&arguments),
        Command::Restore(arguments) => match &arguments.tenant {
            Some(tenant) => restore_tenant::run(&arguments, tenant),
            None => restore::run(&arguments),
        },
        Command::Client(arguments) => manage::clients::run(&arguments),
        Command::Subscription(arguments) => manage::subscription::run(&arguments),
        Command::Group(arguments) => manage::group::run(&arguments),
        Command::Retained(arguments) => manage::retained::run(&arguments),
        Command::Trace(arguments) => manage::trace::run(&arguments),
        Command::Explain(arguments) => manage::explain::run(&arguments),
        Command::Context { command } => manage::context::run(&command),
        Command::Login(arguments) => manage::login::run(&arguments),
        Command::Logout(arguments) => manage::login::log_out(&arguments),
        Command::Usage(arguments) => manage::usage::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Status(arguments) => manage::status::run(&arguments),
        Command::Dashboard(arguments) => manage::dashboard::run(&arguments),
        Command::Console(arguments) => manage::console::run(&arguments),
        Command::Health(arguments) => manage::health::run(&arguments),
        Command::Completion { shell } => manual::completion(shell),
        Command::Man { to } => manual::pages(&to),
        Command::Doctor(arguments) => doctor::run(&arguments),
        Command::Demo {
            command: DemoCommand::Cluster(arguments),
        } => demo::run(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
    };
    bifrust_log_lines::flush();
    outcome.unwrap_or_else(|error| exit::tell(&error))
}
