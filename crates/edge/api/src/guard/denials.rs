//! Decides which denied requests get a line in the audit log, and counts the others.

use std::collections::HashMap;

use bifrust_management::access::holder::Holder;

/// Maximum number of lines of one holder in a period.
pub(super) const OF_HOLDER_MAX: u64 = 50;

/// Maximum number of lines of all strangers in a period, because one of them can have many addresses.
const OF_STRANGERS_MAX: u64 = 500;

/// Maximum number of holders in a period. Strangers are at most [`OF_STRANGERS_MAX`] of them.
const HOLDERS_MAX: usize = 4096;

#[derive(Default)]
struct Count {
    written: u64,
    left_out: u64,
}

/// The denied requests of one period.
#[derive(Default)]
pub(super) struct Denials {
    holders: HashMap<Holder, Count>,
    written_of_strangers: u64,
    /// Requests of holders that got no line at all.
    left_out_of_others: u64,
}

impl Denials {
    /// Counts a denied request, and returns whether it gets a line.
    pub(super) fn admit(&mut self, holder: Holder) -> bool {
        let is_stranger = holder.is_stranger();
        let has_room = !is_stranger || self.written_of_strangers < OF_STRANGERS_MAX;
        let may_enter = has_room && self.holders.len() < HOLDERS_MAX;
        if !may_enter && !self.holders.contains_key(&holder) {
            self.left_out_of_others += 1;
            return false;
        }
        let count = self.holders.entry(holder).or_default();
        if !has_room || count.written >= OF_HOLDER_MAX {
            count.left_out += 1;
            return false;
        }
        count.written += 1;
        self.written_of_strangers += u64::from(is_stranger);
        true
    }

    /// Whose requests got no line, and how many.
    pub(super) fn left_out(self) -> impl Iterator<Item = (String, u64)> {
        let holders = self.holders.into_iter();
        let named = holders.map(|(holder, count)| (holder.in_words(), count.left_out));
        let others = ("others".to_owned(), self.left_out_of_others);
        named.chain([others]).filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use bifrust_management::access::holder::Account;

    use super::*;

    fn key(name: impl ToString) -> Holder {
        Holder::Account(Account::Key(name.to_string()))
    }

    #[test]
    fn many_addresses_take_no_line_from_a_key() {
        let mut denials = Denials::default();
        let addresses = (0..10_000).map(|ip| Holder::at(Ipv4Addr::from_bits(ip).into()));
        let written = addresses.filter(|it| denials.admit(it.clone())).count();
        assert_eq!(written, 500);
        assert!(denials.admit(key("a")));
        let left_out: Vec<_> = denials.left_out().collect();
        assert_eq!(left_out, [("others".to_owned(), 9500)]);
    }

    #[test]
    fn the_number_of_holders_is_limited() {
        let mut denials = Denials::default();
        assert!((0..HOLDERS_MAX).all(|name| denials.admit(key(name))));
        assert!(!denials.admit(key("late")));
        assert!(denials.admit(key(0)));
    }
}
