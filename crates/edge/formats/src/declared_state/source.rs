//! Parses the text of a document within the memory that the node has, and finds the lines of mistakes.

use std::borrow::Cow;

use bifrust_providers::{decode_text, explain_lookalike};
use bifrust_text::json;
use toml::de::{DeTable, DeValue};

use super::DeclaredState;
use super::sections::{self, Refusal, Sections, Subject};
use crate::room::Room;

/// A mistake that shows only when the document is compared with the registry.
#[derive(Debug)]
pub struct Mistake {
    /// The keys that lead to the table.
    pub path: Vec<String>,
    /// What is wrong.
    pub message: String,
}

impl From<String> for Mistake {
    /// A mistake of the whole document.
    fn from(message: String) -> Self {
        let path = Vec::new();
        Self { path, message }
    }
}

/// Applies [`json::check`] to the keys of a TOML table, because they too become members of a [`serde_json::Value`].
fn check_keys(table: &DeTable<'_>) -> serde_json::Result<()> {
    fn check_value(value: &DeValue<'_>) -> serde_json::Result<()> {
        match value {
            DeValue::Table(table) => check_keys(table),
            DeValue::Array(items) => items.iter().try_for_each(|it| check_value(it.get_ref())),
            _ => Ok(()),
        }
    }
    table.iter().try_for_each(|(key, value)| {
        if key.get_ref().starts_with('$') {
            json::check(format!("{}:", serde_json::to_string(key.get_ref())?).as_bytes())?;
        }
        check_value(value.get_ref())
    })
}

/// The text of a document. Its errors have the form `line 7: KEY: MESSAGE`, without the parts that are unknown.
pub struct Source {
    text: String,
    room: Room,
}

impl Source {
    /// Finds the encoding of a file, and decodes it.
    pub fn decode(bytes: Vec<u8>, room: Room) -> Result<Self, String> {
        // UTF-8 needs no copy.
        let text = match String::from_utf8(bytes) {
            Ok(mut text) if text.starts_with('\u{feff}') => {
                text.remove(0);
                text
            }
            Ok(text) => text,
            Err(other) => {
                room.take(3 * other.as_bytes().len())?;
                let text = decode_text(other.into_bytes());
                text.map_err(|error| located(Some(error.line), "", error.message))?
            }
        };
        Ok(Self { text, room })
    }

    /// Reads the text as JSON or TOML.
    pub fn parse(&self) -> Result<DeclaredState, String> {
        if self.is_json() {
            self.parse_json()
        } else {
            self.parse_toml()
        }
    }

    /// No TOML document begins with a brace.
    fn is_json(&self) -> bool {
        self.text.trim_start().starts_with('{')
    }

    fn parse_json(&self) -> Result<DeclaredState, String> {
        let describe = |key: &str, error: &serde_json::Error| {
            let message = error.to_string();
            let message = message
                .rsplit_once(" at line ")
                .map_or(&*message, |it| it.0);
            located(Some(error.line()), key, message)
        };
        let bytes = sections::bytes_of_json(self.text.as_bytes());
        self.room.take(bytes.map_err(|it| self.describe(it))?)?;
        json::check(self.text.as_bytes()).map_err(|error| error.to_string())?;
        let mut parser = serde_json::Deserializer::from_str(&self.text);
        let state = serde_path_to_error::deserialize(&mut parser);
        let state = state.map_err(|error| describe(&error.path().to_string(), error.inner()))?;
        parser.end().map_err(|error| describe("", &error))?;
        Ok(state)
    }

    fn parse_toml(&self) -> Result<DeclaredState, String> {
        let all = sections::of_toml(&self.text, &self.room).map_err(|it| self.describe(it))?;
        let mut state = DeclaredState::default();
        for piece in sections::pieces(&all) {
            let read = self.parse_piece(piece)?;
            match piece[0].subject {
                Subject::Cluster => state = read,
                Subject::Tenant(_) => state.tenants.0.extend(read.tenants.0),
                Subject::Users(_) => self.add_users(piece, read, &mut state)?,
            }
        }
        Ok(state)
    }

    /// Adds the users that were read from a piece.
    fn add_users(
        &self,
        piece: &[Sections<'_>],
        read: DeclaredState,
        state: &mut DeclaredState,
    ) -> Result<(), String> {
        for (name, tenant) in read.tenants.0 {
            let users = &mut state.tenants.0.entry(name.clone()).or_default().users.0;
            for (user, declared) in tenant.users.0 {
                if users.insert(user.clone(), declared).is_some() {
                    let path = ["tenants", name.0.as_str(), "users", user.0.as_str()];
                    let why = "appears a second time; keep only one";
                    return Err(located(self.line_in(piece, &path), &path.join("."), why));
                }
            }
        }
        Ok(())
    }

    /// The text of a piece. Fails if the node lacks the memory for parsing it.
    fn text_of(&self, piece: &[Sections<'_>]) -> Result<Cow<'_, str>, String> {
        self.room.take(piece.iter().map(|it| it.bytes).sum())?;
        Ok(match piece {
            [only] => Cow::Borrowed(&self.text[only.range.clone()]),
            _ => Cow::Owned(
                piece
                    .iter()
                    .map(|it| &self.text[it.range.clone()])
                    .collect(),
            ),
        })
    }

    fn parse_piece(&self, piece: &[Sections<'_>]) -> Result<DeclaredState, String> {
        let describe = |key: &str, error: &toml::de::Error| {
            let at = error.span().map(|span| position(piece, span.start));
            let hint = at.map(|at| explain_lookalike(&self.text, at));
            let message = error.message().replace('\n', "; ") + &hint.unwrap_or_default();
            located(at.map(|at| self.line(at)), key, &message)
        };
        let text = self.text_of(piece)?;
        let document = DeTable::parse(&text).map_err(|error| describe("", &error))?;
        check_keys(document.get_ref()).map_err(|error| error.to_string())?;
        let state = serde_path_to_error::deserialize(toml::Deserializer::from(document));
        state.map_err(|error| describe(&error.path().to_string(), error.inner()))
    }

    /// The message of a mistake, with its line and key.
    pub fn locate(&self, mistake: &Mistake) -> String {
        let path = Vec::from_iter(mistake.path.iter().map(String::as_str));
        located(self.line_of(&path), &path.join("."), &mistake.message)
    }

    fn line_of(&self, path: &[&str]) -> Option<usize> {
        let name = *path.last().filter(|_| !self.is_json())?;
        let all = sections::of_toml(&self.text, &self.room).ok()?;
        let may_have = |piece: &&[Sections<'_>]| match piece[0].subject {
            Subject::Cluster => true,
            Subject::Tenant(tenant) => path.get(1) == Some(&tenant),
            // A name with such characters may be written with escapes.
            Subject::Users(tenant) => {
                path.get(1) == Some(&tenant)
                    && (name.escape_default().ne(name.chars())
                        || self.text[piece[0].range.clone()].contains(name))
            }
        };
        let mut pieces = sections::pieces(&all).filter(may_have);
        pieces.find_map(|piece| self.line_in(piece, path))
    }

    /// The line of the table with this path, if the piece has it.
    fn line_in(&self, piece: &[Sections<'_>], path: &[&str]) -> Option<usize> {
        let text = self.text_of(piece).ok()?;
        let document = DeTable::parse(&text).ok()?;
        let (mut table, mut at) = (document.get_ref(), None);
        for key in path {
            let (key, value) = table.get_key_value(*key)?;
            (table, at) = (value.get_ref().as_table()?, Some(key.span().start));
        }
        Some(self.line(position(piece, at?)))
    }

    fn describe(&self, (at, message): Refusal) -> String {
        located(at.map(|at| self.line(at)), "", &message)
    }

    fn line(&self, at: usize) -> usize {
        self.text.bytes().take(at).filter(|it| *it == b'\n').count() + 1
    }
}

/// The position in the document for a position in the text of a piece.
fn position(piece: &[Sections<'_>], mut at: usize) -> usize {
    for Sections { range, .. } in piece {
        if at < range.len() {
            return range.start + at;
        }
        at -= range.len();
    }
    piece.last().map_or(0, |it| it.range.end)
}

fn located(line: Option<usize>, key: &str, message: &str) -> String {
    let line = line.map(|line| format!("line {line}: "));
    // The path has `?` for a key that could not be read, and is `.` at the top.
    let key = key.trim_end_matches(['?', '.']);
    let joint = if key.is_empty() { "" } else { ": " };
    format!("{}{key}{joint}{message}", line.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn source(text: &str) -> Source {
        Source::decode(text.into(), Room::unlimited()).unwrap()
    }

    /// Enough users for several pieces, each with three lines.
    fn users(tenant: &str) -> String {
        let user = |number| format!("[tenants.{tenant}.users.u{number}]\nroles = [\n]\n");
        (0..600).map(user).collect()
    }

    #[test]
    fn pieces_mean_the_same_as_the_whole_text() {
        let scattered = format!(
            "[tenants.a]\nweight = 2\n{}  [plans.p]\n[ tenants . 'b' ] # [x]\n{}[tenants.\"a\".sinks.s]\ntext = '''\n\
             [tenants.c]\n'''\nlist = [\n[1],\n]\n[[tenants.a.sinks.s.more]]\n[tenants.b.users]\nv = {{}}\n[bans.x]",
            users("a"),
            users("\"b\"")
        );
        for text in [
            scattered.as_str(),
            "tenants.a.weight = 2\n[tenants.a.labels]\nx = 'y'\n[tenants.a.users.u]",
            "[tenants]\na.weight = 2\nb = {}\n[tenants.a.labels]\nx = 'y'",
            "[tenants.a]\n[tenants.\"\\u0061\".labels]\nx = 'y'",
            "",
        ] {
            let whole: DeclaredState = toml::from_str(text).unwrap();
            assert_eq!(json!(source(text).parse().unwrap()), json!(whole));
        }
    }

    #[test]
    fn mistakes_in_later_pieces_have_the_lines_of_the_whole_text() {
        let text = format!("[tenants.a]\n{}[tenants.b]\n", users("a"));
        for (rest, expected) in [
            (
                "[tenants.a.users.u7]",
                "line 1803: tenants.a.users.u7: appears a second",
            ),
            (
                "[tenants.a.users.v]\nrole = 1",
                "line 1804: tenants.a.users.v.role: ",
            ),
            ("[tenants.a]", "line 1803: duplicate key"),
            ("[tenants.\"\\u0061\"]", "line 1803: duplicate key"),
            ("users = {}\n[tenants.b.users.u]", "line 1804: "),
        ] {
            let error = source(&(text.clone() + rest)).parse().unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        let path = ["tenants", "a", "users", "u599"].map(str::to_owned).into();
        let message = "is wrong".to_owned();
        let shown = source(&text).locate(&Mistake { path, message });
        assert_eq!(shown, "line 1799: tenants.a.users.u599: is wrong");
    }

    #[test]
    fn only_one_user_at_a_time_needs_room_in_full() {
        let parse = |text: String| {
            let room = Room::new(|bytes| {
                (bytes < 8 << 20)
                    .then_some(())
                    .ok_or_else(|| "full".to_owned())
            });
            Source::decode(text.into(), room).unwrap().parse().map(drop)
        };
        let members = (0..10_000).map(|number| format!(r#""u{number}": {{"roles": []}}"#));
        let members = Vec::from_iter(members).join(",");
        let json = |top: &str| format!(r#"{{"{top}": {{"a": {{"users": {{{members}}}}}}}}}"#);
        assert_eq!(parse(json("tenants")), Ok(()));
        assert_eq!(parse(json("bans")), Err("full".to_owned()));
        let toml =
            |top| String::from_iter((0..10_000).map(|it| format!("[{top}.a.users.u{it}]\n")));
        assert_eq!(parse(toml("tenants")), Ok(()));
        assert_eq!(parse(toml("bans")), Err("full".to_owned()));
    }
}
