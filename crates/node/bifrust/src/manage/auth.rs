//! `bifrust auth test`.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use bifrust_api::types::{AuthTest, AuthTestReport, MethodAnswer};
use bifrust_text::time::format_seconds;
use clap::{Args, Subcommand};

use super::{Answer, Common, columns};
use crate::password;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Show what each authenticator of a running node answers for credentials
    ///
    /// The password or token comes from --password-file, else from stdin. No client is connected, but authenticators ask
    /// their servers, so a wrong password counts toward locking an account.
    ///
    /// The admin of a tenant can try only clients that name this tenant, as with --user TENANT/USER.
    ///
    /// Exit code 1 if the client would be refused, or may not use a topic that is named.
    #[command(after_help = "Examples:
  bifrust auth test --user acme/alice
  bifrust auth test --password-file token.jwt --port 8883 --publish devices/7/up")]
    Test(Test),
}

#[derive(Args, Debug)]
struct Test {
    /// The user name as a client sends it, such as TENANT/USER
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The tenant of --user: the client sends TENANT/USER as its user name
    #[arg(long, value_name = "NAME", requires = "user", value_parser = bifrust_model::TenantName::new)]
    tenant: Option<bifrust_model::TenantName>,
    /// File with the password or token; a final line break is ignored
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The client sends no password
    #[arg(long, conflicts_with = "password_file")]
    no_password: bool,
    /// The client id [default: the id that the credentials or a binding demand, or else auth-test]
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The port of the listener [default: the first listener]
    #[arg(long)]
    port: Option<u16>,
    /// The host name that a TLS client asks for
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// The client has a valid certificate with this common name
    #[arg(long, value_name = "NAME")]
    common_name: Option<String>,
    /// Also check whether the client may publish to this topic
    #[arg(long, value_name = "TOPIC")]
    publish: Option<String>,
    /// Also check whether the client may subscribe to this filter
    #[arg(long, value_name = "FILTER")]
    subscribe: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let Command::Test(flags) = &arguments.command;
    let password = (!flags.no_password).then(|| password::read(flags.password_file.as_deref()));
    let password = password.transpose()?.map(String::from_utf8).transpose();
    let test = AuthTest {
        port: flags.port,
        user_name: match (&flags.tenant, &flags.user) {
            (Some(tenant), Some(user)) => Some(format!("{tenant}/{user}")),
            (_, user) => user.clone(),
        },
        password: password.ok().context("the password is not UTF-8")?,
        client_id: flags.client_id.clone(),
        host: flags.host.clone(),
        common_name: flags.common_name.clone(),
        publish: flags.publish.clone(),
        subscribe: flags.subscribe.clone(),
    };
    let report: Answer<AuthTestReport> = client.post("auth/test", &test)?;
    if output.is_json() {
        output.done(&report, "")?;
    } else {
        let columns = columns!(|it: MethodAnswer| "AUTHENTICATOR" => it.method, "ANSWER" => it.answer, "REASON" => it.reason);
        output.table(&report.methods, columns, "the chain has no authenticator")?;
        writeln!(io::stdout())?;
        let lines = columns!(|it: AuthTestReport|
            "listener" => it.listener,
            "accepted" => it.accepted,
            "refusal" => it.refusal,
            "tenant" => it.tenant,
            "user" => it.user,
            "only client id" => it.client_id,
            "expires at" => it.expires_at.and_then(time),
            "may publish" => it.may_publish,
            "publish reason" => it.publish_reason,
            "may subscribe" => it.may_subscribe,
            "subscribe reason" => it.subscribe_reason,
        );
        output.lines(&*report, lines)?;
    }
    let asked = [
        (&test.publish, report.may_publish),
        (&test.subscribe, report.may_subscribe),
    ];
    let is_permitted = asked
        .iter()
        .all(|(topic, may)| topic.is_none() || *may == Some(true));
    Ok(u8::from(!(report.accepted && is_permitted)).into())
}

/// `None` after the year 9999, which RFC 3339 cannot express.
fn time(seconds: u64) -> Option<String> {
    let time = (seconds < 253_402_300_800).then(|| UNIX_EPOCH + Duration::from_secs(seconds))?;
    Some(format_seconds(time))
}
