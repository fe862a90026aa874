//! `bifrust login` and `bifrust logout`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use bifrust_api::types::{CallerInfo, OidcInfo};
use bifrust_http_client::Location;
use bifrust_providers::JwtAuth;
use bifrust_providers::oidc::{DeviceLogin, is_encrypted};
use clap::Args;

use super::client::Client;
use super::context::{Context, Contexts};
use super::credential::Credential;
use super::remote::checked_address;
use super::token::{Origin, Token};
use super::wire::Target;
use crate::escape::printable;

#[derive(Args, Debug)]
#[command(
    after_help = "Prints a link and a code, and waits until you confirm them in a browser, on any machine. Later commands renew the
token by themselves. A pipeline needs no login: it puts an access token of its own into BIFRUST_API_KEY.

Examples:
  bifrust login --context prod --api https://mqtt.example.com:8091
  bifrust login --context prod"
)]
pub(crate) struct Arguments {
    /// The context that gets the token; with --api, it is created [default: BIFRUST_CONTEXT, else the current one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// HTTP port of a node, as HOST:PORT or https://HOST:PORT [default: that of the context]
    #[arg(long, value_name = "ADDR:PORT", value_parser = checked_address, requires = "context")]
    api: Option<String>,
    /// PEM file with the CAs that may have signed the node's certificate [default: that of the context]
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// PEM file with the CAs that may have signed the issuer's certificate [default: that of the last login, else the
    /// system's CAs]
    #[arg(long, value_name = "FILE")]
    issuer_cafile: Option<PathBuf>,
}

impl Arguments {
    /// The name of the context, and the context before the login.
    fn context(&self) -> anyhow::Result<(String, Context)> {
        let all = Contexts::read()?;
        let name = all.chosen(self.context.as_deref());
        let name = name
            .context("name the cluster: `bifrust login --context NAME --api https://HOST:PORT`")?;
        let mut context = match (all.named(&name), &self.api) {
            (Ok(saved), _) => saved.clone(),
            (Err(_), Some(api)) => Context::at(api.clone()),
            (Err(_), None) => bail!("there is no context {name:?}; add --api to create it"),
        };
        ensure!(
            context.key.is_none(),
            "the context {name:?} has an API key; choose another name, or first run `bifrust context remove {name}`"
        );
        context.api = self.api.clone().unwrap_or(context.api);
        context.cafile = absolute(self.cafile.as_ref())?.or(context.cafile);
        Ok((name, context))
    }
}

fn absolute(path: Option<&PathBuf>) -> std::io::Result<Option<PathBuf>> {
    path.map(std::path::absolute).transpose()
}

/// Whom the node takes the owner of an access token for.
fn caller_of(token: &str, target: Target) -> anyhow::Result<CallerInfo> {
    ensure!(
        !is_encrypted(token.as_bytes()),
        "the issuer's access token is encrypted (JWE), so the node cannot check it; turn the encryption of tokens off at \
         the issuer, or ask for the API's audience in oidc.cli_scopes or oidc.cli_parameters"
    );
    ensure!(
        JwtAuth::is_token(token.as_bytes()),
        "the issuer's access token is no JWT, so the node cannot check it; ask for the API's audience in oidc.cli_scopes \
         or oidc.cli_parameters"
    );
    let node = Client::new(target, Some(Credential::Key(token.to_owned())))?;
    (node.get("caller", &[])).context("the node does not accept the issuer's token")
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (name, mut context) = arguments.context()?;
    let target = context.target()?;
    // The node says which token to get, and then receives that token.
    let is_safe = |url: &str| Location::of_http(url).is_ok_and(|it| it.is_secure());
    ensure!(
        target.has_tls || is_safe(&format!("http://{}", target.authority())),
        "a login needs TLS, because others on the network could take the token; use --api https://HOST:PORT"
    );
    let info: OidcInfo = Client::new(target.clone(), None)?
        .outside_v1()
        .get("oidc", &[])?;
    let origin = Origin {
        issuer: info.issuer,
        cafile: absolute(arguments.issuer_cafile.as_ref())?.or_else(|| context.token.as_ref()?.issuer_cafile()),
        cli: (info.cli).context("this node has single sign-on only for the console; set oidc.cli_client_id and oidc.audience")?,
    };
    ensure!(
        is_safe(&origin.issuer),
        "the node names an issuer without TLS"
    );
    let client = origin.client();
    eprintln!(
        "the node asks for a token of {} for the client {}, with the scopes {}",
        printable(&origin.issuer),
        printable(&client.id),
        printable(&client.scope)
    );
    let metadata = client.issuer.discover()?;
    let login = DeviceLogin::begin(&client, &metadata)?;
    // Not after the new login, which may share its session at the issuer with the previous one.
    if let Some(previous) = &context.token {
        previous.discard();
    }
    eprintln!(
        "to log in with {}, open this link in a browser, and enter or compare the code {}:\n{}",
        printable(&info.name),
        printable(&login.user_code),
        printable(login.url())
    );
    let token = Token::new(origin, login.wait(&client, &metadata)?);
    let caller = caller_of(&token.access_token, target).inspect_err(|_| token.discard())?;

    let _lock = Contexts::lock()?;
    let mut all = Contexts::read()?;
    context.token = Some(token);
    all.contexts.insert(name.clone(), context);
    all.write()?;
    let tenants = (caller.tenant).map_or_else(
        || "all tenants".to_owned(),
        |name| format!("the tenant {name}"),
    );
    eprintln!(
        "logged in as {} ({} of {})",
        printable(&caller.name),
        caller.role.name(),
        printable(&tenants)
    );
    if all.current.as_ref() != Some(&name) {
        eprintln!("add `--context {name}` to commands, or run `bifrust context use {name}`");
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Args, Debug)]
pub(crate) struct LogoutArguments {
    /// The context that has the token [default: BIFRUST_CONTEXT, else the current one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

pub(crate) fn log_out(arguments: &LogoutArguments) -> anyhow::Result<ExitCode> {
    let _lock = Contexts::lock()?;
    let mut all = Contexts::read()?;
    let name = all.chosen(arguments.context.as_deref());
    let name = name.context("name the context: `bifrust logout --context NAME`")?;
    let mut context = all.named(&name)?.clone();
    ensure!(
        context.key.is_none(),
        "the context {name:?} has an API key and no login; `bifrust context remove {name}` deletes the saved key"
    );
    let Some(token) = context.token.take() else {
        eprintln!("the context {name:?} is not logged in");
        return Ok(ExitCode::SUCCESS);
    };
    token.revoke().with_context(|| {
        format!(
            "the issuer has not ended the login, so the token is kept; try again, or delete it with `bifrust context remove {name}`"
        )
    })?;
    all.contexts.insert(name.clone(), context);
    all.write()?;
    eprintln!("logged out of the context {name:?}");
    Ok(ExitCode::SUCCESS)
}
