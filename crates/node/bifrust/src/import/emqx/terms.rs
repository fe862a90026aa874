//! Reads the Erlang terms that `acl.conf` consists of: tuples, lists, atoms, strings, binaries and whole numbers.

use bifrust_providers::explain_lookalike;

use super::Mistake;

/// Maximum nesting of tuples and lists. It bounds the recursion of everything that reads a term.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Term {
    Tuple(Vec<Self>),
    List(Vec<Self>),
    Atom(String),
    /// A string or a binary.
    Text(String),
    Number(u32),
}

impl Term {
    /// The name of an atom; empty for any other term.
    pub(super) fn atom(&self) -> &str {
        match self {
            Self::Atom(name) => name,
            _ => "",
        }
    }

    /// The name and the value of a tuple such as `{qos, 1}`.
    pub(super) fn pair(&self) -> Option<(&str, &Self)> {
        match self {
            Self::Tuple(items) if items.len() == 2 => Some((items[0].atom(), &items[1])),
            _ => None,
        }
    }

    /// The items of a list; any other term counts as a list of itself.
    pub(super) fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            other => std::slice::from_ref(other),
        }
    }
}

/// All terms of a file, each with the line on which it begins.
pub(super) fn parse(text: &str) -> Result<Vec<(usize, Term)>, Mistake> {
    // A comment ends only at a line feed, so it would hide the rules behind a lone carriage return.
    if let Some(at) = text
        .lines()
        .position(|line| line.trim_end().contains(['\r', '\0']))
    {
        let why = "this line contains a carriage return or a zero byte; save the file as UTF-8 text with LF or CRLF line ends";
        return Err((at + 1, why.to_owned()));
    }
    let (mut reader, mut terms) = (
        Reader {
            text,
            at: 0,
            line: 1,
        },
        Vec::new(),
    );
    while reader.next_token().is_some() {
        terms.push((reader.line, reader.term(0)?));
        let last_line = reader.line;
        if !reader.eat(".") {
            return Err((
                last_line,
                "a rule must end with a period, as in {allow, all}.".to_owned(),
            ));
        }
    }
    Ok(terms)
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
    line: usize,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Takes up to `limit` characters, as long as they are wanted.
    fn take(&mut self, limit: usize, is_wanted: impl Fn(char) -> bool) -> &'a str {
        let wanted = self
            .rest()
            .chars()
            .take(limit)
            .take_while(|it| is_wanted(*it));
        let taken = &self.rest()[..wanted.map(char::len_utf8).sum()];
        self.at += taken.len();
        self.line += taken.matches('\n').count();
        taken
    }

    fn take_one(&mut self) -> Option<char> {
        self.take(1, |_| true).chars().next()
    }

    /// Skips white space and comments, and returns the character that follows them.
    fn next_token(&mut self) -> Option<char> {
        loop {
            // Erlang counts the no-break space as white space.
            self.take(usize::MAX, |it| it.is_ascii_whitespace() || it == '\u{a0}');
            if !self.rest().starts_with('%') {
                return self.rest().chars().next();
            }
            self.take(usize::MAX, |it| it != '\n');
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.next_token().is_some() && self.rest().starts_with(token);
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn expected(&self, what: &str) -> Mistake {
        let Some(found) = self.rest().chars().next() else {
            let last = self.text.trim_end().lines().count();
            return (
                last,
                format!("expected {what}, but the file ends; is it complete?"),
            );
        };
        let hint = match found {
            '#' => "; a comment begins with %".to_owned(),
            _ => explain_lookalike(self.text, self.at),
        };
        (
            self.line,
            format!("expected {what}, but found {found:?}{hint}"),
        )
    }

    fn term(&mut self, depth: usize) -> Result<Term, Mistake> {
        if depth > DEPTH_MAX {
            return Err((
                self.line,
                format!("the rule is nested more than {DEPTH_MAX} levels deep"),
            ));
        }
        match self.next_token() {
            Some('{') => self.sequence("}", depth).map(Term::Tuple),
            Some('[') => self.sequence("]", depth).map(Term::List),
            Some('"') => self.strings().map(Term::Text),
            Some('\'') => self.quoted('\'').map(Term::Atom),
            Some('<') if self.eat("<<") => self.binary().map(Term::Text),
            Some('a'..='z') => {
                let name = self.take(usize::MAX, |it| {
                    it.is_ascii_alphanumeric() || matches!(it, '_' | '@')
                });
                Ok(Term::Atom(name.to_owned()))
            }
            Some('0'..='9') => {
                let digits = self.take(usize::MAX, |it| it.is_ascii_digit());
                Ok(Term::Number(digits.parse().unwrap_or(u32::MAX)))
            }
            _ => Err(self.expected("{, [, a word in lower case or a text in double quotes")),
        }
    }

    fn sequence(&mut self, end: &str, depth: usize) -> Result<Vec<Term>, Mistake> {
        self.take_one();
        let mut items = Vec::new();
        while !self.eat(end) {
            if !items.is_empty() && !self.eat(",") {
                return Err(self.expected(&format!("a comma or {end}")));
            }
            items.push(self.term(depth + 1)?);
        }
        Ok(items)
    }

    /// Erlang joins strings that follow each other.
    fn strings(&mut self) -> Result<String, Mistake> {
        let mut text = String::new();
        while self.next_token() == Some('"') {
            text += &self.quoted('"')?;
        }
        Ok(text)
    }

    fn binary(&mut self) -> Result<String, Mistake> {
        let text = self.strings()?;
        let is_utf8 = self.eat("/") && self.eat("utf8");
        if !is_utf8 && !text.is_ascii() {
            let why = "EMQX does not read this binary as UTF-8, so it matches no client; write /utf8 before >>, or remove it";
            return Err((self.line, why.to_owned()));
        }
        if !self.eat(">>") {
            return Err(self.expected(">>"));
        }
        Ok(text)
    }

    fn quoted(&mut self, quote: char) -> Result<String, Mistake> {
        let (line, mut text) = (self.line, String::new());
        self.take_one();
        loop {
            text += self.take(usize::MAX, |it| it != quote && it != '\\' && it != '\n');
            match self.take_one() {
                Some('\\') => {
                    let why = "this text has an invalid escape; write \\\\ for a backslash";
                    text.push(self.escaped().ok_or_else(|| (line, why.to_owned()))?);
                }
                Some(end) if end == quote => return Ok(text),
                // Erlang allows a line break here, but in a name or topic it means that a quote is missing.
                _ => return Err((line, format!("this line lacks the closing {quote}"))),
            }
        }
    }

    /// The character that the text behind a backslash stands for.
    fn escaped(&mut self) -> Option<char> {
        let number = |digits, radix| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
        let octal = self.take(3, |it| it.is_digit(8));
        if !octal.is_empty() {
            return number(octal, 8);
        }
        Some(match self.take_one()? {
            'x' if self.take(1, |it| it == '{').is_empty() => {
                number(self.take(2, |it| it.is_ascii_hexdigit()), 16)?
            }
            'x' => {
                let digits = self.take(6, |it| it.is_ascii_hexdigit());
                number(digits, 16).filter(|_| self.take_one() == Some('}'))?
            }
            '^' => char::from_u32(u32::from(self.take_one()?) & 31)?,
            'b' => '\u{8}',
            'd' => '\u{7f}',
            'e' => '\u{1b}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            's' => ' ',
            't' => '\t',
            'v' => '\u{b}',
            other => other,
        })
    }
}
