//! `bifrust health`: a health check for containers, which have neither a shell nor curl.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bifrust_node::config::{Flags, Sources};
use bifrust_text::time::parse_duration;
use clap::Args;

use super::client::Client;
use super::remote::{checked_address, variable};
use super::wire::Target;
use crate::arguments::config_file;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Ask only whether the process answers, also while it starts, drains or is cut off from its cluster
    #[arg(long)]
    live: bool,
    /// Maximum time for the answer
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
    /// Config file of the node, by default as for `bifrust start`
    #[arg(long, value_name = "FILE", conflicts_with = "api")]
    config: Option<PathBuf>,
    /// HTTP port of the node, as HOST:PORT or https://HOST:PORT [default: BIFRUST_API, else api.address of the config]
    #[arg(long, value_name = "ADDR:PORT", value_parser = checked_address)]
    api: Option<String>,
    /// PEM file with the CAs that may have signed the certificate of a node on another machine
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let of_environment = || variable("BIFRUST_API").filter(|_| arguments.config.is_none());
    let address = match arguments.api.clone().or_else(of_environment) {
        Some(address) => address,
        None => configured(&arguments.config)?.to_string(),
    };
    let mut target = Target::parse(&address)
        .with_context(|| format!("{address:?} is not the address of a node"))?;
    target.cafile.clone_from(&arguments.cafile);
    target.has_tls |= target.cafile.is_some();
    let path = if arguments.live { "healthz" } else { "readyz" };
    let (is_healthy, state) = Client::probe(target, path, arguments.timeout)?;
    // A closed standard output must not change the exit code, which probes rely on.
    let _ = writeln!(std::io::stdout(), "{state}");
    Ok(ExitCode::from(u8::from(!is_healthy)))
}

/// The address at which this machine reaches the HTTP port of a node with this config and environment.
fn configured(file: &Option<PathBuf>) -> anyhow::Result<SocketAddr> {
    let sources = Sources::of_process(config_file(file).as_deref(), Flags::default());
    // Reported as text, because `Problems` give exit code 2, which Docker reserves in health checks.
    let address = (sources.and_then(|sources| sources.api_address())).map_err(|problems| {
        anyhow!("the config is not usable, so name the node with --api ADDR:PORT: {problems}")
    })?;
    local_address(address)
}

/// The address at which this machine reaches an HTTP port.
pub(super) fn local_address(address: Option<SocketAddr>) -> anyhow::Result<SocketAddr> {
    let mut address = address.context(
        "api.address is \"off\", so the node cannot be asked; set it to \"127.0.0.1:8091\"",
    )?;
    match address.ip() {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) if bifrust_os::has_ipv6_loopback() => {
            address.set_ip(Ipv6Addr::LOCALHOST.into());
        }
        ip if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        _ => {}
    }
    Ok(address)
}
