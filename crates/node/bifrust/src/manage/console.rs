//! `bifrust console`.

use std::process::ExitCode;

use bifrust_api::types::{CheckedTenant, Link, NewLink};
use clap::Args;

use super::{Answer, Common, checked};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// The only tenant that the login may manage [default: all that the caller may manage]
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// The role of the login [default: the caller's role]
    #[arg(long, value_parser = ["viewer", "operator", "admin"])]
    role: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let client = arguments.common.remote.client()?;
    let role = arguments
        .role
        .as_deref()
        .map(|role| serde_json::from_value(role.into()));
    let new = NewLink {
        tenant: arguments
            .tenant
            .as_deref()
            .map(checked::<CheckedTenant>)
            .transpose()?,
        role: role.transpose()?,
    };
    let link: Answer<Link> = client.post("login/links", &new)?;
    eprintln!("open this link in a browser within five minutes; it works once");
    let scheme = if link.https || client.target().has_tls {
        "https"
    } else {
        "http"
    };
    arguments.common.output.done(
        &link,
        &format!("{scheme}://{}{}", client.target().authority(), link.path),
    )?;
    Ok(ExitCode::SUCCESS)
}
