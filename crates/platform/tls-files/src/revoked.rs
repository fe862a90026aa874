//! A set of revoked certificates. It can outlive the lists that named them.

use std::fmt;
use std::str::FromStr;

use x509_parser::num_bigint::BigUint;
use x509_parser::x509::ReasonCode;

use crate::issued::Serial;
use crate::lists::{Edition, List, Lists, NUMBER_BITS_MAX};

/// Why a certificate is revoked. If lists disagree, the first variant wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Withdrawn,
    /// The device has a newer certificate.
    Superseded,
    /// The only revocation that a later list can lift (RFC 5280, 5.3.1).
    Hold(Box<Edition>),
}

/// Revoked certificates. Its text form has one word for each, and one for each alias.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revoked(Vec<(Serial, Cause)>);

impl Revoked {
    /// The certificates that `lists` or any of `earlier` revoke, without the holds that `lists` have lifted.
    pub fn of(lists: &Lists, earlier: &[&Self]) -> Self {
        Self::of_lists(&lists.all, earlier)
    }

    pub(crate) fn of_lists(lists: &[List], earlier: &[&Self]) -> Self {
        let listed = lists.iter().flat_map(|list| {
            list.entries.iter().filter_map(move |(serial, reason)| {
                let cause = match *reason {
                    ReasonCode::RemoveFromCRL => return None,
                    ReasonCode::CertificateHold => Cause::Hold(Box::new(list.edition.clone())),
                    ReasonCode::Superseded => Cause::Superseded,
                    _ => Cause::Withdrawn,
                };
                Some((*serial, cause))
            })
        });
        let earlier = earlier.iter().flat_map(|it| it.0.iter().cloned());
        let mut all: Vec<_> = listed.chain(earlier).collect();
        all.retain(|(serial, cause)| match cause {
            Cause::Hold(hold) => !lists.iter().any(|it| it.lifts(serial, hold)),
            Cause::Withdrawn | Cause::Superseded => true,
        });
        // Of several holds the newest stays, because a list between them must not lift it.
        all.sort_unstable_by(|(serial, cause), (other, other_cause)| {
            serial.cmp(other).then_with(|| match (cause, other_cause) {
                (Cause::Hold(hold), Cause::Hold(other)) => other.cmp(hold),
                _ => cause.cmp(other_cause),
            })
        });
        all.dedup_by_key(|it| it.0);
        all.shrink_to_fit();
        Self(all)
    }

    /// The revocations that `other` lacks. A hold in `other` does not stand for a permanent revocation.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let is_missing = |(serial, cause): &&(Serial, Cause)| match other.cause(serial) {
            Some(Cause::Hold(_)) => !matches!(cause, Cause::Hold(_)),
            found => found.is_none(),
        };
        Self(self.0.iter().filter(is_missing).cloned().collect())
    }

    /// Whether the certificate is revoked.
    pub fn contains(&self, serial: &Serial) -> bool {
        self.cause(serial).is_some()
    }

    /// Whether the certificate is revoked for another reason than its renewal.
    pub fn is_withdrawn(&self, serial: &Serial) -> bool {
        self.cause(serial)
            .is_some_and(|it| *it != Cause::Superseded)
    }

    /// The number of revoked certificates.
    pub fn count(&self) -> usize {
        self.0.len() - self.alias_count()
    }

    /// The number of revocations that also apply under another name of their issuer, or under its key.
    pub fn alias_count(&self) -> usize {
        self.0.iter().filter(|it| it.0.is_alias()).count()
    }

    /// Whether it revokes nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn cause(&self, serial: &Serial) -> Option<&Cause> {
        let find = |serial| self.0.binary_search_by_key(&serial, |it| it.0).ok();
        let found = [*serial, serial.alias()].into_iter().filter_map(find);
        found.map(|at| &self.0[at].1).min()
    }
}

/// Words of the forms `SERIAL`, `SERIAL/superseded` and `SERIAL/hold/SERIES/TIME/NUMBER`. They are stored.
impl fmt::Display for Revoked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (serial, cause)) in self.0.iter().enumerate() {
            let space = if at == 0 { "" } else { " " };
            write!(f, "{space}{:032x}", u128::from_be_bytes(serial.0))?;
            match cause {
                Cause::Withdrawn => {}
                Cause::Superseded => f.write_str("/superseded")?,
                Cause::Hold(it) => {
                    let number = it.number.as_ref().map(|it| it.to_str_radix(16));
                    let number = number.unwrap_or_default();
                    write!(f, "/hold/{:032x}/{}/{number}", it.series, it.made_at)?;
                }
            }
        }
        Ok(())
    }
}

impl FromStr for Revoked {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = text.split_whitespace().zip(1..).map(|(word, number)| {
            of_word(word).ok_or_else(|| {
                format!("entry {number} is damaged; the broker writes this field, so copy it unchanged or leave it out")
            })
        });
        let unsorted = Self(words.collect::<Result<_, _>>()?);
        Ok(Self::of_lists(&[], &[&unsorted]))
    }
}

fn of_word(word: &str) -> Option<(Serial, Cause)> {
    let hash = |text: &str| {
        u128::from_str_radix(text, 16)
            .ok()
            .filter(|_| text.len() == 32)
    };
    let parts: Vec<_> = word.split('/').collect();
    let cause = match parts[1..] {
        [] => Cause::Withdrawn,
        ["superseded"] => Cause::Superseded,
        ["hold", series, made_at, number] if number.len() as u64 <= NUMBER_BITS_MAX / 4 => {
            Cause::Hold(Box::new(Edition {
                series: hash(series)?,
                number: match number {
                    "" => None,
                    _ => Some(BigUint::parse_bytes(number.as_bytes(), 16)?),
                },
                made_at: made_at.parse().ok()?,
            }))
        }
        _ => return None,
    };
    Some((Serial(hash(parts[0])?.to_be_bytes()), cause))
}
