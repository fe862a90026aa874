//! The simulation finds each fault that is planted into the shards and services.

use bifrust_planted::ranges::Fault;
use bifrust_sim_services::planted::{find, seeds_for};
use bifrust_sim_services::{Violation, run};

use crate::services::FIXED_SEEDS;

/// Seeds within which each has to be found. The first one finds it, unless the product or the simulator has changed.
const SEEDS: usize = 150;

fn is_found(fault: Fault) -> bool {
    let found = find(fault, seeds_for(fault, None).take(SEEDS));
    // A seed that also fails without the fault has found something else. Other tests check that for the fixed seeds.
    found.is_some_and(|Violation(it)| it.seed < FIXED_SEEDS || run(it.seed).is_ok())
}

#[test]
fn suback_before_all_nodes_have_the_route_is_found() {
    assert!(is_found(Fault::SubackUnannounced));
}

#[test]
fn a_leader_that_forgets_earlier_leases_is_found() {
    assert!(is_found(Fault::LeasesForgotten));
}

#[test]
fn routes_used_after_the_lease_has_ended_are_found() {
    assert!(is_found(Fault::LeasesNeverEnd));
}

#[test]
fn a_publish_that_joins_an_older_read_is_found() {
    assert!(is_found(Fault::OlderReadJoined));
}

#[test]
fn spans_that_survive_their_hold_are_found() {
    assert!(is_found(Fault::SpansSurviveDrop));
}

#[test]
fn a_match_that_lacks_one_of_its_leases_is_found() {
    assert!(is_found(Fault::LeaseOfMatchMissing));
}

#[test]
fn older_connections_without_a_fence_are_found() {
    assert!(is_found(Fault::OwnersUnfenced));
}

#[test]
fn late_connects_that_take_a_session_are_found() {
    assert!(is_found(Fault::LateAttachesAccepted));
}

#[test]
fn refused_connects_that_are_sent_again_are_found() {
    assert!(is_found(Fault::RefusedAttachesRepeated));
}

#[test]
fn changes_of_operators_after_the_return_of_the_client_are_found() {
    assert!(is_found(Fault::StoredChangesUnfenced));
}

#[test]
fn forgotten_keys_of_qos_2_messages_are_found() {
    assert!(is_found(Fault::KeysForgotten));
}

#[test]
fn wills_that_two_nodes_send_are_found() {
    assert!(is_found(Fault::WillsUnclaimed));
}

#[test]
fn messages_that_overtake_one_that_was_given_up_are_found() {
    assert!(is_found(Fault::ChainsUnbroken));
}

#[test]
fn inserts_that_reach_one_of_two_ranges_are_found() {
    assert!(is_found(Fault::InsertsUndivided));
}

#[test]
fn messages_that_are_released_before_that_is_stored_are_found() {
    assert!(is_found(Fault::ReleasedUnstored));
}

#[test]
fn leases_of_new_nodes_that_the_next_leader_does_not_know_are_found() {
    assert!(is_found(Fault::RostersUnstored));
}

#[test]
fn acknowledgements_before_the_insert_is_confirmed_are_found() {
    assert!(is_found(Fault::InsertsUnconfirmed));
}

#[test]
fn gaps_beyond_the_end_of_a_range_are_found() {
    assert!(is_found(Fault::GapsUnbounded));
}

#[test]
fn retained_messages_after_newer_live_ones_are_found() {
    assert!(is_found(Fault::RetainedOvertaken));
}

#[test]
fn searches_for_retained_messages_in_one_range_only_are_found() {
    assert!(is_found(Fault::RetainedOfOneRange));
}

#[test]
fn messages_for_the_live_sessions_of_one_node_only_are_found() {
    assert!(is_found(Fault::LiveOfOneNode));
}

#[test]
fn connections_that_never_hear_of_a_message_are_found() {
    assert!(is_found(Fault::PushesForgotten));
}

#[test]
fn ordered_groups_that_change_the_member_are_found() {
    assert!(is_found(Fault::OrderedGroupsMixed));
}

#[test]
fn acknowledgements_of_shards_before_the_message_is_stored_are_found() {
    assert!(is_found(Fault::AcknowledgedBeforeStored));
}

#[test]
fn publishes_that_overtake_an_earlier_will_are_found() {
    assert!(is_found(Fault::EarlierWillIgnored));
}

#[test]
fn excluded_nodes_that_keep_their_clients_are_found() {
    assert!(is_found(Fault::ExcludedNodesServe));
}

#[test]
fn nodes_that_keep_the_time_of_their_wall_clock_are_found() {
    assert!(is_found(Fault::OwnTimeKept));
}

#[test]
fn sessions_that_miss_messages_unawares_are_found() {
    assert!(is_found(Fault::NoticesIgnored));
}

#[test]
fn a_lane_of_a_group_that_two_members_work_on_is_found() {
    assert!(is_found(Fault::LanesShared));
}

#[test]
fn a_loan_that_is_repeated_with_another_packet_id_is_found() {
    assert!(is_found(Fault::LoanIdsChanged));
}

#[test]
fn qos_2_loans_that_return_to_their_queue_are_found() {
    assert!(is_found(Fault::SentLoansReturned));
}

#[test]
fn members_that_miss_the_declaration_of_their_group_are_found() {
    assert!(is_found(Fault::GroupNewsLost));
}

#[test]
fn rows_that_outlast_their_message_in_a_group_are_found() {
    assert!(is_found(Fault::FinishedRowsStay));
}

#[test]
fn good_messages_that_are_set_aside_are_found() {
    assert!(is_found(Fault::BystandersSetAside));
}

#[test]
fn refused_messages_that_come_again_are_found() {
    assert!(is_found(Fault::RefusedLoansReturned));
}

#[test]
fn hung_members_that_get_their_lanes_back_are_found() {
    assert!(is_found(Fault::DemotionsIgnored));
}

#[test]
fn excluded_members_that_keep_getting_messages_are_found() {
    assert!(is_found(Fault::JoinRulesUnreviewed));
}

#[test]
fn rewinds_that_leave_messages_out_are_found() {
    assert!(is_found(Fault::RewindsShort));
}

#[test]
fn rewinds_that_are_carried_out_twice_are_found() {
    assert!(is_found(Fault::RewindsRepeated));
}

#[test]
fn drops_that_mark_no_session_are_found() {
    assert!(is_found(Fault::DropsUnmarked));
}

#[test]
fn marks_that_are_not_stored_are_found() {
    assert!(is_found(Fault::MarksUnstored));
}

#[test]
fn marks_that_are_cleared_before_the_client_knows_are_found() {
    assert!(is_found(Fault::MarksClearedEarly));
}

#[test]
fn losses_of_groups_that_mark_no_member_are_found() {
    assert!(is_found(Fault::MembersUnmarked));
}
