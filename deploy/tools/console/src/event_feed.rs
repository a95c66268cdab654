//! Server-sent events (`GET /v1/live`): the history of the last minutes, and the streams of
//! browsers.
//!
//! # Invariants
//! - Event numbers increase. An interrupted stream resumes after the last event that it received.
//!   If that event is too old or from before a restart, the stream starts again with the full
//!   state.
//! - The history and the number of streams are bounded. A browser that stops reading affects only
//!   its own stream.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use meridian_config::timestamp;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long events stay in the history.
const RETENTION: Duration = Duration::from_secs(300);

/// Seconds of per-second statistics that a new stream receives.
const MAX_SECONDS: usize = 300;

/// Max events in the history.
const MAX_EVENTS: usize = 20_000;

/// Max total size of the history, in bytes.
const MAX_BYTES: usize = 32 << 20;

/// Max open streams: one for each visible tab.
const MAX_STREAMS: usize = 64;

/// Max chunks queued for one browser.
const QUEUE_LEN: usize = 8;

/// Target size of a chunk when there is a backlog of events.
const CHUNK_SIZE: usize = 256 << 10;

/// The event with the state of the cluster.
pub(crate) const CLUSTER_EVENT: &str = "cluster";

/// The event that carries an API response. Its key is the [`Topic`].
pub(crate) const RESPONSE_EVENT: &str = "answer";

/// The event for a state change.
pub(crate) const CHANGE_EVENT: &str = "change";

/// The event with the statistics of one second.
pub(crate) const SECOND_EVENT: &str = "second";

/// Broadcasts events to all streams, and stores their history.
#[derive(Debug)]
pub(crate) struct EventFeed {
    /// Random per process, so that event IDs from before a restart are recognized.
    boot_id: String,
    started_at: Instant,
    history: Mutex<History>,
    /// The number of the newest event.
    pub(crate) newest: watch::Sender<u64>,
    streams: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct History {
    events: VecDeque<Event>,
    bytes: usize,
    /// Events up to this number may be missing.
    dropped_up_to: u64,
    /// The state of the cluster as JSON, without the opening brace.
    cluster: Option<Arc<str>>,
    /// The most recent `second` events.
    seconds: VecDeque<Arc<str>>,
}

#[derive(Debug, Clone)]
struct Event {
    number: u64,
    at: Instant,
    name: &'static str,
    /// A later event with this key replaces this one.
    key: Option<String>,
    data: Arc<str>,
}

/// A subscription key: only streams that hold it receive its events.
#[derive(Debug)]
pub(crate) struct Topic(pub(crate) String);

/// The permissions and subscriptions of one stream.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) topics: Vec<Arc<Topic>>,
}

/// The event stream of one browser.
struct EventStream {
    feed: Arc<EventFeed>,
    /// The number of the last event that was sent or skipped.
    sent: u64,
    subscriber: Subscriber,
    chunks: mpsc::Sender<Bytes>,
}

impl Subscriber {
    fn should_receive(&self, event: &Event) -> bool {
        event.name != RESPONSE_EVENT
            || self.topics.iter().any(|topic| event.key.as_deref() == Some(&*topic.0))
    }
}

impl EventFeed {
    /// Creates a feed with an empty history. Its streams end when `stop` is cancelled.
    pub(crate) fn new(stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            boot_id: format!("{:x}", sys::random_u64()),
            started_at: sys::now(),
            history: Mutex::default(),
            newest: watch::Sender::new(0),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            tasks: TaskTracker::new(),
            stop,
        })
    }

    /// Seconds since the start, to the millisecond.
    pub(crate) fn uptime(&self) -> f64 {
        let at = sys::now().saturating_duration_since(self.started_at).as_secs_f64();
        (at * 1_000.0).round() / 1_000.0
    }

    /// Waits for all streams to end, which happens once `stop` is cancelled.
    pub(crate) async fn join(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Publishes an event to all streams. With a `key`, it replaces the earlier event with that key
    /// in the history.
    pub(crate) fn publish(&self, name: &'static str, key: Option<&str>, data: &impl Serialize) {
        match serde_json::to_string(data) {
            Ok(data) => self.append(name, key, data.into(), sys::now()),
            Err(error) => tracing::error!(%error, name, "cannot write an event"),
        }
    }

    fn append(&self, name: &'static str, key: Option<&str>, data: Arc<str>, now: Instant) {
        let mut history = self.history();
        let number = *self.newest.borrow() + 1;
        match name {
            // Strip the opening brace: each stream prepends the fields that are specific to its
            // browser.
            CLUSTER_EVENT => history.cluster = data.get(1..).map(Arc::from),
            SECOND_EVENT => {
                history.seconds.push_back(Arc::clone(&data));
                if history.seconds.len() > MAX_SECONDS {
                    history.seconds.pop_front();
                }
            }
            _ => {}
        }
        let key = key.map(str::to_owned);
        history.push(Event { number, at: now, name, key, data });
        self.newest.send_replace(number); // still under the lock, so that no other event gets this number
    }

    /// Opens a stream, which resumes after the event ID `last` if there is one.
    pub(crate) fn open_stream(
        self: &Arc<Self>,
        last: Option<&str>,
        subscriber: Subscriber,
    ) -> Result<ApiResponse, Problem> {
        let permit = Arc::clone(&self.streams).try_acquire_owned().map_err(|_full| {
            let detail = format!("{MAX_STREAMS} streams are open: close other tabs of the console");
            Problem::new(Code::TooMany, detail)
        })?;
        let (chunks, receiver) = mpsc::channel(QUEUE_LEN);
        let stream = EventStream { feed: Arc::clone(self), sent: 0, subscriber, chunks };
        let last = last.and_then(|id| self.parse_event_id(id));
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(stream.run(last)).await;
            drop(permit);
        });
        let mut response = ApiResponse::new(Body::Stream(receiver, Arc::new(OnceLock::new())));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
    }

    /// The number in an event ID, if this process has issued it.
    fn parse_event_id(&self, id: &str) -> Option<u64> {
        let (boot_id, number) = id.trim().split_once('-')?;
        let number = number.parse().ok()?;
        (boot_id == self.boot_id && number <= *self.newest.borrow()).then_some(number)
    }

    /// The first events of a stream: the state of the cluster, the last minutes of statistics
    /// unless the browser has them, and the API responses that it subscribes to.
    fn initial_events(&self, after: Option<u64>, subscriber: &Subscriber) -> Option<(u64, String)> {
        let history = self.history();
        let after = after.filter(|number| *number >= history.dropped_up_to);
        let cluster = history.cluster.clone()?;
        let (number, seconds) = match after {
            Some(number) => (number, String::new()),
            None => {
                let seconds: Vec<&str> = history.seconds.iter().map(AsRef::as_ref).collect();
                (*self.newest.borrow(), format!("\"seconds\":[{}],", seconds.join(",")))
            }
        };
        let responses = history
            .events
            .iter()
            .filter(|event| event.name == RESPONSE_EVENT && subscriber.should_receive(event));
        let responses = responses.filter(|event| event.number <= number).cloned();
        let responses: Vec<Event> = responses.collect(); // later ones are sent by `events_after`
        drop(history);
        let mut text = String::new();
        let state = format!("{{{seconds}{}", self.format_cluster(&cluster));
        self.write_event(&mut text, number, CLUSTER_EVENT, &state);
        for event in responses {
            self.write_event(&mut text, number, RESPONSE_EVENT, &event.data);
        }
        Some((number, text))
    }

    /// The cluster state for one browser, as JSON without the opening brace.
    fn format_cluster(&self, cluster: &str) -> String {
        let time = timestamp::format_seconds(sys::wall());
        format!("\"at\":{},\"time\":\"{time}\",{cluster}", self.uptime())
    }

    fn write_event(&self, text: &mut String, number: u64, name: &str, data: &str) {
        let boot_id = &self.boot_id;
        write!(text, "id: {boot_id}-{number}\nevent: {name}\ndata: {data}\n\n")
            .expect("writing to a String does not fail");
    }

    /// Events after `sent`, up to [`CHUNK_SIZE`] bytes plus one event; `None` if some were already
    /// dropped.
    pub(crate) fn events_after(&self, sent: u64, subscriber: &Subscriber) -> Option<(u64, String)> {
        let history = self.history();
        if sent < history.dropped_up_to {
            return None;
        }
        let from = history.events.partition_point(|event| event.number <= sent);
        let mut number = sent;
        let mut text = String::new();
        for event in history.events.range(from..) {
            number = event.number;
            match (event.name, event.data.get(1..)) {
                _ if !subscriber.should_receive(event) => {}
                (CLUSTER_EVENT, Some(rest)) => {
                    let data = format!("{{{}", self.format_cluster(rest));
                    self.write_event(&mut text, number, CLUSTER_EVENT, &data);
                }
                (name, _) => self.write_event(&mut text, number, name, &event.data),
            }
            if text.len() > CHUNK_SIZE {
                break;
            }
        }
        Some((number, text))
    }
}

impl History {
    fn push(&mut self, event: Event) {
        if event.key.is_some() {
            let before = self.bytes;
            let key = &event.key;
            let mut freed = 0;
            self.events.retain(|old| {
                let keep = old.name != event.name || old.key != *key;
                freed += if keep { 0 } else { old.data.len() };
                keep
            });
            self.bytes = before - freed;
        }
        let now = event.at;
        self.bytes += event.data.len();
        self.events.push_back(event);
        let is_old = |event: &Event| now.saturating_duration_since(event.at) > RETENTION;
        while self.events.len() > 1
            && (self.events.len() > MAX_EVENTS
                || self.bytes > MAX_BYTES
                || self.events.front().is_some_and(is_old))
        {
            if let Some(old) = self.events.pop_front() {
                (self.dropped_up_to, self.bytes) = (old.number, self.bytes - old.data.len());
            }
        }
    }
}

impl EventStream {
    /// Sends events until the browser disconnects.
    async fn run(mut self, last: Option<u64>) {
        let mut newest = self.feed.newest.subscribe();
        let mut after = last;
        let mut has_started = false;
        loop {
            newest.borrow_and_update();
            let next = if has_started {
                self.feed.events_after(self.sent, &self.subscriber)
            } else {
                self.feed.initial_events(after.take(), &self.subscriber)
            };
            match next {
                Some((number, text)) => {
                    (self.sent, has_started) = (number, true);
                    if !text.is_empty() && self.chunks.send(text.into()).await.is_err() {
                        return;
                    }
                    if number < *newest.borrow() {
                        continue;
                    }
                }
                None if has_started => {
                    has_started = false; // the browser fell behind: start again
                    continue;
                }
                None => {} // no cluster state yet
            }
            tokio::select! { // both are cancel-safe
                changed = newest.changed() => if changed.is_err() { return },
                () = self.chunks.closed() => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    use meridian_control_node::problem::Code;
    use meridian_control_node::sys;
    use meridian_report::request_rates::RequestCounts;
    use meridian_report::view::{ClusterView, GeoLocation, NodeState, NodeView, RegionView};
    use tokio_util::sync::CancellationToken;

    use super::{CLUSTER_EVENT, EventFeed, MAX_STREAMS, RETENTION, SECOND_EVENT, Subscriber};

    /// The names of the events in a piece, and whether one has the last seconds.
    fn events(text: &str) -> String {
        let names = text.lines().filter_map(|line| line.strip_prefix("event: "));
        let more = if text.contains("\"seconds\":") { " with seconds" } else { "" };
        names.collect::<Vec<_>>().join(" ") + more
    }

    fn viewer() -> Subscriber {
        Subscriber { topics: Vec::new() }
    }

    fn feed() -> Arc<EventFeed> {
        let feed = EventFeed::new(CancellationToken::new());
        feed.publish("cluster", None, &serde_json::json!({"direct": false}));
        feed.publish("second", None, &1);
        feed.publish("change", None, &2);
        feed
    }

    #[test]
    fn streams_begin_with_everything_or_go_on() {
        let feed = feed();
        let (number, text) = feed.initial_events(None, &viewer()).unwrap();
        assert_eq!((number, events(&text).as_str()), (3, "cluster with seconds"));
        assert!(text.contains("\"direct\":false}"), "{text}");
        assert!(text.contains("\"seconds\":[1]"), "{text}");
        assert_eq!(feed.events_after(3, &viewer()), Some((3, String::new())));

        let id = |number: u64| format!("{}-{number}", feed.boot_id);
        let (number, text) = feed.initial_events(feed.parse_event_id(&id(1)), &viewer()).unwrap();
        assert_eq!((number, events(&text).as_str()), (1, "cluster"), "the browser has the seconds");
        let (number, text) = feed.events_after(1, &viewer()).unwrap();
        assert_eq!((number, events(&text).as_str()), (3, "second change"));
        for other in [id(9), "0-1".to_owned(), "1".to_owned(), String::new()] {
            assert_eq!(feed.parse_event_id(&other), None, "{other}");
        }
    }

    #[test]
    fn forgets_old_events_and_replaces_those_with_a_key() {
        let feed = feed();
        for sent in 0..5 {
            feed.publish("load", Some("1"), &sent);
        }
        let (_, text) = feed.events_after(0, &viewer()).unwrap();
        assert_eq!(events(&text), "cluster second change load");
        assert!(text.ends_with("data: 4\n\n"), "{text}");
        let later = sys::now() + RETENTION + Duration::from_secs(1);
        feed.append("second", None, "5".into(), later);
        assert_eq!(feed.events_after(3, &viewer()), None, "some are missing");
        let (number, text) = feed.initial_events(Some(3), &viewer()).unwrap();
        assert_eq!((number, events(&text).as_str()), (9, "cluster with seconds"));
    }

    /// Even if the state of the cluster changes in each of them.
    #[test]
    fn a_second_of_a_hundred_busy_edges_is_small() {
        let feed = EventFeed::new(CancellationToken::new());
        let name = |n: u32| format!("region{n:03}-1");
        let node = |n: u32| NodeView {
            name: name(n),
            role: "edge",
            region: Some(format!("region{n:03}")),
            state: NodeState::Unreachable,
            drained: false,
            url: "http://198.51.100.100:50000".to_owned(),
            admin: Some("http://198.51.100.100:50001".to_owned()),
        };
        let region = |n: u32| RegionView {
            region: format!("region{n:03}"),
            spot: GeoLocation {
                city: "Frankfurt am Main".to_owned(),
                latitude: Some(-50.03),
                longitude: Some(-108.57),
            },
            state: "degraded",
            intent: "drained",
            cut: false,
        };
        let (nodes, regions) = ((0..100).map(node).collect(), (0..100).map(region).collect());
        feed.publish(
            CLUSTER_EVENT,
            None,
            &ClusterView { nodes, regions, ..ClusterView::default() },
        );
        let many = Some(100_000);
        let counts = RequestCounts {
            requests: 100_000,
            hits: many,
            stale: many,
            errors: many,
            attempts: many,
        };
        let edges: BTreeMap<_, _> = (0..100).map(|n| (name(n), counts)).collect();
        feed.publish(SECOND_EVENT, None, &serde_json::json!({"at": 100_000.001, "edges": edges}));
        let (_, text) = feed.events_after(0, &viewer()).unwrap();
        assert!((20_000..100_000).contains(&text.len()), "{} bytes", text.len());
    }

    #[tokio::test]
    async fn limits_the_number_of_streams() {
        let feed = feed();
        let open: Vec<_> =
            (0..MAX_STREAMS).map(|_| feed.open_stream(None, viewer()).unwrap()).collect();
        let refused = feed.open_stream(None, viewer()).unwrap_err();
        assert_eq!(refused.code, Code::TooMany);
        drop(open);
        feed.stop.cancel();
        feed.join().await;
        assert!(feed.open_stream(None, viewer()).is_ok());
    }
}
