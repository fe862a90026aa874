//! Decides which connections give way when a listener has too many, or when they hold too many bytes.
//!
//! Strangers have one budget together, so that many addresses gain nothing against callers with a key, and those cannot
//! keep out probes. On each side, the holder that has the most gives way. So none that is below an equal share loses.

use std::cmp::Reverse;
use std::collections::HashMap;

use bifrust_management::access::holder::Holder;
use tokio::time::Instant;

/// Maximum size of the requests and responses of all strangers.
const STRANGERS_BYTES_MAX: usize = 32 << 20;
/// Maximum size of the requests and responses of all others.
const CALLERS_BYTES_MAX: usize = 256 << 20;
/// The part of the places that is certain for strangers, and so for probes and for callers that have just connected.
const STRANGERS_PART: usize = 4;

/// What one connection takes.
pub(super) struct Share {
    pub(super) holder: Holder,
    /// Whether the header of a request has arrived, and its response is not ready yet.
    pub(super) is_working: bool,
    /// When the connection began, or `is_working` last changed.
    pub(super) since: Instant,
    /// The size of its largest request with its response. Buffers keep that size.
    pub(super) bytes: usize,
}

fn bytes_max(is_stranger: bool) -> usize {
    if is_stranger {
        STRANGERS_BYTES_MAX
    } else {
        CALLERS_BYTES_MAX
    }
}

impl Share {
    /// At most a quarter of the budget, so that no response is too large to be sent.
    fn charge(&self) -> usize {
        self.bytes.min(bytes_max(self.holder.is_stranger()) / 4)
    }
}

/// The connection that has to end next; `None` if all fit.
pub(super) fn loser<'a>(
    all: impl Iterator<Item = (u64, &'a Share)> + Clone,
    places: usize,
) -> Option<u64> {
    let side = |is_stranger| {
        (all.clone()).filter(move |(_, share)| share.holder.is_stranger() == is_stranger)
    };
    if all.clone().count() > places {
        let are_strangers_above = side(true).count() > places / STRANGERS_PART;
        return of_largest_holder(side(are_strangers_above), |_| 1);
    }
    let is_full = |is_stranger: &bool| {
        let charges = side(*is_stranger).map(|(_, share)| share.charge());
        charges.sum::<usize>() > bytes_max(*is_stranger)
    };
    let full = [true, false].into_iter().find(is_full)?;
    of_largest_holder(side(full), Share::charge)
}

/// The largest connection of the holder that has the most. Among equal ones, that which has waited longest for a request.
fn of_largest_holder<'a>(
    all: impl Iterator<Item = (u64, &'a Share)> + Clone,
    size: fn(&Share) -> usize,
) -> Option<u64> {
    let mut sums = HashMap::<_, usize>::new();
    for (_, share) in all.clone() {
        *sums.entry(&share.holder).or_default() += size(share);
    }
    let loser = all.max_by_key(|(id, share)| {
        let age = Reverse((share.since, *id));
        (sums[&share.holder], size(share), !share.is_working, age)
    });
    loser.map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use bifrust_management::access::holder::Account;

    use super::*;

    const PLACES: usize = 16;

    fn address(last: u8) -> Holder {
        Holder::at([192, 0, 2, last].into())
    }

    fn key(name: &str) -> Holder {
        Holder::Account(Account::Key(name.to_owned()))
    }

    /// Connections in the order of their age.
    fn shares(groups: impl IntoIterator<Item = (Holder, usize)>) -> Vec<Share> {
        let since = Instant::now();
        let holders = groups.into_iter().flat_map(|(it, count)| vec![it; count]);
        let share = |holder| Share {
            holder,
            is_working: false,
            since,
            bytes: 0,
        };
        holders.map(share).collect()
    }

    fn lost(all: &[Share]) -> Option<u64> {
        loser((0..).zip(all), PLACES)
    }

    #[test]
    fn free_places_are_for_anybody() {
        assert_eq!(lost(&shares([(address(1), PLACES)])), None);
        assert_eq!(lost(&shares([(key("a"), PLACES)])), None);
    }

    #[test]
    fn the_address_with_the_most_loses_its_oldest() {
        let all = shares([(address(1), 2), (address(2), 14), (address(3), 1)]);
        assert_eq!(lost(&all), Some(2));
    }

    #[test]
    fn the_account_with_the_most_gives_way_to_a_probe_and_keeps_what_works() {
        let mut all = shares([(key("quiet"), 2), (key("loud"), 14), (address(1), 1)]);
        assert_eq!(lost(&all), Some(2));
        all[2].is_working = true;
        assert_eq!(lost(&all), Some(3));
        all[2..16].iter_mut().for_each(|it| it.is_working = true);
        assert_eq!(lost(&all), Some(2));
    }

    #[test]
    fn neither_many_addresses_nor_many_accounts_take_the_share_of_the_other_side() {
        let addresses = (0..12).map(|last| (address(last), 1));
        let all = shares([(key("a"), 5)].into_iter().chain(addresses));
        assert_eq!(lost(&all), Some(5));
        let keys = (0..13).map(|name| (key(&name.to_string()), 1));
        let all = shares([(address(1), 4)].into_iter().chain(keys));
        assert_eq!(lost(&all), Some(4));
    }

    #[test]
    fn the_holder_of_the_most_bytes_loses_its_largest() {
        let mut all = shares([(key("quiet"), 1), (key("loud"), 8), (address(1), 1)]);
        all[0].bytes = usize::MAX;
        assert_eq!(lost(&all), None);
        all[1..9].iter_mut().for_each(|it| it.bytes = 30 << 20);
        all[4].bytes += 1;
        assert_eq!(lost(&all), Some(4));

        let mut all = shares([(key("a"), 1), (address(1), 9)]);
        all[0].bytes = 60 << 20;
        all[2..].iter_mut().for_each(|it| it.bytes = 5 << 20);
        assert_eq!(lost(&all), Some(2));
    }
}
