//! Subscriptions and their routes agree, whenever the process ends.

use super::*;

#[test]
fn subscriptions_have_routes_before_the_answer_and_lose_them_first() {
    let bed = Bed::new();
    let (session, opened) = bed.attach(bed.open("a"));
    assert_eq!(bed.subscribe(&session, "t"), [Subscribed::New]);
    let route = ("a".to_owned(), opened.incarnation, "t".to_owned());
    assert!(bed.routes.stand().contains(&route));
    assert_eq!(bed.subscribe(&session, "t"), [Subscribed::Replaced]);
    let filters = ["t", "u"].map(|filter| TopicFilter::new(filter.into()).unwrap());
    let existed = wait(|done| bed.inbox.unsubscribe(&session, filters.into(), done));
    assert_eq!(existed, Ok(vec![true, false]));
    assert!(bed.routes.stand().is_empty());
}

#[test]
fn a_subscription_without_a_route_is_not_there() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    *bed.routes.refuses.lock() = Some(RouteError::Unread);
    assert_eq!(bed.subscribe(&session, "t"), [Subscribed::Failed]);
    *bed.routes.refuses.lock() = None;
    assert_eq!(bed.subscribe(&session, "t"), [Subscribed::New]);
}

#[test]
fn a_route_that_has_to_wait_keeps_the_time_of_its_change() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    let busy = RouteError::Refused(bifrust_kv::ExecuteError::Busy);
    *bed.routes.refuses.lock() = Some(busy);
    let subscription = Subscription {
        filter: TopicFilter::new("t".into()).unwrap(),
        options: Default::default(),
    };
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |result| tell.send(result).unwrap());
    (bed.inbox).subscribe(&session, vec![subscription], 10, done);
    let began = std::time::Instant::now();
    while bed.routes.added_as_of.lock().len() < 3 {
        assert!(began.elapsed().as_secs() < 60, "the call is not repeated");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(told.try_recv().is_err(), "it waits for its route");
    *bed.routes.refuses.lock() = None;
    let answer = told.recv_timeout(Duration::from_secs(60)).unwrap();
    assert_eq!(answer, Ok(vec![Subscribed::New]));
    let calls = bed.routes.added_as_of.lock();
    assert!(calls.len() >= 3);
    assert!(calls.iter().all(|as_of| *as_of == calls[0]));
}

#[test]
fn a_repair_has_the_time_of_the_change_that_it_repeats() {
    let bed = Bed::new();
    let (session, opened) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "t");
    let end = RouteEnd::of(&session.key(), opened.incarnation);
    let route_repair = &bed.inbox.inner.route_repair;
    assert!(wait(|done| route_repair.repair(end, done)));
    let calls = bed.routes.added_as_of.lock();
    assert_eq!(calls.len(), 2);
    assert_eq!(calls[0], calls[1], "a change on another node is later");
}

#[test]
fn a_change_of_routes_that_waited_too_long_is_not_sent() {
    let (bed, _) = Bed::with_set_clocks();
    let (session, opened) = bed.attach(bed.open("a"));
    let end = RouteEnd::of(&session.key(), opened.incarnation);
    let subscription = Subscription {
        filter: TopicFilter::new("t".into()).unwrap(),
        options: Default::default(),
    };
    let routes = &bed.inbox.inner.route_repair.routes;
    let clock = &bed.inbox.hub().clock;
    for (age_ms, result) in [(45_000, Err(RouteError::Unknown)), (30_000, Ok(()))] {
        let as_of = AsOf {
            changed_at: clock.stamp(),
            known_ms: clock.now_ms() - age_ms,
        };
        let added = wait(|done| routes.add(&end, subscription.clone(), as_of, done));
        assert_eq!(added, result);
        assert_eq!(bed.routes.stand().len(), usize::from(result.is_ok()));
    }
}

/// The topic filters of a session in its rows, and those in its routes.
fn both(bed: &Bed) -> (SessionRef, Vec<String>, Vec<String>) {
    let (session, opened) = bed.attach(bed.open("a"));
    let rows = opened.subscriptions.into_iter();
    let mut rows: Vec<String> = rows.map(|row| row.filter.to_string()).collect();
    let mut routes: Vec<String> = (bed.routes.stand().iter())
        .map(|(_, _, filter)| filter.clone())
        .collect();
    rows.sort_unstable();
    routes.sort_unstable();
    (session, rows, routes)
}

/// The change that a client is making when the process dies.
#[derive(Clone, Copy, Debug)]
enum Doubt {
    Subscribe,
    Unsubscribe,
}

#[test]
fn after_a_crash_at_any_point_a_change_is_there_or_not_and_stays_so() {
    const FILTERS: [&str; 3] = ["t", "u", "v"];
    for doubt in [Doubt::Subscribe, Doubt::Unsubscribe] {
        for makes_last in [false, true] {
            for changes in 1..=FILTERS.len() {
                let bed = Bed::new();
                let (session, _) = bed.attach(bed.open("a"));
                bed.subscribe(&session, "x");
                if matches!(doubt, Doubt::Unsubscribe) {
                    wait(|done| bed.begin_subscribe(&session, &FILTERS, done)).unwrap();
                }
                *bed.routes.dies_after.lock() = Some((changes, makes_last));
                let (tell, told) = mpsc::channel::<()>();
                match doubt {
                    Doubt::Subscribe => {
                        let unheard = Box::new(move |_| drop(tell));
                        bed.begin_subscribe(&session, &FILTERS, unheard);
                    }
                    Doubt::Unsubscribe => {
                        let unheard = Box::new(move |_| drop(tell));
                        let filters = filters(&FILTERS);
                        bed.inbox.unsubscribe(&session, filters, unheard);
                    }
                }
                // The process dies with the last change, so the client gets no answer.
                assert!(told.recv().is_err());
                *bed.routes.dies_after.lock() = None;
                let case = format!("{doubt:?}, {changes}, {makes_last}");

                let bed = bed.restart();
                let (session, rows, routes) = both(&bed);
                let expected: &[&str] = match doubt {
                    Doubt::Subscribe => &["t", "u", "v", "x"],
                    Doubt::Unsubscribe => &["x"],
                };
                let both_ways = (to_strings(expected), to_strings(expected));
                assert_eq!((rows, routes), both_ways, "{case}");

                // Further changes and another restart keep rows and routes in agreement.
                bed.subscribe(&session, "y");
                let expected = [expected, &["y"]].concat();
                let bed = bed.restart();
                let (_, rows, routes) = both(&bed);
                assert_eq!(
                    (rows, routes),
                    (to_strings(&expected), to_strings(&expected))
                );
                bed.inbox.stop();
            }
        }
    }
}

fn to_strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn an_unconfirmed_change_is_settled_before_start_returns() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "t");
    *bed.routes.refuses.lock() = Some(RouteError::Unread);
    let ended = wait(|done| bed.inbox.unsubscribe(&session, filters(&["t"]), done));
    assert_eq!(ended, Err(InboxError::Refused));
    assert_eq!(
        bed.routes.stand().len(),
        1,
        "its route could not be removed"
    );
    *bed.routes.refuses.lock() = None;
    let bed = bed.restart();
    assert!(bed.routes.stand().is_empty());
}

#[test]
fn what_could_not_be_settled_is_tried_again() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "t");
    let changes = bed.routes.listen();
    *bed.routes.refuses.lock() = Some(RouteError::Unread);
    let ended = wait(|done| bed.inbox.unsubscribe(&session, filters(&["t"]), done));
    assert_eq!(ended, Err(InboxError::Refused));
    *bed.routes.refuses.lock() = None;
    assert_eq!(changes.recv().unwrap(), 0);
    assert_eq!(bed.subscribe(&session, "t"), [Subscribed::New]);
    assert_eq!(bed.routes.stand().len(), 1);
}

#[test]
fn a_start_that_cannot_settle_everything_goes_on_and_tries_later() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    *bed.routes.dies_after.lock() = Some((1, false));
    let (tell, told) = mpsc::channel::<()>();
    bed.begin_subscribe(&session, &["t"], Box::new(move |_| drop(tell)));
    assert!(told.recv().is_err());
    *bed.routes.dies_after.lock() = None;
    *bed.routes.refuses.lock() = Some(RouteError::Unread);
    let changes = bed.routes.listen();
    let bed = bed.restart();
    assert!(bed.routes.stand().is_empty());
    *bed.routes.refuses.lock() = None;
    assert_eq!(changes.recv().unwrap(), 1);
}

#[test]
fn an_ended_session_loses_its_routes_and_its_rows() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "t");
    let changes = bed.routes.listen();
    let clean = Open {
        clean_start: true,
        ..bed.open("a")
    };
    let (_, opened) = bed.attach(clean);
    assert!(!opened.session_present && opened.subscriptions.is_empty());
    assert_eq!(changes.recv().unwrap(), 0);
}

#[test]
fn retained_messages_that_are_not_queued_are_owed_after_a_restart() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "t");
    let bed = bed.restart();
    let (session, opened) = bed.attach(bed.open("a"));
    assert!(
        opened
            .owed
            .iter()
            .eq(opened.subscriptions.iter().map(|it| &it.subscription))
    );
    assert_eq!(opened.owed.len(), 1);
    let now = bed.inbox.hub().clock.stamp();
    bed.inbox
        .end_retained(&session, vec![(opened.owed[0].filter.clone(), now)]);
    let (_, opened) = bed.attach(bed.open("a"));
    assert_eq!((opened.owed.len(), opened.subscriptions.len()), (0, 1));
}

#[test]
fn a_member_that_a_full_group_has_refused_is_gone_without_a_repair() {
    let bed = Bed::with(Settings::default().with(|it| it.max_shared_group_members = 0));
    let (session, _) = bed.attach(bed.open("a"));
    bed.inbox.hub().timer.stop();
    let group = "$share/g/t";
    assert_eq!(bed.subscribe(&session, group), [Subscribed::QuotaExceeded]);
    let existed = wait(|done| bed.inbox.unsubscribe(&session, filters(&[group]), done));
    assert_eq!(existed, Ok(vec![false]));
}

#[test]
fn a_repeated_subscribe_stores_its_route_again_only_if_that_is_missing_or_unconfirmed() {
    let bed = Bed::new();
    let (session, _) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "t");
    let calls_after_repeating = || {
        assert_eq!(bed.subscribe(&session, "t"), [Subscribed::Replaced]);
        bed.routes.added_as_of.lock().len()
    };
    assert_eq!(calls_after_repeating(), 1);
    bed.routes.stand().clear();
    assert_eq!(calls_after_repeating(), 2);
    assert_eq!(calls_after_repeating(), 2);

    // The failed change leaves the routes unconfirmed, and no repair succeeds.
    *bed.routes.refuses.lock() = Some(RouteError::Unread);
    assert_eq!(bed.subscribe(&session, "u"), [Subscribed::Failed]);
    assert_eq!(bed.subscribe(&session, "t"), [Subscribed::Failed]);
}
