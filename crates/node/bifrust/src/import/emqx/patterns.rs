//! Turns a regular expression such as `^pump-.*$` or `^(ann|bob)$` into the names and prefixes that it matches.

use bifrust_providers::ROLE_RULES_MAX;

/// Maximum size of all alternatives of one expression. A role holds no more.
const BYTES_MAX: usize = 128 << 10;

/// What may follow the literal text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    Nothing,
    Anything,
    /// `.*$`, which matches no line break except a final one.
    Line,
}

/// `None` if the expression has more than literal text, alternatives, and groups that are not nested.
pub(super) fn literals(regex: &str) -> Option<Vec<(String, Rest)>> {
    expand(regex)?.iter().map(|it| literal(it)).collect()
}

/// The alternatives of an expression, without groups.
fn expand(mut rest: &str) -> Option<Vec<String>> {
    let (mut done, mut open) = (Vec::new(), vec![String::new()]);
    while !rest.is_empty() {
        let choices: Vec<&str>;
        if let Some(behind) = rest.strip_prefix('|') {
            done.extend(std::mem::replace(&mut open, vec![String::new()]));
            (choices, rest) = (vec![""], behind);
        } else if let Some(group) = rest.strip_prefix("(?:").or_else(|| rest.strip_prefix('(')) {
            let (inner, behind) = group.split_once(')')?;
            (choices, rest) = (inner.split('|').collect(), behind);
        } else {
            let (text, behind) = rest.split_at(rest.find(['(', '|']).unwrap_or(rest.len()));
            (choices, rest) = (vec![text], behind);
        }
        let bytes = |all: &[String]| all.iter().map(String::len).sum::<usize>();
        // Joining must not give an escape or a repetition another meaning.
        if choices
            .iter()
            .any(|it| it.ends_with('\\') || it.starts_with('*'))
            || done.len() + open.len() * choices.len() > ROLE_RULES_MAX
            || bytes(&done) + bytes(&open) * choices.len() + choices.concat().len() * open.len()
                > BYTES_MAX
        {
            return None;
        }
        open = open
            .iter()
            .flat_map(|start| choices.iter().map(move |it| format!("{start}{it}")))
            .collect();
    }
    done.extend(open);
    Some(done)
}

fn literal(regex: &str) -> Option<(String, Rest)> {
    let (mut chars, mut literal) = (regex.strip_prefix('^')?.chars(), String::new());
    let rest = loop {
        match chars.as_str() {
            "$" => break Rest::Nothing,
            "" | ".*" => break Rest::Anything,
            ".*$" => break Rest::Line,
            _ => literal.push(match chars.next()? {
                '\\' => chars.next().filter(char::is_ascii_punctuation)?,
                plain if plain.is_ascii_alphanumeric() || "-_:@/ =,".contains(plain) => plain,
                _ => return None,
            }),
        }
    };
    (!literal.is_empty()).then_some((literal, rest))
}
