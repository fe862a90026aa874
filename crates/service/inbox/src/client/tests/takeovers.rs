//! A new connection waits for the wills of earlier ones, and no node sends them late.

use std::time::Instant;

use super::*;
use crate::store::{ClaimWill, End, Expire};
use crate::{EarlierWill, WillClaim};

const PATIENCE: Duration = Duration::from_secs(60);

const PAUSED: NodeRef = NodeRef {
    id: NodeId(2),
    incarnation: Incarnation(1),
};

/// A cluster in which the node [`PAUSED`] does not answer.
struct OnePaused;

impl OtherNodes for OnePaused {
    fn push(&self, _: NodeRef, _: TenantNumber, _: Bytes, _: u32) {}

    fn lead(&self, _: crate::SessionRanges) {}

    fn resign(&self, _: crate::SessionRanges) {}

    fn is_live(&self, _: NodeRef) -> bool {
        true
    }

    fn away(&self) -> Vec<(NodeRef, u64)> {
        vec![(PAUSED, 2_000)]
    }

    fn storing(&self) -> usize {
        3
    }
}

fn transient(bed: &Bed) -> Open {
    Open {
        expiry_seconds: 0,
        ..bed.open("a")
    }
}

fn lose_connection(bed: &Bed) -> SessionRef {
    let open = transient(bed);
    let will = will(&open, 0);
    let (session, _) = bed.attach(Open { will, ..open });
    bed.detach(&session, Cause::Lost, None);
    session
}

/// Connects again without a will. The receiver gets a message when the connection may publish.
fn come_back(bed: &Bed, old: &SessionRef) -> Receiver<()> {
    let open = transient(bed);
    let owner = open.owner;
    let (_, opened) = bed.attach(open);
    let (epoch, topic) = (old.epoch, message("will", 1).topic);
    assert_eq!(opened.earlier_wills, [EarlierWill { epoch, topic }]);
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |()| tell.send(()).unwrap());
    bed.inbox.await_will(&old.key(), epoch, owner, done);
    told
}

/// A node that has begun to send a will, and whose claim the node [`PAUSED`] has taken.
fn lose_claim(bed: &Bed) -> (SessionRef, WillClaim, Then<bool>) {
    let node = bed.open("a").owner.node;
    bed.inbox.share(node, Arc::new(OnePaused));
    let old = lose_connection(bed);
    let (_, _, done) = bed.wills.recv().unwrap();
    let claim = bed.claims.recv().unwrap();
    assert!(wait(|then| claim.confirm(then)));
    let command = Command::ClaimWill(ClaimWill {
        session: old.key(),
        epoch: old.epoch,
        node: PAUSED,
        ended: Some(node),
        is_lasting: false,
    });
    assert_eq!(execute(bed, &old, command), Reply::Done);
    (old, claim, done)
}

#[test]
fn a_connection_without_rows_waits_for_an_earlier_will_also_after_a_restart() {
    let bed = Bed::new();
    let old = lose_connection(&bed);
    drop(bed.wills.recv().unwrap()); // The process ends before it gets the result.
    let bed = bed.restart();
    let may_publish = come_back(&bed, &old);
    bed.wills.recv().unwrap().2(false);
    let (_, _, done) = bed.wills.recv().unwrap();
    assert!(may_publish.try_recv().is_err());
    done(true);
    may_publish.recv_timeout(PATIENCE).unwrap();
    // From now on, a connect of this client needs no row again.
    let given_up = Instant::now() + PATIENCE;
    while bed.inbox.hub().settles_wills(&old.key()) {
        assert!(Instant::now() < given_up);
        std::thread::sleep(Duration::from_millis(1)); // Pause between checks.
    }
}

#[test]
fn a_node_that_was_paused_with_a_claim_does_not_send_the_will() {
    let (bed, clocks) = Bed::with_set_clocks();
    let (_, claim, _done) = lose_claim(&bed);
    clocks.pass(3_000);
    assert!(!wait(|then| claim.confirm(then)));
}

#[test]
fn the_node_of_the_next_connection_sends_a_will_that_a_paused_node_has_claimed() {
    let bed = Bed::new();
    let (old, _, done) = lose_claim(&bed);
    done(false);
    let returned = Instant::now();
    let may_publish = come_back(&bed, &old);
    let (_, _, done) = bed.wills.recv_timeout(PATIENCE).unwrap();
    assert!(
        returned.elapsed() >= Duration::from_secs(3),
        "the other claim was still valid"
    );
    assert!(may_publish.try_recv().is_err());
    done(true);
    may_publish.recv_timeout(PATIENCE).unwrap();
}

/// Ends a persistent session while this node sends its will. No other node may then send it too.
fn end_session_while_sending(end: impl FnOnce(&Bed, &SessionRef)) {
    let bed = Bed::new();
    let open = bed.open("a");
    bed.inbox.share(open.owner.node, Arc::new(OnePaused));
    let will = will(&open, 0);
    let (old, _) = bed.attach(Open { will, ..open });
    bed.detach(&old, Cause::Lost, None);
    let _sending = bed.wills.recv_timeout(PATIENCE).unwrap();
    end(&bed, &old);
    let command = Command::ClaimWill(ClaimWill {
        session: old.key(),
        epoch: old.epoch,
        node: PAUSED,
        ended: None,
        is_lasting: true,
    });
    assert_eq!(execute(&bed, &old, command), Reply::Fenced);
}

fn execute(bed: &Bed, session: &SessionRef, command: Command) -> Reply {
    wait(|done| bed.inbox.execute(&session.key(), command, done)).unwrap()
}

#[test]
fn a_clean_start_leaves_a_will_to_the_node_that_is_sending_it() {
    for expiry_seconds in [0, 60] {
        end_session_while_sending(|bed, _| {
            bed.attach(Open {
                clean_start: true,
                expiry_seconds,
                ..bed.open("a")
            });
        });
    }
}

#[test]
fn an_expiry_leaves_a_will_to_the_node_that_is_sending_it() {
    end_session_while_sending(|bed, old| {
        let expiry_ms = u64::from(bed.open("a").expiry_seconds) * 1000;
        let command = Command::Expire(Expire {
            session: old.key(),
            epoch: old.epoch,
            stamp: Hlc::from_millis(bed.inbox.hub().clock.stamp().millis() + expiry_ms + 1),
        });
        assert_eq!(execute(bed, old, command), Reply::Done);
    });
}

#[test]
fn an_operator_who_ends_a_session_leaves_its_will_to_the_node_that_is_sending_it() {
    end_session_while_sending(|bed, old| {
        let command = Command::End(End {
            session: old.key(),
            epoch: old.epoch,
            stamp: bed.inbox.hub().clock.stamp(),
        });
        assert_eq!(execute(bed, old, command), Reply::Done);
    });
}
