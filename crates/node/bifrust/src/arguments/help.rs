//! Lists the commands in `bifrust --help` by task. Clap itself can only put all of them under one heading.

use std::fmt::Write as _;

use clap::{CommandFactory as _, FromArgMatches as _};

use super::Arguments;

/// The headings, each with its commands. The help shows only commands that are listed here.
const TASKS: [(&str, &[&str]); 8] = [
    (
        "Set up and run a broker",
        &[
            "init",
            "certificate",
            "start",
            "config",
            "doctor",
            "import",
            "demo",
        ],
    ),
    ("Send and receive messages", &["pub", "sub", "bench"]),
    (
        "Watch and troubleshoot",
        &[
            "status",
            "dashboard",
            "health",
            "console",
            "explain",
            "trace",
            "audit",
        ],
    ),
    (
        "Manage clients and messages",
        &["client", "subscription", "group", "retained"],
    ),
    (
        "Control access",
        &[
            "user",
            "role",
            "key",
            "ban",
            "auth",
            "ca",
            "authenticator",
            "chain",
        ],
    ),
    (
        "Manage tenants",
        &[
            "tenant", "plan", "usage", "host", "sink", "get", "diff", "apply",
        ],
    ),
    (
        "Manage the cluster and its data",
        &["cluster", "backup", "restore"],
    ),
    (
        "Set up this command line",
        &["context", "login", "logout", "completion", "man"],
    ),
];

impl Arguments {
    /// Parses the arguments of this process. Exits after printing the help or a mistake.
    pub(crate) fn of_process() -> Self {
        let matches = with_retired_flags(with_tasks(Self::command())).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

/// Accepts the retired flags without showing them.
fn with_retired_flags(mut program: clap::Command) -> clap::Command {
    for &(command, flag) in bifrust_node::config::RETIRED_FLAGS {
        let only_on = |value: &str| match value {
            "true" => Ok(true),
            _ => Err("this flag is retired, and cannot be turned off; leave it out"),
        };
        let flag = clap::Arg::new(flag).long(flag).hide(true);
        let flag = flag
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true");
        program = with_flag(program, command, flag.value_parser(only_on));
    }
    program
}

/// Adds a flag to the subcommand whose words are `path`.
fn with_flag(command: clap::Command, path: &str, flag: clap::Arg) -> clap::Command {
    match path.split_once(' ') {
        Some((name, rest)) => command.mut_subcommand(name, |it| with_flag(it, rest, flag)),
        None => command.mut_subcommand(path, |it| it.arg(flag)),
    }
}

fn with_tasks(program: clap::Command) -> clap::Command {
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = program.get_subcommands().map(clap::Command::get_name);
    let width = names.map(str::len).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    // Writing to a string cannot fail.
    for (task, names) in TASKS {
        let _ = writeln!(template, "{header}{task}:{header:#}");
        for command in names
            .iter()
            .filter_map(|name| program.find_subcommand(name))
        {
            let about = command.get_about().cloned().unwrap_or_default();
            let name = command.get_name();
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
        template.push('\n');
    }
    let _ = write!(
        template,
        "{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retired_flag_cannot_be_turned_off() {
        for (end, is_accepted) in [("", true), ("=true", true), ("=false", false)] {
            let flag = format!("--set-aside-refused{end}");
            let line = ["bifrust", "group", "declare", &flag, "$share/g/t"];
            let parsed = with_retired_flags(Arguments::command()).try_get_matches_from(line);
            assert_eq!(parsed.is_ok(), is_accepted, "{flag}");
        }
    }

    #[test]
    fn a_retired_flag_is_accepted_and_not_shown() {
        let mut program = with_retired_flags(Arguments::command());
        let line = ["bifrust", "init", "--to", "etc", "--deny-without-rules"];
        program.try_get_matches_from_mut(line).unwrap();
        let init = program.find_subcommand_mut("init").unwrap();
        assert!(!init.render_long_help().to_string().contains("deny-without"));
    }

    #[test]
    fn the_help_lists_each_command_under_one_task() {
        let help = with_tasks(Arguments::command()).render_help().to_string();
        for command in Arguments::command().get_subcommands() {
            let name = command.get_name();
            let lines = help.matches(&format!("\n  {name} ")).count();
            assert_eq!(lines, 1, "put `{name}` into one group of TASKS:\n{help}");
        }
    }
}
