use std::cell::Cell;

use bifrust_model::{ClientId, Hlc, Incarnation, NodeId, TenantNumber};

use super::*;

thread_local! {
    /// A planted fault: a kick closes the connection in the same slot of another node.
    pub(super) static ARE_NODES_IGNORED: Cell<bool> = const { Cell::new(false) };
}

/// A node whose questions get no answer.
#[derive(Default)]
struct Node {
    kicked: Mutex<Vec<ConnectionRef>>,
    asked: Mutex<Vec<Question>>,
}

impl Surroundings for Node {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn after(&self, _: Duration, _: Box<dyn FnOnce() + Send>) {}

    fn ask_leader(&self, _: &SessionKey, question: Bytes, _: Then<Option<Bytes>>) {
        let question = Question::decode(question).unwrap();
        self.asked.lock().unwrap().push(question);
    }

    fn kick(&self, _: &SessionKey, connection: ConnectionRef) {
        self.kicked.lock().unwrap().push(connection);
    }
}

fn connection(node: u128) -> ConnectionRef {
    ConnectionRef {
        node: NodeRef {
            id: NodeId(node),
            incarnation: Incarnation(1),
        },
        shard: 0,
        slot: 5,
        generation: 3,
    }
}

/// A node whose connection has claimed a session.
fn with_claim() -> (Claims, Arc<Node>, SessionKey) {
    let (claims, surroundings) = (Claims::default(), Arc::new(Node::default()));
    let own: Arc<dyn Surroundings> = surroundings.clone();
    claims.connect(Arc::downgrade(&own));
    let key = SessionKey {
        tenant: TenantNumber(1),
        client: ClientId::new("c").unwrap(),
    };
    let claimant = Claimant::new(connection(1), Hlc(1), Box::new(|_| ()));
    claims.claim(key.clone(), None, claimant);
    (claims, surroundings, key)
}

/// The connections that are closed when the one of a node is kicked, while the one of node 1 has a session.
fn closed_by_kick(node: u128) -> Vec<ConnectionRef> {
    let (claims, surroundings, key) = with_claim();
    claims.kick_here(&key, connection(node));
    let asked = surroundings.asked.lock().unwrap();
    let is_release = |question: &&Question| matches!(question, Question::Release { connection: given_up, .. } if *given_up == connection(node));
    let kicked = surroundings.kicked.lock().unwrap().clone();
    assert_eq!(asked.iter().filter(is_release).count(), 1 - kicked.len());
    kicked
}

#[test]
fn a_kick_closes_no_connection_in_the_same_slot_of_another_node() {
    assert_eq!(closed_by_kick(1), [connection(1)]);
    assert_eq!(closed_by_kick(2), []);
    // The planted fault is found.
    ARE_NODES_IGNORED.set(true);
    let closed = closed_by_kick(2);
    ARE_NODES_IGNORED.set(false);
    assert_eq!(closed, [connection(2)]);
}

#[test]
fn a_check_releases_only_sessions_of_connections_that_have_ended() {
    let (claims, surroundings, key) = with_claim();
    assert!(claims.check_here(&key, connection(1)));
    assert_eq!(surroundings.asked.lock().unwrap().len(), 1, "the claim");
    let ended = ConnectionRef {
        generation: 2,
        ..connection(1)
    };
    let release = Question::Release {
        key,
        connection: ended,
    };
    claims.handle_check(release.encode()).unwrap();
    assert_eq!(surroundings.asked.lock().unwrap()[1..], [release]);
    assert!(surroundings.kicked.lock().unwrap().is_empty());
}

#[test]
fn a_claim_is_refused_because_of_its_user_only_the_second_time() {
    let now = Instant::now();
    let mut attempts = Attempts {
        until: now + CLAIM_FOR,
        was_refused: false,
    };
    assert_eq!(attempts.next(Claim::OtherUser, now), Some(CONFIRM_AFTER));
    assert_eq!(attempts.next(Claim::OtherUser, now), None);
}
