use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread;

use bifrust_model::{ClientId, Incarnation, NodeId, NodeRef, TenantNumber};
use proptest::prelude::*;

use super::*;

/// Records the kicked connections. Those from slot [`ENDED`] on are gone with their node.
#[derive(Default)]
struct Kicks(Mutex<Vec<ConnectionRef>>);

const ENDED: u32 = 1_000_000;

impl Connections for Kicks {
    fn kick(&self, _: &SessionKey, connection: ConnectionRef) -> bool {
        self.0.lock().push(connection);
        connection.slot < ENDED
    }

    fn check(&self, _: &SessionKey, connection: ConnectionRef) -> bool {
        connection.slot < ENDED
    }
}

struct Bed {
    dict: Dict,
    kicks: Arc<Kicks>,
    claims: Arc<Mutex<Vec<(u32, Claim)>>>,
}

impl Bed {
    fn new() -> Self {
        let dict = Dict::new();
        let kicks = Arc::new(Kicks::default());
        dict.bind(kicks.clone());
        Self {
            dict,
            kicks,
            claims: Arc::default(),
        }
    }

    fn claim(&self, slot: u32, user: Option<&str>) {
        let claims = self.claims.clone();
        self.dict.claim(
            key("c"),
            user.map(Arc::from),
            connection(slot),
            Hlc(slot.into()),
            Box::new(move |claim| claims.lock().push((slot, claim))),
        );
    }

    fn claim_at(&self, slot: u32, ms: u64) {
        let claims = self.claims.clone();
        let done = Box::new(move |claim| claims.lock().push((slot, claim)));
        let stamp = Hlc::from_millis(ms);
        (self.dict).claim(key("c"), None, connection(slot), stamp, done);
    }

    fn claim_if_free(&self, slot: u32) {
        let claims = self.claims.clone();
        let done = move |claim| claims.lock().push((slot, claim));
        let mut claimant = Claimant::new(connection(slot), Hlc(slot.into()), Box::new(done));
        claimant.only_if_free = true;
        self.dict.claim_for(key("c"), None, claimant);
    }

    fn restore(&self, slot: u32, stamp: Hlc) {
        let claimant = Claimant::new(connection(slot), stamp, Box::new(|_| ()));
        self.dict.restore(key("c"), None, &claimant);
    }

    fn release(&self, slot: u32) {
        self.dict.release(&key("c"), connection(slot));
    }

    fn claims(&self) -> Vec<(u32, Claim)> {
        std::mem::take(&mut self.claims.lock())
    }

    fn kicked(&self) -> Vec<u32> {
        let kicks = std::mem::take(&mut *self.kicks.0.lock());
        kicks
            .into_iter()
            .map(|connection| connection.slot)
            .collect()
    }
}

fn key(client: &str) -> SessionKey {
    SessionKey {
        tenant: TenantNumber(1),
        client: ClientId::new(client).unwrap(),
    }
}

fn connection(slot: u32) -> ConnectionRef {
    ConnectionRef {
        node: NodeRef {
            id: NodeId(7),
            incarnation: Incarnation(1),
        },
        shard: 0,
        slot,
        generation: 1,
    }
}

const FIRST: Claim = Claim::Granted { took_over: false };
const TAKEN_OVER: Claim = Claim::Granted { took_over: true };

#[test]
fn a_repeated_claim_keeps_its_place_and_does_not_kick_its_own_connection() {
    let bed = Bed::new();
    for slot in [1, 2, 2] {
        bed.claim(slot, None);
    }
    bed.release(1);
    let answers = [(1, FIRST), (2, Claim::Undecided), (2, TAKEN_OVER)];
    assert_eq!(bed.claims(), answers);
    assert_eq!(bed.kicked(), [1, 1]);

    for slot in [3, 4, 3, 4] {
        bed.claim(slot, None);
    }
    assert_eq!(bed.claims(), [(3, Claim::Undecided), (4, Claim::Undecided)]);
    bed.release(2);
    bed.release(3);
    assert_eq!(bed.claims(), [(3, TAKEN_OVER), (4, TAKEN_OVER)]);
    assert_eq!(bed.kicked(), [2, 2, 2, 2, 3]);
}

#[test]
fn a_claim_of_free_sessions_only_kicks_nobody() {
    let bed = Bed::new();
    bed.claim(1, None);
    bed.claim_if_free(2);
    let granted = Claim::Granted { took_over: false };
    assert_eq!(bed.claims(), [(1, granted), (2, Claim::Superseded)]);
    assert_eq!(bed.kicked(), []);
    bed.release(1);
    bed.claim_if_free(2);
    assert_eq!(bed.claims(), [(2, granted)]);
}

#[test]
fn free_session_is_granted_at_once() {
    let bed = Bed::new();
    bed.claim(1, None);
    assert_eq!(bed.claims(), [(1, FIRST)]);
    assert_eq!(bed.dict.owner(&key("c")), Some(connection(1)));
    assert_eq!(bed.dict.len(), 1);
    assert!(bed.kicked().is_empty());
}

#[test]
fn the_same_client_id_in_another_tenant_is_another_session() {
    let bed = Bed::new();
    bed.claim(1, None);
    let other = SessionKey {
        tenant: TenantNumber(2),
        client: ClientId::new("c").unwrap(),
    };
    assert_eq!(bed.dict.owner(&other), None);
}

#[test]
fn owner_is_kicked_and_claimant_waits_for_its_release() {
    let bed = Bed::new();
    bed.claim(1, Some("u"));
    bed.claims();
    bed.claim(2, Some("u"));
    assert!(bed.claims().is_empty());
    let kicks = bed.kicks.0.lock().clone();
    assert_eq!(kicks, [connection(1)]);
    assert_eq!(bed.dict.owner(&key("c")), Some(connection(1)));
    bed.release(1);
    assert_eq!(bed.claims(), [(2, TAKEN_OVER)]);
    assert_eq!(bed.dict.owner(&key("c")), Some(connection(2)));
    bed.release(2);
    assert!(bed.dict.is_empty());
}

#[test]
fn newer_claim_supersedes_the_newest_and_not_the_next() {
    let bed = Bed::new();
    bed.claim(1, None);
    bed.claim(2, None);
    bed.claim(3, None);
    bed.claims();
    bed.claim(4, None);
    assert_eq!(bed.claims(), [(3, Claim::Superseded)]);
    bed.release(3);
    assert!(bed.claims().is_empty());
    assert_eq!(bed.kicked(), [1, 1, 1]);
    bed.release(1);
    assert_eq!(bed.claims(), [(2, TAKEN_OVER)]);
    assert_eq!(bed.kicked(), [2], "kicked for the claim that still waits");
    bed.release(2);
    assert_eq!(bed.claims(), [(4, TAKEN_OVER)]);
    assert!(bed.kicked().is_empty());
    bed.release(4);
    assert!(bed.dict.is_empty());
}

#[test]
fn clients_that_compete_for_a_session_get_it_in_turns() {
    let bed = Bed::new();
    bed.claim(0, None);
    for slot in 0..20 {
        // The kicked client claims the session again before its release has arrived.
        bed.claim(slot + 1, None);
        bed.claim(slot + 2, None);
        bed.claims();
        bed.release(slot);
        assert_eq!(bed.claims(), [(slot + 1, TAKEN_OVER)]);
        bed.release(slot + 2);
        bed.claims();
    }
}

#[test]
fn withdrawn_claim_gives_its_place_to_the_newest() {
    let bed = Bed::new();
    for slot in 1..=3 {
        bed.claim(slot, None);
    }
    bed.claims();
    bed.release(2);
    assert_eq!(bed.claims(), [(2, Claim::Superseded)]);
    bed.release(1);
    assert_eq!(bed.claims(), [(3, TAKEN_OVER)]);
}

#[test]
fn after_a_withdrawn_claim_the_owner_releases_the_session() {
    let bed = Bed::new();
    bed.claim(1, None);
    bed.claim(2, None);
    bed.claims();
    bed.release(2);
    assert_eq!(bed.claims(), [(2, Claim::Superseded)]);
    assert_eq!(bed.dict.owner(&key("c")), Some(connection(1)));
    bed.release(1);
    assert!(bed.claims().is_empty());
    assert!(bed.dict.is_empty());
}

#[test]
fn claims_of_another_user_are_refused_without_effect() {
    let bed = Bed::new();
    bed.claim(1, Some("a"));
    bed.claim(2, Some("a"));
    bed.claims();
    bed.kicked();
    bed.claim(3, Some("b"));
    bed.claim(4, None);
    assert_eq!(bed.claims(), [(3, Claim::OtherUser), (4, Claim::OtherUser)]);
    assert!(bed.kicked().is_empty());
    bed.release(1);
    assert_eq!(bed.claims(), [(2, TAKEN_OVER)]);
    bed.claim(5, Some("b"));
    assert_eq!(bed.claims(), [(5, Claim::OtherUser)]);
}

#[test]
fn an_owner_that_is_gone_keeps_another_user_out_only_once() {
    let bed = Bed::new();
    bed.claim(ENDED, Some("a"));
    bed.claims();
    bed.claim(1, Some("b"));
    bed.claim(1, Some("b"));
    let granted = Claim::Granted { took_over: false };
    assert_eq!(bed.claims(), [(1, Claim::OtherUser), (1, granted)]);
}

#[test]
fn release_by_another_connection_changes_nothing() {
    let bed = Bed::new();
    bed.release(1);
    bed.claim(1, None);
    bed.claims();
    bed.release(2);
    let mut earlier = connection(1);
    earlier.generation = 0;
    bed.dict.release(&key("c"), earlier);
    assert_eq!(bed.dict.owner(&key("c")), Some(connection(1)));
}

#[test]
fn an_owner_may_claim_its_session_again() {
    let bed = Bed::new();
    bed.claim(1, None);
    bed.claim(1, None);
    assert_eq!(bed.claims(), [(1, FIRST), (1, FIRST)]);
    assert!(bed.kicked().is_empty());
}

#[test]
fn racing_claims_are_each_answered_once_and_never_overlap() {
    const PLAYERS: u16 = 4;
    const ROUNDS: u32 = 500;
    let dict = Dict::new();
    dict.bind(Arc::new(Kicks::default()));
    let owners = Arc::new(AtomicU32::new(0));
    let granted = Arc::new(AtomicU32::new(0));
    thread::scope(|scope| {
        for shard in 0..PLAYERS {
            let (dict, owners, granted) = (dict.clone(), owners.clone(), granted.clone());
            scope.spawn(move || {
                for slot in 0..ROUNDS {
                    let me = ConnectionRef {
                        shard,
                        ..connection(slot)
                    };
                    let (answer, answered) = mpsc::channel();
                    let done = Box::new(move |claim| answer.send(claim).unwrap());
                    dict.claim(key("c"), None, me, Hlc::default(), done);
                    match answered.recv().unwrap() {
                        Claim::Granted { .. } => {
                            assert_eq!(owners.fetch_add(1, Ordering::SeqCst), 0);
                            granted.fetch_add(1, Ordering::SeqCst);
                            // Some release before the next claim, some are kicked.
                            for _ in 0..slot % 8 {
                                thread::yield_now();
                            }
                            assert_eq!(owners.fetch_sub(1, Ordering::SeqCst), 1);
                            dict.release(&key("c"), me);
                        }
                        Claim::Superseded | Claim::Undecided => dict.release(&key("c"), me),
                        Claim::Outdated(_) => panic!("no claim has the time of a CONNECT"),
                        Claim::OtherUser => panic!("all claims have the same user name"),
                        Claim::GrantedWithoutRows => panic!("no claim asks for rows"),
                    }
                    assert!(answered.recv().is_err(), "a claim is answered once");
                }
            });
        }
    });
    assert!(granted.load(Ordering::SeqCst) > 0);
    assert!(dict.is_empty());
}

proptest! {
    /// Compares the dictionary with a model: the last granted connection that has not released is the owner.
    #[test]
    fn any_sequence_keeps_one_owner(steps in prop::collection::vec((any::<bool>(), 0u32..6), 0..60)) {
        let bed = Bed::new();
        let mut owner: Option<u32> = None;
        let mut waiting: Vec<u32> = Vec::new();
        for (is_claim, slot) in steps {
            let mut expected = Vec::new();
            if is_claim {
                match owner {
                    None => {
                        owner = Some(slot);
                        expected.push((slot, FIRST));
                    }
                    Some(current) if current == slot => expected.push((slot, FIRST)),
                    Some(_) if waiting.contains(&slot) => expected.push((slot, Claim::Undecided)),
                    Some(_) => {
                        if waiting.len() == 2 {
                            expected.extend(waiting.pop().map(|old| (old, Claim::Superseded)));
                        }
                        waiting.push(slot);
                    }
                }
                bed.claim(slot, Some("u"));
            } else {
                if owner == Some(slot) {
                    owner = (!waiting.is_empty()).then(|| waiting.remove(0));
                    expected.extend(owner.map(|next| (next, TAKEN_OVER)));
                } else if let Some(at) = waiting.iter().position(|waiting| *waiting == slot) {
                    waiting.remove(at);
                    expected.push((slot, Claim::Superseded));
                }
                bed.release(slot);
            }
            prop_assert_eq!(bed.claims(), expected);
            prop_assert_eq!(bed.dict.owner(&key("c")), owner.map(connection));
            prop_assert_eq!(bed.dict.len(), usize::from(owner.is_some()));
        }
    }
}

/// Two nodes report an owner each, because the session moved between their reports.
#[test]
fn the_newest_of_restored_owners_stays() {
    for order in [[1, 2], [2, 1]] {
        let bed = Bed::new();
        for slot in order {
            bed.restore(slot, Hlc(slot.into()));
        }
        assert_eq!(bed.dict.owner(&key("c")), Some(connection(2)), "{order:?}");
        assert_eq!(bed.kicked(), [1], "{order:?}");
    }
}

#[test]
fn waiting_claims_are_answered_when_another_node_decides() {
    for is_forgotten in [true, false] {
        let bed = Bed::new();
        (1..=3).for_each(|slot| bed.claim(slot, None));
        assert_eq!(bed.claims(), [(1, FIRST)]);
        let forget = |name| {
            if is_forgotten {
                bed.dict.forget_owners(|session| *session == key(name));
            } else {
                bed.dict.forget_waiting(|session| *session == key(name));
            }
        };
        forget("in another range");
        assert!(bed.claims().is_empty() && !bed.dict.is_empty());
        forget("c");
        assert_eq!(bed.claims(), [(2, Claim::Undecided), (3, Claim::Undecided)]);
        let owner = (!is_forgotten).then(|| connection(1));
        assert_eq!(bed.dict.owner(&key("c")), owner);
        bed.release(1);
        assert!(bed.claims().is_empty() && bed.dict.is_empty());
    }
}

#[test]
fn a_claim_that_is_lost_with_its_node_is_not_granted() {
    let bed = Bed::new();
    for slot in [1, 2, 3] {
        bed.claim(slot, None);
    }
    bed.dict.release_lost(|connection| connection.slot == 2);
    bed.release(1);
    assert_eq!(bed.dict.owner(&key("c")), Some(connection(3)));
    bed.dict.release_lost(|connection| connection.slot == 3);
    assert!(bed.dict.is_empty());
}

#[test]
fn a_claim_that_arrives_after_its_node_has_ended_blocks_nobody() {
    let bed = Bed::new();
    bed.claim(ENDED, None);
    bed.claim(1, None);
    let granted = |slot, took_over| (slot, Claim::Granted { took_over });
    assert_eq!(bed.claims(), [granted(ENDED, false), granted(1, true)]);
    // The same while another connection still has the session.
    bed.claim(ENDED + 1, None);
    bed.claim(2, None);
    bed.release(1);
    assert_eq!(bed.claims(), [granted(ENDED + 1, true), granted(2, true)]);
}

#[test]
fn a_claim_that_arrives_late_closes_no_newer_connection() {
    let bed = Bed::new();
    bed.claim_at(1, 40_000);
    bed.claim_at(2, 34_000);
    assert_eq!(bed.claims(), [(1, FIRST), (2, Claim::Superseded)]);
    assert!(bed.kicked().is_empty());
    // The clocks of two nodes differ, or one of them is wrong.
    bed.claim_at(3, 39_000);
    bed.claim_at(4, 5_000);
    assert_eq!(bed.kicked(), [1, 1]);
}

#[test]
fn a_claim_that_has_waited_long_closes_no_newer_owner_that_is_restored() {
    for (newest_ms, is_wanted) in [(34_500, false), (39_500, true)] {
        let bed = Bed::new();
        bed.claim_at(1, 30_000);
        bed.claim_at(2, 34_000);
        bed.claim_at(3, newest_ms);
        assert_eq!((bed.claims(), bed.kicked()), (vec![(1, FIRST)], vec![1, 1]));
        bed.restore(4, Hlc::from_millis(40_000));
        let refused = bed.claims();
        if is_wanted {
            assert_eq!(refused, [(2, Claim::Superseded)]);
            assert_eq!(bed.kicked(), [1, 4]);
            bed.release(4);
            assert_eq!(bed.dict.owner(&key("c")), Some(connection(3)));
        } else {
            assert_eq!(refused, [(3, Claim::Superseded), (2, Claim::Superseded)]);
            assert_eq!(bed.kicked(), [1]);
        }
    }
}
