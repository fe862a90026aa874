//! Messages for more sessions than the window of a broadcast.

use super::*;

const WINDOW: usize = 16_384;

/// Begins a delivery, whose result comes through the channel.
fn begin(
    bed: &Bed,
    (message, key): (Message, Option<RoutingKey>),
    matched: &Arc<Matched>,
) -> Receiver<Result<(), PublishError>> {
    let (tell, told) = mpsc::channel();
    let publication = Arc::new(Publication {
        tenant: bed.tenant.clone(),
        message,
        key,
        chain: None,
    });
    let done = Box::new(move |result| tell.send(result).unwrap());
    (bed.inbox.deliverer()).deliver(&publication, matched, &[], done);
    told
}

fn matched(targets: impl IntoIterator<Item = InboxTarget>) -> Arc<Matched> {
    let targets = Vec::from_iter(targets);
    Arc::new(Matched::new(smallvec::SmallVec::new(), targets))
}

/// Targets whose sessions have ended, which cost the store little.
fn ended(count: usize) -> impl Iterator<Item = InboxTarget> {
    (0..count).map(|number| target(&format!("{number:036}"), 1, &[options(2)]))
}

/// Keeps the range from replying until the sender is dropped: replies are given one after the other.
fn stall(bed: &Bed) -> Sender<()> {
    let (release, released) = mpsc::channel();
    let (tell, told) = mpsc::channel();
    let hold = move |_| {
        tell.send(()).unwrap();
        let _ = released.recv(); // Ends when the sender is dropped.
    };
    let publication = Arc::new(Publication {
        tenant: bed.tenant.clone(),
        message: message("stall", 1),
        key: None,
        chain: None,
    });
    (bed.inbox.deliverer()).deliver(&publication, &matched(ended(1)), &[], Box::new(hold));
    told.recv().unwrap();
    release
}

#[test]
fn a_broadcast_goes_page_by_page_and_only_its_publisher_waits_for_it() {
    let bed = Bed::new();
    let mut targets = Vec::from_iter(ended(4 * WINDOW + 3));
    let places = (0..targets.len()).step_by(2_049).chain([targets.len() - 1]);
    let sessions = Vec::from_iter(places.map(|place| {
        let (session, opened) = bed.attach(bed.open(&format!("s{place}")));
        targets[place] = target(session.client.as_str(), opened.incarnation, &[options(1)]);
        session
    }));
    let last = matched(targets.last().cloned());
    let all = matched(targets);
    let of_other = Message {
        publisher: ClientId::new("other").unwrap(),
        ..message("other", 1)
    };
    let release = stall(&bed);
    let results = [
        begin(&bed, (message("1", 1), None), &all),
        begin(&bed, (message("2", 1), None), &last),
        begin(&bed, (message("3", 1), None), &all),
        begin(&bed, (of_other, None), &last),
    ];
    drop(release);
    assert_eq!(results.map(|it| it.recv().unwrap()), [Ok(()); 4]);
    let (last, others) = sessions.split_last().unwrap();
    let queued = bed.fetch(last, 1, ALL).deliveries;
    assert_eq!(texts(&queued), ["other", "1", "2", "3"]);
    for session in others {
        assert_eq!(texts(&bed.fetch(session, 1, ALL).deliveries), ["1", "3"]);
    }
}

#[test]
fn a_repeated_broadcast_with_a_key_is_taken_once() {
    let bed = Bed::new();
    let (receiver, opened) = bed.attach(bed.open("a"));
    let (publisher, _) = bed.attach(bed.open("p"));
    let key = Some(bed.begin_inbound(&publisher, 7).key);
    let all = matched(ended(2 * WINDOW).chain([target("a", opened.incarnation, &[options(2)])]));
    for _ in 0..2 {
        let result = begin(&bed, (message("m", 2), key), &all);
        assert_eq!(result.recv().unwrap(), Ok(()));
    }
    assert_eq!(texts(&bed.fetch(&receiver, 1, ALL).deliveries), ["m"]);
}

#[test]
fn a_broadcast_keeps_the_limit_of_its_tenant() {
    let bed =
        Bed::with(Settings::default().with(|it| it.max_persistent_fanout = WINDOW as u32 + 1));
    let sessions = ["a", "b"].map(|name| bed.attach(bed.open(name)));
    let real = (sessions.iter()).map(|(session, opened)| {
        target(session.client.as_str(), opened.incarnation, &[options(1)])
    });
    bed.publish(message("m", 1), ended(WINDOW).chain(real).collect());
    let queued = sessions.map(|(session, _)| bed.fetch(&session, 1, ALL).deliveries.len());
    assert_eq!(queued, [1, 0]);
}

#[test]
fn long_client_identifiers_are_divided_among_commands() {
    let bed = Bed::new();
    let long = (0..2_200).map(|number| target(&format!("{number:08000}"), 1, &[options(1)]));
    bed.publish(message(&"m".repeat(5_000), 1), long.collect());
    // A single node would accept a command of any size.
    assert!(bed.inbox.progress().stored >= (2_200 * 8_000) >> 20);
}
