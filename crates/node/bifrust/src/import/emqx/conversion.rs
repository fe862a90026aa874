//! Converts the rules of `acl.conf` into the ordered rules of one role.
//!
//! In both brokers the first rule that matches decides. So the role never allows more than EMQX as long as a converted
//! rule that allows matches no more than its original, and one that denies matches no less. Each step keeps to that,
//! except for names with a line break where an expression ends with `.*$`.

use std::path::Path;

use bifrust_node::config::Place;
use bifrust_providers::ROLE_RULES_MAX;

use super::rules::{Action, Rule};
use super::topics::Filter;
use super::{Effect, Mistake, Version, clients, topics};
use crate::import::report::{Level, Report};

/// Maximum size of the rules as JSON. A role has 128 KiB, of which its other fields need a little.
const BYTES_MAX: usize = 127 << 10;

const FORBIDDEN_PUBLISH: &str = "by default, EMQX ignores a forbidden publish, but BifRust disconnects an MQTT 3 client \
     that sends one; to keep such clients connected, set the tenant's setting ForbiddenPublishV3 to ack";

/// The ordered rules of the role.
pub(super) struct Converted {
    pub(super) version: Version,
    /// Each rule with its line in `acl.conf`; `None` for the rule that stands for `--no-match allow`.
    pub(super) rules: Vec<(Option<usize>, String)>,
}

/// What the conversion of one rule has to know, and where it reports differences.
pub(super) struct Notes<'a> {
    pub(super) version: Version,
    pub(super) effect: Effect,
    place: Place,
    report: &'a mut Report,
}

impl Notes<'_> {
    pub(super) fn add(&mut self, level: Level, message: impl Into<String>) {
        self.report.add(level, &self.place, "", message);
    }
}

/// The role so far.
#[derive(Default)]
struct Draft {
    rules: Vec<(Option<usize>, String)>,
    bytes: usize,
    /// Whether the report has said that wildcards allow no topics that begin with `$`.
    has_told_of_system_topics: bool,
    /// Whether a rule matches everything, so that no later one is asked.
    is_complete: bool,
}

pub(super) fn convert(
    file: &Path,
    rules: &[Rule],
    version: Version,
    no_match: Effect,
    report: &mut Report,
) -> Result<Converted, Mistake> {
    let (mut draft, place) = (Draft::default(), |line| Place::Line(file.to_owned(), line));
    for rule in rules {
        let mut notes = Notes {
            version,
            effect: rule.effect,
            place: place(rule.line),
            report: &mut *report,
        };
        if draft.is_complete {
            notes.add(
                Level::NoEffect,
                "an earlier rule matches everything, so this rule is left out",
            );
        } else if rule.effect == Effect::Deny && rule.matches_everything() {
            // Clients are denied whatever nothing allows. As a rule of the role, this would also override each user's own rules.
            draft.is_complete = true;
        } else {
            draft
                .add(rule, &mut notes)
                .map_err(|why| (rule.line, why))?;
        }
    }
    if !draft.is_complete && no_match == Effect::Allow {
        draft
            .push(None, "allow all #".to_owned())
            .map_err(|why| (0, why))?;
    } else if !draft.is_complete {
        let why = "the file does not end with {allow, all} or {deny, all}, so the role denies what no rule matches; if \
                   EMQX allows that (authorization.no_match, or acl_nomatch), import again with --no-match allow";
        report.add(
            Level::ToDo,
            &place(rules.last().map_or(0, |it| it.line)),
            "",
            why,
        );
    }
    report.add(Level::Differs, &place(0), "", FORBIDDEN_PUBLISH);
    Ok(Converted {
        version,
        rules: draft.rules,
    })
}

impl Draft {
    fn add(&mut self, rule: &Rule, notes: &mut Notes<'_>) -> Result<(), String> {
        let alternatives = clients::convert(&rule.who, notes)?;
        let filters: Vec<_> = rule
            .topics
            .iter()
            .filter_map(|it| topics::convert(it, notes))
            .collect();
        let Some(options) = options(&rule.action).filter(|_| !alternatives.is_empty()) else {
            return Ok(());
        };
        let effect = if rule.effect == Effect::Allow {
            "allow"
        } else {
            "deny"
        };
        for filter in &filters {
            self.tell_differences(rule, filter, notes);
            for conditions in &alternatives {
                let text = format!(
                    "{effect} {} {}{conditions}{options}",
                    rule.action.scope,
                    filter.written()
                );
                self.push(Some(rule.line), text)?;
            }
        }
        self.is_complete = rule.matches_everything();
        Ok(())
    }

    fn tell_differences(&mut self, rule: &Rule, filter: &Filter, notes: &mut Notes<'_>) {
        if rule.action.scope == "publish" {
            return;
        }
        if rule.effect == Effect::Deny && filter.has_wider_filters() {
            let why = format!(
                "a wider subscription that includes topics of {} is refused too; EMQX accepts it and delivers them",
                filter.written()
            );
            notes.add(Level::Differs, why);
        } else if rule.effect == Effect::Allow
            && filter.begins_with_wildcard()
            && !self.has_told_of_system_topics
        {
            self.has_told_of_system_topics = true;
            let why = "here and below, a wildcard at the start allows no topic that begins with $; add a rule for $SYS/# \
                       if clients need it";
            notes.add(Level::Differs, why);
        }
    }

    fn push(&mut self, line: Option<usize>, rule: String) -> Result<(), String> {
        self.bytes += serde_json::Value::from(rule.as_str()).to_string().len() + 1;
        self.rules.push((line, rule));
        if self.rules.len() > ROLE_RULES_MAX || self.bytes > BYTES_MAX {
            return Err(format!(
                "from here on the rules do not fit into a role, which holds {ROLE_RULES_MAX} rules with one topic each, and \
                 128 KiB; replace the rules for single clients by rules with a placeholder, or give them to those users"
            ));
        }
        Ok(())
    }
}

/// The conditions for the QoS and the retain flag; `None` if no QoS meets them.
fn options(action: &Action) -> Option<String> {
    let qos = match &action.qos {
        Some(levels) if levels.is_empty() => return None,
        Some(levels) => {
            let named = (0..=2)
                .filter(|it| levels.contains(it))
                .map(|it| it.to_string());
            format!(" qos={}", named.collect::<Vec<_>>().join(","))
        }
        None => String::new(),
    };
    Some(
        qos + &action
            .retain
            .map(|it| format!(" retain={it}"))
            .unwrap_or_default(),
    )
}
