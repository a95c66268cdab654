//! The time limits of a connection, on a clock that the tests set.

use meridian_edge_rules::time::Now;

use super::*;
use crate::http::least_rate::UploadPace;
use crate::sys::clock::Clock;

/// A clock set by the test, in seconds.
#[derive(Debug)]
struct TestClock(AtomicU64);

impl Clock for TestClock {
    fn now(&self) -> Now {
        panic!("a connection counts in milliseconds")
    }

    fn millis(&self) -> u64 {
        self.0.load(Ordering::Relaxed) * 1_000
    }
}

/// A connection and its clock.
fn connection() -> (Arc<TestClock>, Arc<Connection>) {
    let clock = Arc::new(TestClock(AtomicU64::new(1_000)));
    let connection = Connection::new(Arc::clone(&clock) as SharedClock, Arc::default(), 2);
    (clock, connection)
}

impl TestClock {
    /// Advances the clock and returns the exceeded limit.
    fn after(&self, seconds: u64, connection: &Connection) -> Option<Overdue> {
        self.0.fetch_add(seconds, Ordering::Relaxed);
        let patience = Patience {
            head: Duration::from_secs(10),
            idle: Duration::from_secs(60),
            send: Duration::from_secs(30),
            silence: Silence {
                usual: Duration::from_secs(90),
                of_streams: Duration::from_secs(900),
            },
            least_rate: LeastRate { bytes: 1_000, grace: Duration::from_secs(40) },
        };
        connection.overdue(&patience)
    }
}

#[test]
fn times_a_head_from_its_first_byte() {
    let (clock, connection) = connection();
    assert_eq!(clock.after(59, &connection), None, "idle until the first byte");
    connection.read_some(true);
    for _ in 0..10 {
        assert_eq!(clock.after(1, &connection), None);
        connection.read_some(true);
    }
    assert_eq!(clock.after(1, &connection), Some(Overdue::Head));
}

#[test]
fn http2_frames_between_requests_are_not_activity() {
    let (clock, connection) = connection();
    connection.read_some(true);
    assert_eq!(clock.after(5, &connection), None);
    connection.speaks_http2();
    let busy = connection.begin();
    drop(busy);
    for _ in 0..4 {
        assert_eq!(clock.after(15, &connection), None, "a window, a ping, an acknowledgement");
        connection.read_some(true);
    }
    assert_eq!(clock.after(1, &connection), Some(Overdue::Idle));
}

#[test]
fn restarts_the_idle_time_after_each_request() {
    let (clock, connection) = connection();
    connection.read_some(true);
    let busy = connection.begin();
    assert_eq!(clock.after(80, &connection), None, "a request in flight is not idle");
    drop(busy);
    assert_eq!(clock.after(60, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(Overdue::Idle));
}

#[test]
fn cuts_clients_that_take_nothing() {
    let (clock, connection) = connection();
    let _busy = connection.begin();
    connection.wrote(Poll::Pending);
    assert_eq!(clock.after(30, &connection), None);
    connection.wrote(Poll::Ready(Motion::of(100_000)));
    connection.wrote(Poll::Pending);
    assert_eq!(clock.after(30, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(Overdue::Send));
}

#[test]
fn limits_requests_without_a_byte() {
    let (clock, connection) = connection();
    connection.read_some(true);
    let _busy = connection.begin();
    assert_eq!(clock.after(90, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(Overdue::Silence));
}

#[test]
fn only_streams_may_be_silent_for_longer() {
    let (clock, connection) = connection();
    connection.read_some(true);
    let mut busy = connection.begin();
    busy.mark_stream();
    assert_eq!(clock.after(900, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(Overdue::Silence));
    drop(busy);
    connection.read_some(true);
    let _busy = connection.begin();
    assert_eq!(clock.after(91, &connection), Some(Overdue::Silence));
}

#[test]
fn connection_frames_are_not_message_bytes() {
    let (clock, connection) = connection();
    connection.speaks_http2();
    connection.read_some(true);
    let _busy = connection.begin();
    for _ in 0..9 {
        assert_eq!(clock.after(10, &connection), None);
        connection.read_some(false); // pings and their acknowledgements
        connection.wrote(Poll::Ready(Motion { moves: false, content: 0 }));
    }
    assert_eq!(clock.after(1, &connection), Some(Overdue::Silence));
    connection.wrote(Poll::Ready(Motion { moves: true, content: 1 }));
    assert_eq!(clock.after(90, &connection), None);
}

#[test]
fn unsent_responses_are_not_idle() {
    let (clock, connection) = connection();
    connection.read_some(true);
    drop(connection.begin());
    for _ in 0..10 {
        connection.wrote(Poll::Pending);
        assert_eq!(clock.after(20, &connection), None, "the rest of it drains");
        connection.wrote(Poll::Ready(Motion::of(100_000)));
    }
    assert_eq!(clock.after(60, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(Overdue::Idle));
}

#[test]
fn cuts_slow_clients_but_not_for_slow_origins() {
    let (clock, connection) = connection();
    let busy = connection.begin();
    connection.speaks_http2();
    let _busy_again = connection.begin();
    connection.read_some(true);
    assert_eq!(clock.after(60, &connection), None, "nobody waits for it");
    connection.read_some(true);
    let waits = busy.withheld();
    assert_eq!(clock.after(30, &connection), None, "within the grace");
    connection.read_some(true);
    connection.paced.pace.count(10_000);
    assert_eq!(clock.after(11, &connection), Some(Overdue::Rate));
    drop(waits);
    assert_eq!(clock.after(1, &connection), None);
}

#[test]
fn only_an_upload_that_is_part_of_a_stream_may_pause() {
    for (is_stream, want) in [(false, Some(Overdue::Rate)), (true, None)] {
        let (clock, connection) = connection();
        let (_busy, upload) = (connection.begin(), UploadPace::new(&connection.paced));
        upload.set_waiting(true);
        if is_stream {
            upload.make_stream();
        }
        upload.set_waiting(true);
        assert_eq!(clock.after(900, &connection), want);
        drop(upload);
        assert_eq!(clock.after(0, &connection), Some(Overdue::Silence));
    }
}
