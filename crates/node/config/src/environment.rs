//! Reads `BIFRUST__SECTION__KEY` variables, which override the config file.

use crate::keys::Key;
use crate::problem::{Place, Problem};
use crate::suggest;
use crate::value_kind::is_method_name;
use crate::values::{Value, Values};

/// Prefix of variables that set config keys; those with a single underscore have other purposes.
const PREFIX: &str = "BIFRUST__";
/// Suffix of variables that name a file with the value.
const FILE_SUFFIX: &str = "_FILE";

/// The environment of this process; an error if a variable with our prefix is not valid text.
pub(crate) fn of_process() -> Result<Vec<(String, String)>, Problem> {
    let all = std::env::vars_os().map(|(name, value)| {
        let name = name.to_string_lossy().into_owned();
        match value.into_string() {
            Ok(value) => Ok(Some((name, value))),
            Err(_) if !name.starts_with(PREFIX) => Ok(None),
            Err(_) => Err(Problem {
                place: Place::Environment(name),
                key: String::new(),
                message: "its value is not UTF-8".to_owned(),
            }),
        }
    });
    all.filter_map(Result::transpose).collect()
}

/// Adds valid values to `values` and reports the others in `problems`. Returns a warning that names
/// the empty variables, which count as not set.
pub(crate) fn read(
    environment: &[(String, String)],
    keys: &[Key],
    values: &mut Values,
    problems: &mut Vec<Problem>,
) -> Option<Problem> {
    let mut unset = Vec::new();
    for (name, text) in environment {
        let Some(path) = name.strip_prefix(PREFIX) else {
            continue;
        };
        let place = Place::Environment(name.clone());
        match value(path, text, keys) {
            Ok(Some((key, value))) => values.set(&key, value, place),
            Ok(None) => unset.push(name.as_str()),
            Err((key, message)) => problems.push(Problem {
                place,
                key,
                message,
            }),
        }
    }
    (!unset.is_empty()).then(|| Problem {
        place: Place::Environment(unset.join(", ")),
        key: String::new(),
        message: "empty, counts as not set".to_owned(),
    })
}

/// The key and value of a variable. `None` if the variable is empty and its key accepts no empty
/// value: compose files pass unset variables as empty ones. For a key that restricts clients this is
/// an error, because the operator wanted a restriction that would be missing. An error holds the
/// key, if it is known, and the problem.
fn value(
    path: &str,
    text: &str,
    keys: &[Key],
) -> Result<Option<(String, Value)>, (String, String)> {
    if let Some((key, full)) = find(path, keys) {
        return match key.value_kind.parse(text) {
            Ok(value) => Ok(Some((full, value))),
            Err(_) if text.is_empty() && !key.restricts => Ok(None),
            Err(message) => Err((full, message)),
        };
    }
    let of_file = path.strip_suffix(FILE_SUFFIX);
    let Some((key, full)) = of_file.and_then(|path| find(path, keys)) else {
        return Err((String::new(), unknown(path, keys)));
    };
    if text.is_empty() && !key.restricts {
        return Ok(None);
    }
    let content = std::fs::File::open(text)
        .and_then(bifrust_text::text_file::read_small)
        .map_err(|error| error.to_string());
    let content = content.and_then(|bytes| {
        bifrust_text::text_file::decode_text(bytes).map_err(|error| error.to_string())
    });
    let value = content
        .map_err(|error| format!("{text} cannot be read: {error}"))
        // Editors end a file with a line break, which is not part of the secret.
        .and_then(|content| key.value_kind.parse(content.trim_end_matches(['\n', '\r'])));
    match value {
        Ok(value) => Ok(Some((full, value))),
        Err(message) => Err((full, message)),
    }
}

/// The key that a variable sets, and its full path.
fn find<'k>(path: &str, keys: &'k [Key]) -> Option<(&'k Key, String)> {
    keys.iter().find_map(|key| {
        let mut full = Vec::new();
        let mut steps = path.split("__");
        for known in key.path.split('.') {
            let step = steps.next()?;
            match known {
                // Entries of lists have no names, so variables cannot set them.
                "[]" => return None,
                "*" if key.path.starts_with("auth.") => {
                    full.push(Some(step.to_ascii_lowercase()).filter(|it| is_method_name(it))?);
                }
                "*" if bifrust_model::TenantName::new(step).is_ok() => full.push(step.to_owned()),
                known if suggest::plain(known) == suggest::plain(step) => {
                    full.push(known.to_owned())
                }
                _ => return None,
            }
        }
        steps.next().is_none().then(|| (key, full.join(".")))
    })
}

fn unknown(path: &str, keys: &[Key]) -> String {
    let asked = path.replace("__", ".");
    let names = keys
        .iter()
        .filter(|key| key.is_in_use())
        .map(|key| key.path.as_str())
        .filter(|path| !path.contains(['*', '[']));
    match suggest::nearest(&asked, names) {
        Some(meant) => format!(
            "matches no config key; did you mean {PREFIX}{}?",
            meant.to_uppercase().replace('.', "__")
        ),
        None => "matches no config key; `bifrust config keys` lists all".to_owned(),
    }
}
