//! The rule and the seed that find each planted fault.

use bifrust_planted::{plant, ranges::Fault};
use bifrust_sim::planted::is_by_rule;

use crate::absences::{has_late_connects, has_lost_push, has_outages, has_standstills};
use crate::client::stored::has_stored_changes;
use crate::fitness::{has_sick_nodes, has_wrong_clock};
use crate::lapses::has_lapses;
use crate::life::{
    FIRST_CONSUMER_SEED, FIRST_FULL_QUEUE_SEED, FIRST_MISTAKE_SEED, RULE, has_consumers,
    has_full_queues, has_mistakes, is_calm,
};
use crate::operation::is_operated;
use crate::{Violation, has_bursts, has_groups, is_narrow, run};

/// The rule that has to find one of [`Fault::OF_SERVICES`], and a seed in which it does. Any change of the bytes or the
/// times in a seed can outdate it, which only makes the search longer. The command `planted` prints new ones.
fn finder(fault: Fault) -> (&'static str, u64) {
    match fault {
        Fault::DropsUnmarked | Fault::MarksClearedEarly => (RULE, FIRST_FULL_QUEUE_SEED),
        Fault::MembersUnmarked => (RULE, FIRST_FULL_QUEUE_SEED + 1),
        Fault::MarksUnstored => (RULE, FIRST_FULL_QUEUE_SEED + 10),
        Fault::LanesShared => ("one member for each publisher", FIRST_CONSUMER_SEED + 4),
        Fault::LoanIdsChanged => ("QoS 2 arrives once", FIRST_CONSUMER_SEED + 2),
        Fault::SentLoansReturned => ("QoS 2 reaches one member", FIRST_CONSUMER_SEED + 4),
        Fault::GroupNewsLost => ("no member is idle", FIRST_CONSUMER_SEED + 204),
        Fault::FinishedRowsStay => ("totals equal the rows", FIRST_MISTAKE_SEED),
        Fault::BystandersSetAside => ("only culprits are set aside", FIRST_MISTAKE_SEED + 3),
        Fault::RefusedLoansReturned | Fault::RewindsRepeated => {
            ("an answered message stays away", FIRST_MISTAKE_SEED)
        }
        Fault::DemotionsIgnored => ("a hung member holds nothing up", FIRST_MISTAKE_SEED),
        Fault::JoinRulesUnreviewed => ("an excluded member gets nothing", FIRST_MISTAKE_SEED + 8),
        Fault::RewindsShort => ("a rewind repeats its messages", FIRST_MISTAKE_SEED),
        Fault::SubackUnannounced => ("UNSUBACK takes effect", 11),
        Fault::LeasesForgotten => ("acknowledged messages arrive", 51),
        Fault::LeasesNeverEnd => ("acknowledged messages arrive", 136),
        Fault::OwnersUnfenced => ("acknowledged messages arrive", 383),
        Fault::LateAttachesAccepted => ("the newest connection keeps the session", 2_028),
        Fault::RefusedAttachesRepeated => ("healing", 19),
        Fault::KeysForgotten => ("exactly once", 35),
        Fault::WillsUnclaimed => ("a will is sent by one node", 3),
        Fault::InsertsUndivided => ("acknowledged messages arrive", 43),
        Fault::PartsTogether => ("order is kept", 0),
        Fault::ChainsUnbroken => ("order is kept", 116),
        Fault::InsertsUnconfirmed => ("acknowledged messages arrive", 51),
        Fault::GapsUnbounded => ("acknowledged messages arrive", 39),
        Fault::OlderReadJoined => ("acknowledged messages arrive", 410),
        Fault::SpansSurviveDrop => ("acknowledged messages arrive", 122),
        Fault::LeaseOfMatchMissing => ("acknowledged messages arrive", 826),
        Fault::PushesForgotten => ("acknowledged messages arrive", 11),
        Fault::RetainedOfOneRange => ("retained messages arrive", 39),
        Fault::RetainedOvertaken => ("retained messages keep their place", 155),
        Fault::LiveOfOneNode => ("acknowledged messages arrive", 3),
        Fault::PicksForgotten => ("one member gets it", 30),
        Fault::OrderedGroupsMixed => ("order is kept", 2),
        Fault::SecondCopiesRefused => ("one member gets it", 0),
        Fault::ReleasedUnstored => ("exactly once", 9),
        Fault::RostersUnstored => ("acknowledged messages arrive", 57),
        Fault::AcknowledgedBeforeStored => ("acknowledged messages arrive", 23),
        Fault::EarlierWillIgnored => ("wills precede later publishes", 3),
        Fault::StoredChangesUnfenced => ("operators change only sessions without a connection", 31),
        Fault::ExcludedNodesServe => ("excluded nodes close their clients", 0),
        Fault::OwnTimeKept => ("nodes have one time", 0),
        Fault::NoticesIgnored => ("acknowledged messages arrive", 80),
        _ => panic!("the simulation of services has no rule for {fault:?}"),
    }
}

/// The seeds that may find a fault, from `first` on, or from one that is known to find it.
pub fn seeds_for(fault: Fault, first: Option<u64>) -> impl Iterator<Item = u64> {
    let is_fitting = match fault {
        Fault::LeasesNeverEnd => has_standstills,
        Fault::OlderReadJoined | Fault::SpansSurviveDrop | Fault::LeaseOfMatchMissing => has_lapses,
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
        Fault::LanesShared | Fault::LoanIdsChanged | Fault::SentLoansReturned => has_consumers,
        // Only calm seeds check for idle members.
        Fault::GroupNewsLost => |seed| has_consumers(seed) && is_calm(seed),
        _ if has_mistakes(finder(fault).1) => has_mistakes,
        _ if has_full_queues(finder(fault).1) => has_full_queues,
        _ => is_narrow,
    };
    let (_, known) = finder(fault);
    let base = if has_mistakes(known) {
        FIRST_MISTAKE_SEED
    } else if has_full_queues(known) {
        FIRST_FULL_QUEUE_SEED
    } else if has_consumers(known) {
        FIRST_CONSUMER_SEED
    } else {
        0
    };
    (first.map_or(known, |first| base + first)..).filter(move |seed| is_fitting(*seed))
}

/// Runs seeds with a fault planted, until one of them breaks the fault's rule.
pub fn find(fault: Fault, seeds: impl Iterator<Item = u64>) -> Option<Violation> {
    plant(fault);
    let (rule, _) = finder(fault);
    let mut violations = seeds.filter_map(|seed| run(seed).err());
    let found = violations.find(|Violation(it)| is_by_rule(fault, rule, it.seed, it.name));
    bifrust_planted::remove();
    found
}
