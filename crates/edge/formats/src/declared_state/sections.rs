//! Estimates the memory for parsing a document, and divides TOML into pieces that are parsed one after the other.
//!
//! The parser of TOML needs twenty times the size of its text, and that of JSON can need a hundred times. A *section* of
//! TOML is a header with the lines below it. A piece has the sections of the cluster, those of one tenant, or those of
//! some users of one tenant.

use std::ops::Range;

use toml_parser::lexer::{Token, TokenKind};

use crate::room::Room;

/// Maximum length of a name or a value, as for the body of a request that stores one item.
const TEXT_BYTES_MAX: usize = 1 << 20;
const TOO_LONG: &str =
    "this name or value is longer than 1 MiB; look for a quote that is not closed";

/// The memory for a table and for any other token of TOML: in the parser, and in the values that are made of them.
const TABLE_BYTES: usize = 1792;
const TOKEN_BYTES: usize = 128;

/// The memory for an object of JSON, and for a list or a further value.
const OBJECT_BYTES: usize = 1024;
const VALUE_BYTES: usize = 96;

/// A piece of users ends when it needs this much memory.
const USERS_BYTES: usize = 1 << 20;

/// Why a text is not parsed: the position, unless the reason is a lack of memory, and the message.
pub(super) type Refusal = (Option<usize>, String);

/// What a section declares. The names are those of tenants, as the header spells them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject<'a> {
    Cluster,
    Tenant(&'a str),
    Users(&'a str),
}

/// Sections that follow each other and have the same subject.
pub(super) struct Sections<'a> {
    pub(super) subject: Subject<'a>,
    pub(super) range: Range<usize>,
    /// The memory for parsing them.
    pub(super) bytes: usize,
}

/// The pieces that the result of [`of_toml`] has: that of the cluster, then those of tenants, then those of users.
pub(super) fn pieces<'a, 'b>(all: &'a [Sections<'b>]) -> impl Iterator<Item = &'a [Sections<'b>]> {
    all.chunk_by(|a, b| a.subject == b.subject && !matches!(a.subject, Subject::Users(_)))
}

/// All sections, ordered by their subjects. Checks no syntax.
pub(super) fn of_toml<'a>(text: &'a str, room: &Room) -> Result<Vec<Sections<'a>>, Refusal> {
    let (mut all, mut header) = (Vec::new(), Vec::new());
    let mut open = Sections {
        subject: Subject::Cluster,
        range: 0..text.len(),
        bytes: 0,
    };
    let (mut depth, mut begins_line, mut is_indivisible) = (0_usize, true, false);
    let mut tokens = toml_parser::Source::new(text).lex();
    while let Some(token) = tokens.next() {
        let (kind, at) = (token.kind(), token.span().start());
        if kind == TokenKind::LeftSquareBracket && depth == 0 && begins_line {
            let bytes = read_header(text, &mut tokens, &mut header)?;
            is_indivisible |= header.iter().take(3).any(|key| key.contains('\\'));
            let subject = match header[..] {
                ["tenants", tenant, "users", _] => Subject::Users(tenant),
                ["tenants", tenant, ..] => Subject::Tenant(tenant),
                _ => Subject::Cluster,
            };
            let is_full = matches!(subject, Subject::Users(_)) && open.bytes >= USERS_BYTES;
            if subject != open.subject || is_full {
                (room.take(3 * size_of::<Sections<'_>>())).map_err(|why| (None, why))?;
                open.range.end = at;
                let (range, bytes) = (at..text.len(), 0);
                all.push(std::mem::replace(
                    &mut open,
                    Sections {
                        subject,
                        range,
                        bytes,
                    },
                ));
            }
            open.bytes += bytes;
            continue;
        }
        open.bytes += bytes_of(token)?;
        match kind {
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => depth += 1,
            TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                depth = depth.saturating_sub(1);
            }
            TokenKind::Dot => open.bytes += TABLE_BYTES,
            TokenKind::Atom | TokenKind::BasicString | TokenKind::LiteralString
                if begins_line && depth == 0 =>
            {
                let key = key_of(text, token);
                is_indivisible |= (key.contains('\\') && header.len() < 3)
                    || matches!(
                        (&header[..], key),
                        ([], "tenants") | (["tenants"], _) | (["tenants", _], "users")
                    );
            }
            _ => {}
        }
        begins_line = kind == TokenKind::Newline || (begins_line && kind == TokenKind::Whitespace);
    }
    all.push(open);
    // Tenants or their users are also declared without a header, or spelled with escapes. Only the whole text shows how
    // such lines and the headers fit together.
    for sections in all.iter_mut().filter(|_| is_indivisible) {
        sections.subject = Subject::Cluster;
    }
    all.sort_by_key(|it| it.subject);
    Ok(all)
}

/// Reads the rest of a header's line, and replaces `keys` by its first four keys. Returns the memory for parsing it.
fn read_header<'a>(
    text: &'a str,
    tokens: &mut impl Iterator<Item = Token>,
    keys: &mut Vec<&'a str>,
) -> Result<usize, Refusal> {
    let (previous, mut bytes) = (std::mem::take(keys), TOKEN_BYTES);
    for token in tokens {
        bytes += bytes_of(token)?;
        match token.kind() {
            TokenKind::Newline => break,
            TokenKind::Atom | TokenKind::BasicString | TokenKind::LiteralString
                if keys.len() < 4 =>
            {
                keys.push(key_of(text, token));
            }
            TokenKind::Dot if keys.len() == 4 => bytes += TABLE_BYTES,
            _ => {}
        }
    }
    let existing = std::iter::zip(&previous, &*keys).take_while(|(a, b)| a == b);
    Ok(bytes + TABLE_BYTES * (keys.len() - existing.count()).max(1))
}

/// A key without its quotes.
fn key_of(text: &str, token: Token) -> &str {
    text[token.span().start()..token.span().end()].trim_matches(['"', '\''])
}

fn bytes_of(token: Token) -> Result<usize, Refusal> {
    let (start, end) = (token.span().start(), token.span().end());
    match token.kind() {
        TokenKind::Comment | TokenKind::Whitespace => Ok(TOKEN_BYTES + 2 * (end - start)),
        _ if end - start > TEXT_BYTES_MAX => Err((Some(start), TOO_LONG.to_owned())),
        TokenKind::LeftCurlyBracket => Ok(TABLE_BYTES),
        _ => Ok(TOKEN_BYTES + 3 * (end - start)),
    }
}

/// The memory for parsing a document in JSON. Only its largest user counts in full, because each user is packed as soon
/// as it is read. Checks no syntax.
pub(super) fn bytes_of_json(json: &[u8]) -> Result<usize, Refusal> {
    // The latest text at each of the outer levels, which is the name of the member that is being read.
    let mut names: [&[u8]; 4] = [b""; 4];
    let (mut at, mut depth, mut sum, mut of_user, mut of_largest) = (0, 0_usize, 0, 0, 0);
    while let Some(byte) = json.get(at) {
        let start = at;
        at += 1;
        let bytes = match byte {
            b'"' => {
                while let Some(byte) = json.get(at).filter(|it| **it != b'"') {
                    at += 1 + usize::from(*byte == b'\\');
                }
                if at - start > TEXT_BYTES_MAX {
                    return Err((Some(start), TOO_LONG.to_owned()));
                }
                if let Some(name) = names.get_mut(depth) {
                    *name = json.get(start + 1..at).unwrap_or_default();
                }
                at += 1;
                sum += at - start + 4;
                continue;
            }
            b'{' | b'[' => {
                depth += 1;
                if *byte == b'{' {
                    OBJECT_BYTES
                } else {
                    2 * VALUE_BYTES
                }
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                continue;
            }
            b',' => VALUE_BYTES,
            _ => continue,
        };
        if depth > 4 && names[1] == b"tenants" && names[3] == b"users" {
            of_user += bytes;
            of_largest = of_user.max(of_largest);
        } else {
            (sum, of_user) = (sum + bytes, 0);
        }
    }
    Ok(sum + of_largest)
}
