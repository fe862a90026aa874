use std::pin::pin;
use std::sync::mpsc::channel;
use std::task::{Context, Waker};
use std::time::Duration;

use super::*;

/// A guard against hanging.
const WITHIN: Duration = Duration::from_secs(60);

fn failure_of(work: impl FnOnce()) -> Option<String> {
    let supervisor = Supervisor::for_node();
    supervisor.run(work);
    supervisor.failure().map(Failure::to_string)
}

fn sleeper() -> Thread {
    Thread::service("sleeper", |stop| assert!(!stop.sleep(Duration::MAX))).unwrap()
}

fn panic_in(name: &str) {
    Thread::job(name, |_| panic!("on purpose")).unwrap().join();
}

#[test]
fn the_first_panic_is_reported_also_from_a_thread_that_a_thread_has_started() {
    let failure = failure_of(|| {
        Thread::job("parent", |_| panic_in("child")).unwrap().join();
        panic_in("later");
    });
    assert_eq!(failure.unwrap(), "fatal panic: on purpose (thread child)");
}

#[test]
fn a_supervisor_ignores_the_threads_of_others() {
    let first = Supervisor::for_node();
    let second = failure_of(|| {
        first.run(|| ());
        panic_in("second");
    });
    assert!(second.is_some() && first.failure().is_none());
}

#[test]
fn a_service_may_return_only_after_its_stop() {
    let early = failure_of(|| Thread::service("early", |_| ()).unwrap().join());
    assert_eq!(early.unwrap(), "unexpected end (thread early)");
    let orderly = failure_of(|| {
        Thread::job("job", |_| ()).unwrap().join();
        drop(sleeper());
        let (send, queue) = channel::<()>();
        let reader = Thread::service("reader", move |_| assert!(queue.recv().is_err()));
        drop(reader.unwrap().on_stop(|| drop(send)));
    });
    assert_eq!(orderly, None);
}

#[test]
fn a_thread_can_drop_its_own_handle() {
    let ((give, given), (tell, told)) = (channel::<Thread>(), channel());
    let thread = Thread::service("owner", move |stop| {
        drop(given.recv());
        tell.send(stop.is_requested()).unwrap();
    });
    give.send(thread.unwrap()).unwrap();
    assert_eq!(told.recv_timeout(WITHIN), Ok(true));
}

#[test]
fn a_failure_stops_the_marked_threads_and_limits_joins() {
    Supervisor::for_node().run(|| {
        let (marked, other) = (sleeper().stop_on_failure(), sleeper());
        panic_in("failing");
        assert!(marked.finishes_within(WITHIN));
        assert!(sleeper().stop_on_failure().finishes_within(WITHIN));
        other.join();
        assert!(!other.is_finished());
    });
}

#[test]
fn the_panic_of_a_task_is_reported_although_its_runtime_catches_it() {
    let failure = failure_of(|| {
        let task = pin!(supervised("leases", async { panic!("number {}", line!()) }));
        contain(|| task.poll(&mut Context::from_waker(Waker::noop())));
    });
    assert!(failure.unwrap().contains("the task leases: number"));
}

#[test]
fn the_panic_of_a_request_reaches_only_its_caller() {
    let failure = failure_of(|| {
        std::thread::scope(|scope| {
            let request = scoped(scope, "request", || panic!("on purpose"));
            assert!(request.unwrap().join().is_err());
        });
    });
    assert_eq!(failure, None);
}
