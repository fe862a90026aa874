//! `bifrust config`.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use bifrust_model::TenantName;
use bifrust_node::StartError;
use bifrust_node::config::{Documented, Effective, Flags, Loaded, Sources, documented};
use bifrust_providers::UserFile;

use crate::arguments::{ConfigCommand, NodeArguments};
use crate::escape;

pub(crate) fn run(command: &ConfigCommand) -> anyhow::Result<ExitCode> {
    match command {
        ConfigCommand::Check { file } => check(file),
        ConfigCommand::Show(arguments) => show(arguments),
        ConfigCommand::Keys => keys(),
    }
}

fn check(file: &Path) -> anyhow::Result<ExitCode> {
    let loaded = Sources::of_process(Some(file), Flags::default())?.load()?;
    bifrust_node::check_addresses(&loaded.config)?;
    for warning in warnings(&loaded)? {
        eprintln!("warning: {}", escape::printable(&warning));
    }
    writeln!(std::io::stdout(), "{}: ok", file.display())?;
    Ok(ExitCode::SUCCESS)
}

/// What is unusual in a config, its certificates and its users file. Fails if these or the files of its
/// authentication methods cannot be used.
pub(crate) fn warnings(loaded: &Loaded) -> anyhow::Result<Vec<String>> {
    let config = &loaded.config;
    let certificates = bifrust_node::certificate_warnings(config).map_err(StartError::from)?;
    let of_methods = bifrust_node::auth_warnings(config)?;
    let all = loaded.warnings.0.iter().map(ToString::to_string);
    let mut all: Vec<String> = all.chain(certificates).chain(of_methods).collect();
    let users = UserFile::new(&config.auth.file);
    let content = users
        .load_for_node()
        .map_err(StartError::from)?
        .unwrap_or_default();
    if content.users.is_empty() && !config.is_dev && !config.has_named_methods() {
        all.push(format!(
            "{} has no user, so only users in the registry could connect; `bifrust user add` adds one",
            users.path().display()
        ));
    }
    let is_in_file = |tenant: &TenantName, name: &str| {
        (content.users.iter()).any(|user| user.tenant == tenant.as_str() && user.name == name)
    };
    let anonymous = bifrust_node::anonymous_warnings(config, is_in_file).into_iter();
    all.extend(anonymous.map(|warning| format!("unless the registry has that user: {warning}")));
    all.extend(content.warning.map(|warning| warning.to_string()));
    Ok(all)
}

fn show(arguments: &NodeArguments) -> anyhow::Result<ExitCode> {
    let loaded = arguments.sources()?.load()?;
    for warning in &loaded.warnings.0 {
        eprintln!("warning: {warning}");
    }
    let text = Effective::to_toml(&loaded.effective);
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn keys() -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    let own = |key: &Documented| !key.key.starts_with("tenants.*.settings");
    for key in documented().into_iter().filter(own) {
        let default = match &key.default {
            Some(default) => format!(" [{default}]"),
            None => String::new(),
        };
        let name = key.key.replace('*', "NAME");
        writeln!(out, "{name}\n    {}; {}{default}", key.help, key.takes)?;
    }
    writeln!(
        out,
        "tenants.NAME.settings.SETTING\n    any of the settings above for the tenant NAME [as settings.SETTING]"
    )?;
    Ok(ExitCode::SUCCESS)
}
