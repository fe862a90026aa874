//! Each check of the ledger can fail.

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// A connected client of this tenant that has subscribed to topic 0. Its session lasts 100 hours.
fn subscribed(tenant: usize) -> (Ledger, Client) {
    let user = User { tenant, number: 0 };
    let (mut ledger, client) = (
        Ledger::default(),
        Client {
            user,
            generation: 0,
        },
    );
    ledger.connect(client, 360_000, false);
    ledger.accept(client, false).unwrap();
    ledger.grant(client, 0);
    (ledger, client)
}

fn publish(ledger: &mut Ledger, client: Client, expiry: Option<u32>) -> u32 {
    ledger.now += Duration::from_millis(1);
    let number = ledger.publish(client.user, 0, expiry);
    ledger.acknowledge(number);
    number
}

fn broken(result: Result<(), Broken>) -> Option<&'static str> {
    result.err().map(|(name, _)| name)
}

#[test]
fn a_missing_right_excuses_a_loss_only_after_a_day() {
    for (hours, expected) in [(23, Some(ARRIVE)), (25, None)] {
        let (mut ledger, client) = subscribed(0);
        ledger.set_right((client.user, 0), false);
        publish(&mut ledger, client, None);
        ledger.come_to_rest().unwrap();
        ledger.jump(hours * HOUR);
        ledger.set_right((client.user, 0), true);
        assert_eq!(broken(ledger.come_to_rest()), expected);
    }
}

#[test]
fn only_a_subscription_that_may_have_ended_excuses_session_present_0() {
    for (hours, is_excused) in [(23, false), (25, true)] {
        let (mut ledger, client) = subscribed(0);
        ledger.set_right((client.user, 0), false);
        ledger.jump(hours * HOUR);
        assert_eq!(ledger.accept(client, false).is_ok(), is_excused);
    }
}

#[test]
fn each_loss_needs_a_count_under_its_own_reason() {
    let (mut ledger, client) = subscribed(0);
    publish(&mut ledger, client, Some(60));
    publish(&mut ledger, client, Some(60));
    ledger.jump(HOUR);
    ledger.come_to_rest().unwrap();
    let (right, wrong) = ([2, 0, 0, 0], [1, 9, 9, 9]);
    assert_eq!(broken(ledger.check_counts(|_| right, right)), None);
    assert_eq!(broken(ledger.check_counts(|_| wrong, right)), Some(COUNTED));
    assert_eq!(broken(ledger.check_counts(|_| right, wrong)), Some(COUNTED));
}

#[test]
fn expired_messages_do_not_make_a_queue_full() {
    for (expiry, expected) in [(Some(60), Some(COUNTED)), (None, None)] {
        let (mut ledger, client) = subscribed(1);
        ledger.disconnect(client);
        ledger.jump(HOUR);
        for _ in 0..8 {
            publish(&mut ledger, client, expiry);
        }
        ledger.jump(HOUR);
        publish(&mut ledger, client, None);
        ledger.connect(client, 1, true);
        let drops = [0, 8, 1, 0];
        assert_eq!(broken(ledger.check_counts(|_| drops, drops)), expected);
    }
}

#[test]
fn a_session_may_be_gone_only_after_its_expiry() {
    for hours in [99, 101] {
        let (mut ledger, client) = subscribed(0);
        ledger.disconnect(client);
        ledger.jump(hours * HOUR);
        ledger.connect(client, 1, false);
        assert_eq!(ledger.accept(client, false).is_ok(), hours > 100);
    }
}

#[test]
fn a_message_without_the_right_is_found_after_a_second() {
    let (mut ledger, client) = subscribed(0);
    let number = publish(&mut ledger, client, None);
    assert_eq!(
        broken(ledger.check_right(subscribed(1).1, number)),
        Some(PERMITTED)
    );
    ledger.set_right((client.user, 0), false);
    for expected in [None, Some(PERMITTED)] {
        ledger.now += Duration::from_millis(501);
        assert_eq!(broken(ledger.check_right(client, number)), expected);
    }
}

#[test]
fn overtaken_and_expired_messages_are_found() {
    let (mut ledger, client) = subscribed(0);
    let [first, second, expiring] =
        [None, None, Some(60)].map(|it| publish(&mut ledger, client, it));
    ledger.jump(HOUR);
    ledger.deliver(client, second, false).unwrap();
    assert!(ledger.deliver(client, first, false).is_err());
    assert!(ledger.deliver(client, expiring, false).is_err());
}
