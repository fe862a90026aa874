//! The wall clock jumps or is wrong at a start: sessions, messages and wills keep their times.

use bifrust_e2e::{Broker, Connect, Property, Publish, Will, nodes};
use bifrust_fault::WallClock;
use tempfile::TempDir;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// A broker whose wall clock the test sets.
struct Bed {
    broker: Broker,
    wall: WallClock,
    _folder: TempDir,
}

impl Bed {
    fn start() -> Self {
        let folder = TempDir::with_prefix("bifrust-clock-").expect("a folder");
        let wall = WallClock::new(folder.path().join("wall")).expect("a C compiler");
        let environment = wall.environment().into_iter();
        let builder = environment.fold(Broker::builder(), |builder, (name, value)| {
            builder.env(name, value)
        });
        Self {
            broker: builder.start(),
            wall,
            _folder: folder,
        }
    }

    fn set_ahead(&self, seconds: i64) {
        self.wall.set_ahead(seconds).expect("the clock is set");
    }

    /// A session that ends an hour after its client has disconnected, with a message of the same
    /// lifetime.
    fn leave_session(&self) {
        let mut absent = self.broker.connect(&Connect::v5("absent").expiry(3600));
        absent.subscribe("kept", 1);
        absent.disconnect();
        let message = Publish::new("kept", "x").qos(1);
        let message = message.property(Property::MessageExpiry(3600));
        self.broker
            .connect(&Connect::v5("writer"))
            .publish(&message);
    }

    fn find_session(&self) {
        let connect = Connect::v5("absent").resume().expiry(3600);
        let mut back = self.broker.connect(&connect);
        assert!(back.is_present, "the session has ended");
        assert_eq!(back.receive().text(), "x");
        back.disconnect();
    }
}

#[test]
fn a_clock_that_jumps_while_the_broker_runs_changes_no_deadline() {
    let bed = Bed::start();
    bed.leave_session();
    bed.set_ahead(2 * HOUR);
    bed.find_session();
    let mut watcher = bed.broker.connect(&Connect::v5("watcher"));
    watcher.subscribe("will", 1);
    for ahead in [2 * HOUR, 0, -DAY, 0] {
        bed.set_ahead(ahead);
        let will = Will::new("will", ahead.to_string()).qos(1);
        bed.broker.connect(&Connect::v5("dying").will(will)).cut();
        assert_eq!(watcher.receive().text(), ahead.to_string());
    }
}

#[test]
fn a_start_with_the_clock_in_the_future_keeps_sessions_and_says_so() {
    let mut bed = Bed::start();
    bed.leave_session();
    assert!(bed.broker.terminate().success());
    bed.set_ahead(30 * DAY);
    bed.broker.restart();
    let log = bed.broker.log();
    assert!(log.contains("the system clock is 30 days later"), "{log}");
    bed.find_session();
}

#[test]
fn a_start_with_a_synchronised_clock_counts_the_time_in_which_the_broker_was_off() {
    let mut bed = Bed::start();
    bed.leave_session();
    assert!(bed.broker.terminate().success());
    bed.set_ahead(30 * DAY);
    bed.wall.set_synchronised(true).expect("it is set");
    bed.broker.restart();
    let connect = Connect::v5("absent").resume().expiry(3600);
    assert!(!bed.broker.connect(&connect).is_present);
}

#[test]
fn a_start_with_the_clock_in_the_past_sends_wills_in_time_and_keeps_sessions() {
    for behind in [HOUR, 20 * 365 * DAY] {
        let mut bed = Bed::start();
        bed.leave_session();
        let will = Will::new("will", "late").qos(1).retain().delay(2);
        let dying = Connect::v5("dying").expiry(100).will(will);
        bed.broker.connect(&dying).cut();
        assert!(bed.broker.terminate().success());
        bed.set_ahead(-behind);
        bed.broker.restart();
        bed.find_session();
        let mut watcher = bed.broker.connect(&Connect::v5("watcher"));
        watcher.subscribe("will", 1);
        assert_eq!(watcher.receive().text(), "late");
    }
}

#[test]
fn a_node_whose_clock_is_far_ahead_causes_an_event_on_the_other() {
    let seed = nodes::free_address();
    let config = nodes::config(seed, &[], Some(1), nodes::KEY);
    let first = Broker::builder().config(config).start();
    assert_eq!(first.numbers().event("CLOCK_DRIFT"), 0.0);
    let folder = TempDir::with_prefix("bifrust-clock-").expect("a folder");
    let wall = WallClock::new(folder.path().join("wall")).expect("a C compiler");
    wall.set_ahead(HOUR).expect("the clock is set");
    let config = nodes::config(nodes::free_address(), &[seed], None, nodes::KEY);
    let environment = wall.environment().into_iter();
    let ahead = environment.fold(Broker::builder(), |it, (name, value)| it.env(name, value));
    let _ahead = ahead.config(config).begin();
    first.await_numbers("no event", |numbers| numbers.event("CLOCK_DRIFT") > 0.0);
}
