//! `bifrust user`, and its work on a users file.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use bifrust_api::types::{self, Direction};
use bifrust_providers::{
    ListedUser, NO_PASSWORD, OTHER_USERS, ScramVerifier, User, UserFile, UserFileContent,
    all_topics, hash_password, is_password,
};
use bifrust_text::search::Search;
use serde_json::{Value, json};

use crate::arguments::{UserAdd, UserCommand, UserList, UserName, UserRemove};
use crate::escape;
use crate::manage::{self, Common, Output};
use crate::password;

/// The rights of a user of the file that has no list. Only a node knows the roles.
const NO_LIST: &str = "only what default roles allow";

pub(crate) fn run(command: &UserCommand, common: &Common) -> anyhow::Result<ExitCode> {
    let output = &common.output;
    let file = match command {
        UserCommand::Add(UserAdd { name, preview, .. })
        | UserCommand::Remove(UserRemove { name, preview }) => {
            anyhow::ensure!(
                name.file.is_none() || !preview.dry_run,
                "--dry-run asks the running node; leave out either it or --file"
            );
            &name.file
        }
        UserCommand::Rights(name) => &name.file,
        UserCommand::List(list) => &list.file,
        UserCommand::OldPasswords(_) | UserCommand::Import(_) | UserCommand::Export(_) => &None,
    };
    if let Some(file) = file {
        anyhow::ensure!(
            !common.remote.is_given(),
            "--file edits a file on this machine and asks no node; leave out either it or the flags for the node"
        );
        match command {
            UserCommand::Add(add) => self::add(file, output, add),
            UserCommand::Remove(it) => remove(file, output, &it.name),
            UserCommand::Rights(_) => {
                anyhow::bail!("only a running node knows the roles of a user; leave out --file")
            }
            UserCommand::List(list) => self::list(file, output, list),
            UserCommand::OldPasswords(_) | UserCommand::Import(_) | UserCommand::Export(_) => {
                unreachable!("they have no --file")
            }
        }?;
    } else {
        let client = common.remote.client()?;
        match command {
            UserCommand::Add(add) => manage::user::add(&client, output, add),
            UserCommand::Remove(it) => manage::user::remove(&client, output, it),
            UserCommand::Rights(name) => manage::user::show_rights(&client, output, name),
            UserCommand::List(list) => manage::user::list(&client, output, list),
            UserCommand::Import(it) => manage::user_import::import(&client, output, it),
            UserCommand::Export(it) => manage::user_export::export(&client, output, it),
            UserCommand::OldPasswords(it) => manage::user::list_old_passwords(&client, output, it),
        }?;
    }
    Ok(ExitCode::SUCCESS)
}

fn add(file: &Path, output: &Output, add: &UserAdd) -> anyhow::Result<()> {
    let file = UserFile::new(file);
    let all = || add.all_topics.then(all_topics);
    let publish = all().or_else(|| rules(&add.publish, add.publish_nothing));
    let subscribe = all().or_else(|| rules(&add.subscribe, add.subscribe_nothing));
    let has_list = publish.is_some() || subscribe.is_some();
    check_new(&file, add, has_list)?;
    let reads_password = !(add.no_password || add.keep_password);
    let password = reads_password.then(|| password::read(add.password_file.as_deref()));
    let password = password.transpose()?;
    warn(file.load()?.as_ref());
    let is_created = !file.path().exists();
    let (tenant, name) = add.name.named();
    // Created even without --scram: a user that already has a verifier needs one for the new
    // password.
    let scram = password.as_deref().map(ScramVerifier::new).transpose()?;
    let scram = scram.map(|verifier| verifier.to_string());
    let user = User {
        tenant: tenant.to_owned(),
        name: name.to_owned(),
        password: (password.as_deref())
            .map_or_else(|| Ok(NO_PASSWORD.to_owned()), hash_password)?,
        scram: scram.clone().filter(|_| add.scram),
        publish,
        subscribe,
        default_roles_only: add.default_roles_only,
        acl: None,
        bind_client_id: add.bind_client_id,
    };
    let is_new = file.merge(user, |user, old| {
        user.bind_client_id = user.bind_client_id.or(old.bind_client_id);
        // Rules that were not given stay: a new password must not remove them.
        if !(add.all_topics || add.default_roles_only) {
            user.publish = user.publish.take().or(old.publish);
            user.subscribe = user.subscribe.take().or(old.subscribe);
            user.acl = old.acl;
            user.default_roles_only = old.default_roles_only && !has_list;
        }
        if add.keep_password {
            user.password = old.password;
            user.scram = old.scram.filter(|_| !add.no_scram);
            return;
        }
        let Some(password) = &password else { return };
        if let Some(old) = old.scram.filter(|_| !add.no_scram && !add.scram) {
            // A verifier of the same password stays, because clients may depend on the one that an
            // older version created.
            let is_same = old
                .parse()
                .is_ok_and(|it: ScramVerifier| it.is_of(password));
            user.scram = if is_same { Some(old) } else { scram };
        }
        if is_password(password, &old.password) {
            user.password = old.password; // a new hash of the same password would close the user's connections
        }
    })?;
    if is_created {
        eprintln!("created {}", file.path().display()); // shows a mistyped path
    }
    let what = if is_new { "added" } else { "changed" };
    output.done(&(), &format!("{what} {tenant}/{name}"))?;
    match find(&file, tenant, name)? {
        Some(user) if user.publish.is_some() || user.subscribe.is_some() || user.acl.is_some() => {
            print_rights(&user)
        }
        _ => eprintln!(
            "{}  {NO_LIST}",
            escape::printable(&format!("{tenant}/{name}"))
        ),
    }
    warn_if_refused(&file);
    Ok(())
}

/// Fails for a new user without rules or without a password, which is what a misspelt name leads to.
fn check_new(file: &UserFile, add: &UserAdd, has_list: bool) -> anyhow::Result<()> {
    let (tenant, name) = add.name.named();
    if find(file, tenant, name)?.is_some() {
        return Ok(());
    }
    anyhow::ensure!(
        !add.keep_password,
        "{} has no user {tenant}/{name}; to add it, leave out --keep-password",
        file.path().display()
    );
    anyhow::ensure!(
        has_list || add.default_roles_only,
        "the new user {tenant}/{name} has no topic rules, so it could do nothing; add --publish, --subscribe or \
         --all-topics, or --default-roles-only if the default roles of its tenant are its rules"
    );
    Ok(())
}

/// These commands also work on a file in which users lack rules, so that they can repair it.
fn warn_if_refused(file: &UserFile) {
    if let Err(error) = file.load_for_node() {
        let error = escape::printable(&error.to_string());
        eprintln!("warning: a node refuses this file: {error}");
    }
}

/// A user of the file, which does not know the default roles of tenants.
fn find(file: &UserFile, tenant: &str, name: &str) -> anyhow::Result<Option<types::User>> {
    let users = file.read()?;
    let user = users
        .iter()
        .find(|it| it.tenant == tenant && it.name == name);
    Ok(user.map(as_in_api))
}

/// Prints what a user may do now, and any doubt about its rules. It goes to stderr, because scripts read the one
/// line on stdout.
pub(crate) fn print_rights(user: &types::User) {
    let name = format!("{}/{}", user.tenant, user.name);
    let [publish, subscribe] =
        [Direction::Publish, Direction::Subscribe].map(|it| rights(user, it));
    let line = format!("{name}  publish: {publish}  subscribe: {subscribe}");
    let acl = user.acl.as_ref().map(|acl| format!("  acl: {acl:?}"));
    eprintln!("{}", escape::printable(&(line + &acl.unwrap_or_default())));
    let doubts = user.warning.clone().or_else(|| user.placeholder_warning());
    if let Some(warning) = doubts {
        eprintln!(
            "warning: {}",
            escape::printable(&format!("{name}: {warning}"))
        );
    }
}

/// Says that the name of a removed user now leads to the user for all other names.
fn print_fallback(others: &types::User) {
    eprintln!("warning: the user {OTHER_USERS} of the users file now stands for this name");
    print_rights(others);
}

/// The topics that a user may use in one direction, in words.
pub(crate) fn rights(user: &types::User, direction: Direction) -> String {
    let rules = match direction {
        Direction::Publish => &user.publish,
        Direction::Subscribe => &user.subscribe,
    };
    let is_left_to_acl = user.acl.is_some() && rules.is_none();
    if user.roles.is_some() || !(user.default_roles.is_empty() || is_left_to_acl) {
        let named = user.roles.as_deref().unwrap_or_default();
        // With an empty list, the default roles can only deny.
        let gains = [rules, &user.roles]
            .into_iter()
            .flatten()
            .all(|list| !list.is_empty());
        let defaults = user
            .default_roles
            .iter()
            .filter(|it| gains && !named.contains(it));
        let all: Vec<_> = (rules.iter().flatten().cloned())
            .chain(named.iter().map(|it| format!("(role {it})")))
            .chain(defaults.map(|it| format!("(default role {it})")))
            .collect();
        return in_words(Some(&all));
    }
    match rules {
        None if user.acl.is_some() => "what the acl allows".to_owned(),
        rules => in_words(rules.as_deref()),
    }
}

pub(crate) fn rules(given: &[String], nothing: bool) -> Option<Vec<String>> {
    (nothing || !given.is_empty()).then(|| given.to_vec())
}

fn remove(file: &Path, output: &Output, name: &UserName) -> anyhow::Result<()> {
    let file = UserFile::new(file);
    warn(file.load()?.as_ref());
    let (tenant, user) = name.named();
    anyhow::ensure!(
        file.remove(tenant, user)?,
        "{} has no user {tenant}/{user}",
        file.path().display()
    );
    output.done(&(), &format!("removed {tenant}/{user}"))?;
    if let Some(others) = find(&file, tenant, OTHER_USERS)? {
        print_fallback(&others);
    }
    warn_if_refused(&file);
    Ok(())
}

fn list(file: &Path, output: &Output, list: &UserList) -> anyhow::Result<()> {
    let file = UserFile::new(file);
    let content = file.load()?;
    warn(content.as_ref());
    let Some(content) = content else {
        let path = file.path().display();
        let what = if file.path().exists() {
            "is empty"
        } else {
            "does not exist"
        };
        anyhow::bail!("{path} {what}; `bifrust user add` creates it");
    };
    warn_if_refused(&file);
    let mut users = content.users;
    users.retain(|user| (list.tenant.as_ref()).is_none_or(|only| only.as_str() == user.tenant));
    let search = Search::new(list.search.as_deref().unwrap_or_default());
    users.retain(|user| search.matches(&user.name));
    if output.is_json() && !list.json {
        let listed = |user: &User| json!(types::User::from(ListedUser::from(user)));
        return output.table::<Value>(&users.iter().map(listed).collect::<Vec<_>>(), &[], "");
    }
    let mut out = std::io::stdout().lock();
    for user in users {
        if list.json {
            writeln!(out, "{}", json_line(&as_in_api(&user)))?;
        } else {
            let shown = as_in_api(&user);
            let [publish, subscribe] =
                [Direction::Publish, Direction::Subscribe].map(|it| rights(&shown, it));
            let rules = format!("publish: {publish}  subscribe: {subscribe}");
            let rules = match &user.acl {
                None if user.publish.is_none() && user.subscribe.is_none() => NO_LIST.to_owned(),
                None => rules,
                Some(acl) if user.publish.is_none() && user.subscribe.is_none() => {
                    format!("acl: {acl:?}")
                }
                Some(acl) => format!("{rules}  acl: {acl:?}"),
            };
            let line = format!("{}/{}  {rules}", user.tenant, user.name);
            writeln!(out, "{}", escape::printable(&line))?;
        }
    }
    Ok(())
}

fn as_in_api(user: &User) -> types::User {
    ListedUser::from(user).into()
}

/// A user as `--json` prints it.
pub(crate) fn json_line(user: &types::User) -> String {
    let mut line = json!({
        "tenant": user.tenant,
        "user": user.name,
        "publish": user.publish,
        "subscribe": user.subscribe,
        "source": user.source,
    });
    if let Some(acl) = &user.acl {
        line["acl"] = json!(acl);
    }
    if let Some(is_bound) = user.bind_client_id {
        line["bind_client_id"] = json!(is_bound);
    }
    if let Some(roles) = &user.roles {
        line["roles"] = json!(roles);
    }
    if !user.default_roles.is_empty() {
        line["default_roles"] = json!(user.default_roles);
    }
    escape::json(&line.to_string()).into_owned()
}

fn warn(content: Option<&UserFileContent>) {
    if let Some(warning) = content.and_then(|content| content.warning.as_ref()) {
        eprintln!("warning: {}", escape::printable(warning));
    }
}

fn in_words(rules: Option<&[String]>) -> String {
    match rules {
        None | Some([]) => "nothing".to_owned(),
        Some(rules) => rules.join(" "),
    }
}
