//! From requests to a file or socket, also while that takes nothing.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use http::Request;
use meridian_config::edge::access_log::AccessLog as Config;
use meridian_config::units::{ByteSize, Ratio};
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::clock::SystemClock;

use super::AccessLog;
use super::line::{ClientInfo, PendingLine, RequestSummary};

/// Longer than any machine takes.
const PATIENCE: Duration = Duration::from_secs(60);

fn to(path: &str) -> Config {
    Config { to: path.parse().unwrap(), format: "{path}".parse().unwrap(), ..Config::default() }
}

fn opened(config: &Config) -> AccessLog {
    let log = AccessLog::new(2, &(Arc::new(SystemClock) as SharedClock));
    log.apply(Some(config)).unwrap();
    log
}

/// Writes a line at one of two cores, if the log wants one.
fn request(log: &AccessLog, number: usize, target: &str) -> bool {
    let Some(wanted) = log.select_targets(number % 2) else { return false };
    let request = Request::builder().uri(target).body(()).unwrap();
    let client = "192.0.2.7".parse().unwrap();
    let sender = ClientInfo { client, scheme: "http", tls: None };
    let line = PendingLine::begin(wanted, &request, &sender, SystemTime::UNIX_EPOCH);
    let (outcome, duration, upstream_time) = (None, Duration::ZERO, None);
    line.finish(&RequestSummary {
        site: "s",
        outcome,
        cause: None,
        status: 200,
        bytes_sent: 1,
        duration,
        upstream_time,
    });
    true
}

#[tokio::test]
async fn everything_queued_is_written_at_the_end() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log");
    let log = opened(&to(path.to_str().unwrap()));
    for number in 0..5_000 {
        assert!(request(&log, number, &format!("/{number}")));
    }
    log.flush(PATIENCE).await;
    let text = fs::read_to_string(&path).unwrap();
    let mut lines: Vec<usize> = text.lines().map(|line| line[1..].parse().unwrap()).collect();
    lines.sort_unstable();
    assert!(lines.into_iter().eq(0..5_000));
    assert_eq!(log.dropped_lines(), 0);
}

/// The reader takes some messages and no more: then the writer waits, and requests do not.
#[tokio::test]
async fn a_slow_reader_costs_lines_and_not_requests() {
    const REQUESTS: usize = 2_000;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let reader = UnixDatagram::bind(&path).unwrap();
    let config = Config { buffer: ByteSize::mib(1), ..to(&format!("syslog:{}", path.display())) };
    let log = opened(&config);
    let target = format!("/{}", "a".repeat(2_000));
    for number in 0..REQUESTS {
        request(&log, number, &target);
    }
    assert!(log.dropped_lines() > 0, "4 MB do not fit into 1 MiB");
    let reading = thread::spawn(move || {
        let (mut room, mut lines) = ([0; 4_096], 0);
        while reader.recv(&mut room).unwrap() > 1 {
            lines += 1;
        }
        lines
    });
    log.flush(PATIENCE).await;
    let last = UnixDatagram::unbound().unwrap();
    last.send_to(b"!", &path).unwrap();
    let written = reading.join().unwrap();
    assert_eq!(written + usize::try_from(log.dropped_lines()).unwrap(), REQUESTS);
}

#[tokio::test]
async fn another_configuration_counts_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let has_lines = |name: &str| fs::read_to_string(path(name)).is_ok_and(|text| !text.is_empty());
    let write_until = |log: &AccessLog, name: &str| {
        while !has_lines(name) {
            assert!(request(log, 0, "/"));
            thread::yield_now();
        }
    };
    let log = opened(&to(&path("a")));
    write_until(&log, "a");
    let error = log.apply(Some(&to(&path("none/b")))).unwrap_err().to_string();
    assert!(error.contains("none/b") && error.contains("No such file"), "{error}");
    assert!(request(&log, 0, "/"), "the last one still counts");
    log.apply(Some(&to(&path("b")))).unwrap();
    write_until(&log, "b");
    log.apply(None).unwrap();
    assert!(!request(&log, 0, "/"));
    log.apply(Some(&to(&path("c")))).unwrap();
    write_until(&log, "c");
    log.flush(PATIENCE).await;
}

#[test]
fn a_sample_is_a_share_of_the_requests() {
    let none = Config { sample: Ratio::new(f64::MIN_POSITIVE), ..to("/dev/null") };
    let log = opened(&none);
    assert!((0..1_000).all(|number| !request(&log, number, "/")));
}
