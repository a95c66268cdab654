//! The time limits of a connection, on a clock that the tests set.

use std::task::Poll;
use std::time::Duration;

use super::*;
use crate::http2_frames::IoProgress;
use crate::rate_meter::MinRate;
use crate::server::limits::StallTimeouts;

/// A clock set by the test, in seconds.
#[derive(Debug)]
struct TestClock(AtomicU64);

impl TimeSource for TestClock {
    fn wall(&self) -> SystemTime {
        panic!("a connection counts in milliseconds")
    }

    fn mono(&self) -> Instant {
        panic!("a connection counts in milliseconds")
    }

    fn millis(&self) -> u64 {
        self.0.load(Ordering::Relaxed) * 1_000
    }
}

/// A connection and its clock.
fn connection() -> (Arc<TestClock>, Arc<Connection>) {
    let clock = Arc::new(TestClock(AtomicU64::new(1_000)));
    let connection = Connection::new(Arc::clone(&clock) as Arc<dyn TimeSource>, Arc::default(), 2);
    (clock, connection)
}

fn record_read(connection: &Connection) {
    if connection.is_multiplexed() {
        return connection.activity.record_stream_read();
    }
    connection.activity.record_http1_read();
}

impl TestClock {
    /// Advances the clock and returns the exceeded limit.
    fn after(&self, seconds: u64, connection: &Connection) -> Option<TimeoutKind> {
        self.0.fetch_add(seconds, Ordering::Relaxed);
        let limits = Limits {
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(60),
            send_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(60),
            stall_timeouts: Some(StallTimeouts {
                default: Duration::from_secs(90),
                streams: Duration::from_secs(900),
            }),
            min_rate: Some(MinRate { bytes: 1_000, grace: Duration::from_secs(40) }),
            ..Limits::default()
        };
        connection.find_timeout(&limits)
    }
}

#[test]
fn times_a_head_from_its_first_byte() {
    let (clock, connection) = connection();
    assert_eq!(clock.after(59, &connection), None, "idle until the first byte");
    record_read(&connection);
    for _ in 0..10 {
        assert_eq!(clock.after(1, &connection), None);
        record_read(&connection);
    }
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Head));
}

#[test]
fn http2_frames_between_requests_are_not_activity() {
    let (clock, connection) = connection();
    record_read(&connection);
    assert_eq!(clock.after(5, &connection), None);
    connection.mark_multiplexed();
    let busy = connection.begin_request();
    drop(busy);
    for _ in 0..4 {
        assert_eq!(clock.after(15, &connection), None, "a window, a ping, an acknowledgement");
        record_read(&connection);
    }
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Idle));
}

#[test]
fn restarts_the_idle_time_after_each_request() {
    let (clock, connection) = connection();
    record_read(&connection);
    let busy = connection.begin_request();
    assert_eq!(clock.after(80, &connection), None, "a request in flight is not idle");
    drop(busy);
    assert_eq!(clock.after(60, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Idle));
}

#[test]
fn cuts_clients_that_take_nothing() {
    let (clock, connection) = connection();
    let _busy = connection.begin_request();
    connection.activity.record_write(Poll::Pending);
    assert_eq!(clock.after(30, &connection), None);
    connection.activity.record_write(Poll::Ready(IoProgress::from_len(100_000)));
    connection.activity.record_write(Poll::Pending);
    assert_eq!(clock.after(30, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Send));
}

#[test]
fn limits_requests_without_a_byte() {
    let (clock, connection) = connection();
    record_read(&connection);
    let _busy = connection.begin_request();
    assert_eq!(clock.after(90, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Stall));
}

#[test]
fn only_streams_may_be_silent_for_longer() {
    let (clock, connection) = connection();
    record_read(&connection);
    let mut busy = connection.begin_request();
    busy.mark_stream();
    assert_eq!(clock.after(900, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Stall));
    drop(busy);
    record_read(&connection);
    let _busy = connection.begin_request();
    assert_eq!(clock.after(91, &connection), Some(TimeoutKind::Stall));
}

#[test]
fn connection_frames_are_not_message_bytes() {
    let (clock, connection) = connection();
    connection.mark_multiplexed();
    record_read(&connection);
    let _busy = connection.begin_request();
    for _ in 0..9 {
        assert_eq!(clock.after(10, &connection), None);
        // The acknowledgement of a ping.
        connection
            .activity
            .record_write(Poll::Ready(IoProgress { has_message: false, body_bytes: 0 }));
    }
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Stall));
    connection.activity.record_write(Poll::Ready(IoProgress { has_message: true, body_bytes: 1 }));
    assert_eq!(clock.after(90, &connection), None);
}

#[test]
fn unsent_responses_are_not_idle() {
    let (clock, connection) = connection();
    record_read(&connection);
    drop(connection.begin_request());
    for _ in 0..10 {
        connection.activity.record_write(Poll::Pending);
        assert_eq!(clock.after(20, &connection), None, "the rest of it drains");
        connection.activity.record_write(Poll::Ready(IoProgress::from_len(100_000)));
    }
    assert_eq!(clock.after(60, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Idle));
}

#[test]
fn cuts_slow_clients_but_not_for_slow_origins() {
    let (clock, connection) = connection();
    let busy = connection.begin_request();
    connection.mark_multiplexed();
    let _busy_again = connection.begin_request();
    record_read(&connection);
    assert_eq!(clock.after(60, &connection), None, "nobody waits for it");
    record_read(&connection);
    let waits = busy.begin_client_wait();
    assert_eq!(clock.after(30, &connection), None, "within the grace");
    record_read(&connection);
    connection.rate().meter.record_bytes(10_000);
    assert_eq!(clock.after(11, &connection), Some(TimeoutKind::Rate));
    drop(waits);
    assert_eq!(clock.after(1, &connection), None);
}

#[test]
fn only_an_upload_that_is_part_of_a_stream_may_pause() {
    let (clock, connection) = connection();
    let _busy = connection.begin_request();
    let stream = connection.rate().begin_stream();
    assert_eq!(clock.after(900, &connection), None);
    drop(stream);
    let _waiting = connection.rate().start_wait();
    assert_eq!(clock.after(41, &connection), Some(TimeoutKind::Rate));
}

#[test]
fn without_a_min_rate_a_closed_window_is_a_send_timeout() {
    for (bytes, want) in [(0, Some(TimeoutKind::Send)), (100, None)] {
        let (clock, connection) = connection();
        connection.mark_multiplexed();
        let _waiting = (connection.begin_request(), connection.rate().start_wait());
        connection.rate().meter.record_bytes(bytes);
        clock.0.fetch_add(11, Ordering::Relaxed);
        assert_eq!(connection.find_timeout(&Limits::default()), want);
    }
}

#[test]
fn the_silence_of_an_ended_stream_does_not_count() {
    let (clock, connection) = connection();
    let _busy = connection.begin_request();
    let upload = connection.rate().begin_stream();
    assert_eq!(clock.after(120, &connection), None);
    drop(upload); // the response has arrived, but none of it is sent yet
    assert_eq!(clock.after(0, &connection), None);
    assert_eq!(clock.after(90, &connection), None);
    assert_eq!(clock.after(1, &connection), Some(TimeoutKind::Stall));
}
