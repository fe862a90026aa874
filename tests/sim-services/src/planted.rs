//! Searches for the seeds that find planted faults.

use bifrust_planted::{plant, ranges::Fault};

use crate::absences::{has_late_connects, has_lost_push, has_outages, has_standstills};
use crate::client::stored::has_stored_changes;
use crate::fitness::{has_sick_nodes, has_wrong_clock};
use crate::life::{FIRST_CONSUMER_SEED, has_consumers};
use crate::operation::is_operated;
use crate::{Violation, has_bursts, has_groups, is_narrow, run};

/// A seed that finds the fault. Any change of the bytes or the times in a seed can outdate it, which only makes the
/// search longer. `planted --from 0` prints new ones.
fn known_seed(fault: Fault) -> u64 {
    match fault {
        Fault::OrderedGroupsMixed => 2,
        Fault::ReleasedUnstored => 5,
        Fault::RetainedOfOneRange => 7,
        Fault::GapsUnbounded | Fault::RefusedAttachesRepeated | Fault::SubackUnannounced => 11,
        Fault::PicksForgotten => 30,
        Fault::KeysForgotten => 35,
        Fault::ChainsUnbroken => 36,
        Fault::InsertsUnconfirmed => 39,
        Fault::InsertsUndivided => 43,
        Fault::RostersUnstored => 49,
        Fault::LeasesForgotten => 51,
        Fault::LeasesNeverEnd => 56,
        Fault::NoticesIgnored => 80,
        Fault::OwnersUnfenced => 123,
        Fault::RetainedOvertaken => 139,
        Fault::LateAttachesAccepted => 844,
        Fault::LanesShared
        | Fault::LoanIdsChanged
        | Fault::SentLoansReturned
        | Fault::GroupNewsLost => FIRST_CONSUMER_SEED,
        _ => 0, // The first fitting seed.
    }
}

/// The seeds that may find a fault, from `first` on, or from one that is known to find it.
pub fn seeds_for(fault: Fault, first: Option<u64>) -> impl Iterator<Item = u64> {
    let is_fitting = match fault {
        Fault::LeasesNeverEnd => has_standstills,
        Fault::LateAttachesAccepted => has_late_connects,
        Fault::ChainsUnbroken => has_outages,
        Fault::PushesForgotten => has_lost_push,
        Fault::StoredChangesUnfenced => has_stored_changes,
        Fault::ExcludedNodesServe | Fault::NoticesIgnored => has_sick_nodes,
        Fault::OwnTimeKept => has_wrong_clock,
        Fault::PartsTogether => has_bursts,
        Fault::ReleasedUnstored | Fault::RostersUnstored => is_operated,
        Fault::PicksForgotten | Fault::OrderedGroupsMixed | Fault::SecondCopiesRefused => {
            has_groups
        }
        Fault::LanesShared
        | Fault::LoanIdsChanged
        | Fault::SentLoansReturned
        | Fault::GroupNewsLost => has_consumers,
        _ => is_narrow,
    };
    let base = if has_consumers(known_seed(fault)) {
        FIRST_CONSUMER_SEED
    } else {
        0
    };
    (first.map_or_else(|| known_seed(fault), |first| base + first)..)
        .filter(move |seed| is_fitting(*seed))
}

/// Runs seeds with a fault planted, until one of them fails.
pub fn find(fault: Fault, mut seeds: impl Iterator<Item = u64>) -> Option<Violation> {
    plant(fault);
    let found = seeds.find_map(|seed| run(seed).err());
    bifrust_planted::remove();
    found
}
