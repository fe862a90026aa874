//! Each check of the ledger can fail, and each excuse counts only where it should.

use super::*;

const PLAIN_TOPIC: u8 = 0;

/// Subscribes to the plain topic only.
const READER: u8 = 7;
const MEMBER: u8 = 1;

impl Ledger {
    /// All devices have subscribed, and the group is declared.
    fn ready() -> Self {
        let mut ledger = Self::default();
        ledger.set_binding(true);
        ledger.declare();
        (0..DEVICES).for_each(|device| ledger.tell(device));
        ledger
    }

    fn later(&mut self) -> &mut Self {
        self.now += Duration::from_secs(1);
        self
    }

    fn connect(&mut self, device: u8, is_present: bool) {
        let now = self.later().now;
        self.accept(device, now, is_present).unwrap();
    }

    /// The device gets Session Present 0, and subscribes.
    fn tell(&mut self, device: u8) {
        self.connect(device, false);
        self.subscribe(device);
        self.later().grant(device);
    }

    /// An acknowledged message, which the subscribers of a plain topic get, apart from the reader.
    fn lose(&mut self, topic: u8, qos: Qos) -> u32 {
        let number = self.later().publish(topic, qos);
        self.later().acknowledge(number);
        if topic == PLAIN_TOPIC {
            self.messages[number as usize].receivers = !(1 << READER);
        }
        number
    }

    fn is_broken(&self) -> bool {
        self.check_end().is_err_and(|(rule, _)| rule == RULE)
    }
}

#[test]
fn a_gap_in_a_resumed_session_is_found_although_the_client_is_told_later() {
    for is_resumed in [false, true] {
        let mut ledger = Ledger::ready();
        ledger.lose(PLAIN_TOPIC, Qos::AtLeastOnce);
        if is_resumed {
            ledger.connect(READER, true);
        }
        let next = ledger.lose(PLAIN_TOPIC, Qos::AtLeastOnce);
        assert_eq!(ledger.deliver(READER, next).is_err(), is_resumed);
        assert!(ledger.is_broken());
        ledger.tell(READER);
        assert!(ledger.check_end().is_ok());
    }
}

#[test]
fn a_loss_before_the_new_suback_counts_if_the_queue_has_carried_over() {
    let mut ledger = Ledger::ready();
    let old = ledger.lose(PLAIN_TOPIC, Qos::AtLeastOnce);
    ledger.connect(READER, false);
    ledger.lose(PLAIN_TOPIC, Qos::AtLeastOnce);
    ledger.later().grant(READER);
    assert!(ledger.check_end().is_ok());
    ledger.deliver(READER, old).unwrap();
    assert!(ledger.is_broken());
}

#[test]
fn a_loss_of_a_group_needs_all_members_told_unless_one_may_have_held_the_message() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let mut ledger = Ledger::ready();
        ledger.lose(AUTOMATIC_TOPIC, qos);
        assert!(ledger.is_broken());
        ledger.tell(MEMBER_WITH_QOS_2);
        assert_eq!(ledger.is_broken(), qos == Qos::AtLeastOnce);
        ledger.tell(MEMBER);
        assert!(ledger.check_end().is_ok());
    }
}

#[test]
fn nothing_that_a_member_is_told_excuses_a_loss_of_a_declared_group() {
    let mut ledger = Ledger::ready();
    ledger.lose(DECLARED_TOPIC, Qos::AtLeastOnce);
    (0..DEVICES).for_each(|device| ledger.tell(device));
    assert!(ledger.is_broken());
}

#[test]
fn session_present_for_a_session_that_the_device_never_heard_of_is_found() {
    let mut ledger = Ledger::default();
    ledger.set_binding(true);
    assert!(ledger.accept(READER, Duration::ZERO, true).is_err());
}
