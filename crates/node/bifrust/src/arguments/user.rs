//! The arguments of `bifrust user`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::manage::preview::Preview;
use crate::manage::user_export::ExportArguments;
use crate::manage::user_import::{IMPORT_HELP, ImportArguments};

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Add a user, or give it a new password and new rules
    ///
    /// The password comes from --generate-secret or --password-file, else from stdin. A running node takes the change
    /// within a second.
    #[command(after_help = "Examples:
  bifrust user add --tenant acme --user pump-7 --generate-secret --role sensors
  bifrust user add --tenant acme --user pump-7 --generate-secret --keep-old-password 7d
  bifrust user add --tenant acme --user backend --all-topics
  printf %s \"$SECRET\" | bifrust user add --file users.toml --tenant acme --user bob --subscribe 'news/#'
  bifrust user add --file users.toml --tenant acme --user device \\
      --publish 'devices/%u/up' --subscribe 'devices/%u/#' --password-file secret

A user may do only what its rules, its roles or the tenant's default roles allow, so a new user
needs one of these. An existing user keeps the lists that you leave out. Rules are topic filters:
%c is the client id, %u the user name. No rule lifts the denials of a role.

Without --file, the user hides one of the same name in the users file, and keeps the rules of that
one. Rules for both directions replace them all, also an acl.")]
    Add(UserAdd),
    /// Remove a user
    ///
    /// Without --file, its persistent sessions end with their queued messages, and a user of the same name in the users
    /// file stays without effect.
    Remove(UserRemove),
    /// Show which topics a user may use, and the rule or role that decides each
    Rights(UserName),
    /// List users with their rules and their source
    List(UserList),
    /// List the users whose clients may still need their old password
    OldPasswords(crate::manage::InTenant),
    /// Add the users of a CSV or JSON file, with passwords, hashes or generated secrets
    ///
    /// The node checks the whole file first, so a file with a mistake changes nothing. Users that exist stay as they are,
    /// unless you give --replace. The import of a file of up to 32 MiB and 250,000 lines goes on in the node if this command
    /// is interrupted; repeat the command for a larger one.
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArguments),
    /// Write a tenant's users in the registry as CSV or JSON
    Export(ExportArguments),
}

#[derive(Args, Debug)]
pub(crate) struct UserName {
    /// Users file, as in `auth.file` of the config; created if missing [default: the registry of the running node]
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Tenant of the user; clients of tenants other than `default` connect as TENANT/USER
    #[arg(long)]
    pub(crate) tenant: Option<String>,
    /// Name of the user; without --tenant, TENANT/USER or a user of the tenant `default`
    #[arg(long)]
    pub(crate) user: String,
}

impl UserName {
    /// Tenant and user.
    pub(crate) fn named(&self) -> (&str, &str) {
        let whole = (bifrust_model::DEFAULT_TENANT, &self.user[..]);
        match &self.tenant {
            Some(tenant) => (tenant, &self.user),
            None => self.user.split_once('/').unwrap_or(whole),
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct UserAdd {
    #[command(flatten)]
    pub(crate) name: UserName,
    /// File with the password; a final line break is ignored
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Make a random password, and print only that on stdout; it is shown this once, and its logins need no slow hash
    #[arg(long, conflicts_with_all = ["file", "password_file", "no_password", "keep_password"])]
    pub(crate) generate_secret: bool,
    /// Let the old password work for this long too, such as 7d. With --keep-password, move its end; 0 ends it
    #[arg(long, value_name = "DURATION", conflicts_with = "file", value_parser = crate::manage::seconds::<u32>)]
    pub(crate) keep_old_password: Option<u32>,
    /// Read no password and accept none: for the user `anonymous`, and for users with a certificate
    #[arg(long, conflicts_with_all = ["password_file", "keep_password", "scram"])]
    pub(crate) no_password: bool,
    /// Change only the rules or roles of an existing user, and read no password
    #[arg(long, conflicts_with_all = ["password_file", "scram"])]
    pub(crate) keep_password: bool,
    /// Also allow SCRAM-SHA-256 (MQTT 5 enhanced authentication)
    #[arg(long)]
    pub(crate) scram: bool,
    /// No longer allow SCRAM-SHA-256
    #[arg(long, conflicts_with = "scram")]
    pub(crate) no_scram: bool,
    /// Topic filter that the user may publish to; may be given more than once
    #[arg(long, value_name = "FILTER")]
    pub(crate) publish: Vec<String>,
    /// Topic filter that the user may subscribe to; may be given more than once
    #[arg(long, value_name = "FILTER")]
    pub(crate) subscribe: Vec<String>,
    /// The user may not publish
    #[arg(long, conflicts_with = "publish")]
    pub(crate) publish_nothing: bool,
    /// The user may not subscribe
    #[arg(long, conflicts_with = "subscribe")]
    pub(crate) subscribe_nothing: bool,
    /// The user may publish and subscribe to all topics of its tenant, including $SYS, $events and $connect; replaces an acl too
    #[arg(long, conflicts_with_all = ["publish", "subscribe", "publish_nothing", "subscribe_nothing", "append"])]
    pub(crate) all_topics: bool,
    /// With --file: the user has no rules of its own, and may do what the tenant's default roles allow; removes an acl too
    #[arg(long, requires = "file",
        conflicts_with_all = ["publish", "subscribe", "publish_nothing", "subscribe_nothing", "all_topics"])]
    pub(crate) default_roles_only: bool,
    /// Whether each client id must be USER or USER/ANYTHING. A rule with %c needs this; false: a fleet shares the login
    #[arg(long, value_name = "BOOL")]
    pub(crate) bind_client_id: Option<bool>,
    /// A topic role from `bifrust role`; may be given more than once, and replaces the user's roles
    #[arg(long = "role", value_name = "NAME", conflicts_with = "file")]
    pub(crate) roles: Vec<String>,
    /// Take all topic roles away; the user keeps only what its own rules allow, and without rules nothing
    #[arg(long, conflicts_with_all = ["file", "roles"])]
    pub(crate) no_roles: bool,
    /// Remove the list of topic roles, so that the user also gets what the tenant's default roles allow
    #[arg(long, conflicts_with_all = ["file", "roles", "no_roles"])]
    pub(crate) reset_roles: bool,
    /// Add the given topic filters and roles to the user's lists, instead of replacing the lists
    #[arg(long, conflicts_with = "file")]
    pub(crate) append: bool,
    #[command(flatten)]
    pub(crate) preview: Preview,
}

#[derive(Args, Debug)]
pub(crate) struct UserRemove {
    #[command(flatten)]
    pub(crate) name: UserName,
    #[command(flatten)]
    pub(crate) preview: Preview,
}

#[derive(Args, Debug)]
pub(crate) struct UserList {
    /// Users file [default: all users of the running node and its cluster]
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Only the users of this tenant
    #[arg(long, value_name = "NAME", value_parser = bifrust_model::TenantName::new)]
    pub(crate) tenant: Option<bifrust_model::TenantName>,
    /// Only the users whose name contains this text, in any letter case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) search: Option<String>,
    /// A JSON object per user
    #[arg(long)]
    pub(crate) json: bool,
}
