//! The events of the last minutes, and the streams of browsers that follow them (`GET /v1/live`).
//!
//! # Invariants
//! - Events have growing numbers. A stream that was cut goes on after the last one that it got, or begins anew
//!   with the whole state if that is too long ago, or of another start.
//! - History and streams have limits. A browser that reads nothing only loses its own stream.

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

/// How long events are kept.
const HISTORY: Duration = Duration::from_secs(300);

/// Seconds that a new stream gets.
const SECONDS: usize = 300;

/// Events that are kept, however many there are in that time.
const MAX_EVENTS: usize = 20_000;

/// Bytes of all events that are kept.
const MAX_BYTES: usize = 32 << 20;

/// Open streams: one for each tab that is seen.
const MAX_STREAMS: usize = 64;

/// Pieces that wait for a browser.
const QUEUE: usize = 8;

/// Bytes in a piece, if there are more events to send.
const PIECE: usize = 256 << 10;

/// The event with the state of the cluster.
pub(crate) const CLUSTER: &str = "cluster";

/// The event with an answer of the API: its key is the [`Topic`].
pub(crate) const ANSWER: &str = "answer";

/// The event with something that has changed.
pub(crate) const CHANGE: &str = "change";

/// In that of a register.
const OF_REGISTER: &str = r#""what":"config""#;

/// The event with the figures of a second.
pub(crate) const SECOND: &str = "second";

/// See the module.
#[derive(Debug)]
pub(crate) struct Feed {
    /// Distinguishes the numbers of this start from those of others.
    start: String,
    began: Instant,
    kept: Mutex<Kept>,
    /// The number of the newest event.
    pub(crate) newest: watch::Sender<u64>,
    streams: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Kept {
    events: VecDeque<Event>,
    bytes: usize,
    /// Events up to this number may be missing.
    forgotten: u64,
    /// The state of the cluster, without the first brace.
    cluster: Option<Arc<str>>,
    /// The last events `second`.
    seconds: VecDeque<Arc<str>>,
}

#[derive(Debug, Clone)]
struct Event {
    number: u64,
    at: Instant,
    name: &'static str,
    /// A later event with this key takes its place.
    key: Option<String>,
    data: Arc<str>,
}

/// Something that only those streams are told that hold it.
#[derive(Debug)]
pub(crate) struct Topic(pub(crate) String);

/// What distinguishes one stream from others.
#[derive(Debug)]
pub(crate) struct Viewer {
    /// Its browser has the key.
    pub(crate) may_change: bool,
    pub(crate) topics: Vec<Arc<Topic>>,
}

/// One stream.
struct Stream {
    feed: Arc<Feed>,
    /// Everything up to this event was sent.
    sent: u64,
    viewer: Viewer,
    pieces: mpsc::Sender<Bytes>,
}

impl Viewer {
    /// Whether it gets an event. Nodes list registers only for those with a token.
    fn gets(&self, event: &Event) -> bool {
        match event.name {
            ANSWER => self.topics.iter().any(|topic| event.key.as_deref() == Some(&*topic.0)),
            CHANGE => self.may_change || !event.data.contains(OF_REGISTER),
            _ => true,
        }
    }
}

impl Feed {
    /// An empty history; streams end with `stop`.
    pub(crate) fn new(stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            start: format!("{:x}", sys::random_u64()),
            began: sys::now(),
            kept: Mutex::default(),
            newest: watch::Sender::new(0),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            tasks: TaskTracker::new(),
            stop,
        })
    }

    /// Seconds since the start, to the millisecond.
    pub(crate) fn at(&self) -> f64 {
        let at = sys::now().saturating_duration_since(self.began).as_secs_f64();
        (at * 1_000.0).round() / 1_000.0
    }

    /// Waits for the streams, which end with `stop`.
    pub(crate) async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock()
    }

    /// Tells all streams an event. With a `key` it takes the place of an earlier one in the history.
    pub(crate) fn tell(&self, name: &'static str, key: Option<&str>, data: &impl Serialize) {
        match serde_json::to_string(data) {
            Ok(data) => self.add(name, key, data.into(), sys::now()),
            Err(error) => tracing::error!(%error, name, "cannot write an event"),
        }
    }

    fn add(&self, name: &'static str, key: Option<&str>, data: Arc<str>, now: Instant) {
        let mut kept = self.kept();
        let number = *self.newest.borrow() + 1;
        match name {
            // Without the brace: each stream begins it with what only counts for its browser.
            CLUSTER => kept.cluster = data.get(1..).map(Arc::from),
            SECOND => {
                kept.seconds.push_back(Arc::clone(&data));
                if kept.seconds.len() > SECONDS {
                    kept.seconds.pop_front();
                }
            }
            _ => {}
        }
        let key = key.map(str::to_owned);
        kept.push(Event { number, at: now, name, key, data });
        self.newest.send_replace(number); // before the next event can take the number
    }

    /// Opens a stream for a browser that had all events up to `last`, if it names one.
    pub(crate) fn open(
        self: &Arc<Self>,
        last: Option<&str>,
        viewer: Viewer,
    ) -> Result<ApiResponse, Problem> {
        let permit = Arc::clone(&self.streams).try_acquire_owned().map_err(|_full| {
            let detail = format!("{MAX_STREAMS} streams are open: close other tabs of the console");
            Problem::new(Code::TooMany, detail)
        })?;
        let (pieces, taken) = mpsc::channel(QUEUE);
        let stream = Stream { feed: Arc::clone(self), sent: 0, viewer, pieces };
        let (last, stop) = (last.and_then(|id| self.number_in(id)), self.stop.clone());
        self.tasks.spawn(async move {
            stop.run_until_cancelled(stream.run(last)).await;
            drop(permit);
        });
        let mut answer = ApiResponse::new(Body::Stream(taken, Arc::new(OnceLock::new())));
        let fields = answer.headers_mut();
        fields.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        fields.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(answer)
    }

    /// The number in an id of this start.
    fn number_in(&self, id: &str) -> Option<u64> {
        let (start, number) = id.trim().split_once('-')?;
        let number = number.parse().ok()?;
        (start == self.start && number <= *self.newest.borrow()).then_some(number)
    }

    /// The first events of a stream: the state of the cluster, with its last minutes unless the browser has them, and
    /// the answers that it watches.
    fn beginning(&self, after: Option<u64>, viewer: &Viewer) -> Option<(u64, String)> {
        let kept = self.kept();
        let after = after.filter(|number| *number >= kept.forgotten);
        let cluster = kept.cluster.clone()?;
        let (number, seconds) = match after {
            Some(number) => (number, String::new()),
            None => {
                let seconds: Vec<&str> = kept.seconds.iter().map(AsRef::as_ref).collect();
                (*self.newest.borrow(), format!("\"seconds\":[{}],", seconds.join(",")))
            }
        };
        let answers = kept.events.iter().filter(|event| event.name == ANSWER && viewer.gets(event));
        let answers = answers.filter(|event| event.number <= number).cloned();
        let answers: Vec<Event> = answers.collect(); // later ones follow anyway
        drop(kept);
        let mut text = String::new();
        let state = format!("{{{seconds}{}", self.own(viewer.may_change, &cluster));
        self.write(&mut text, number, CLUSTER, &state);
        for event in answers {
            self.write(&mut text, number, ANSWER, &event.data);
        }
        Some((number, text))
    }

    /// The state of the cluster, after the brace, for one browser.
    fn own(&self, may_change: bool, cluster: &str) -> String {
        let time = timestamp::format_seconds(sys::wall());
        format!("\"at\":{},\"time\":\"{time}\",\"may_change\":{may_change},{cluster}", self.at())
    }

    fn write(&self, text: &mut String, number: u64, name: &str, data: &str) {
        let start = &self.start;
        write!(text, "id: {start}-{number}\nevent: {name}\ndata: {data}\n\n")
            .expect("writing to a String does not fail");
    }

    /// Events after `sent`, at most [`PIECE`] bytes and one more; `None` if some are missing.
    pub(crate) fn after(&self, sent: u64, viewer: &Viewer) -> Option<(u64, String)> {
        let kept = self.kept();
        if sent < kept.forgotten {
            return None;
        }
        let from = kept.events.partition_point(|event| event.number <= sent);
        let (mut number, mut text) = (sent, String::new());
        for event in kept.events.range(from..) {
            number = event.number;
            match (event.name, event.data.get(1..)) {
                _ if !viewer.gets(event) => {}
                (CLUSTER, Some(rest)) => {
                    let data = format!("{{{}", self.own(viewer.may_change, rest));
                    self.write(&mut text, number, CLUSTER, &data);
                }
                (name, _) => self.write(&mut text, number, name, &event.data),
            }
            if text.len() > PIECE {
                break;
            }
        }
        Some((number, text))
    }
}

impl Kept {
    fn push(&mut self, event: Event) {
        if event.key.is_some() {
            let (before, key) = (self.bytes, &event.key);
            let mut freed = 0;
            self.events.retain(|old| {
                let stays = old.name != event.name || old.key != *key;
                freed += if stays { 0 } else { old.data.len() };
                stays
            });
            self.bytes = before - freed;
        }
        let now = event.at;
        self.bytes += event.data.len();
        self.events.push_back(event);
        let is_old = |event: &Event| now.saturating_duration_since(event.at) > HISTORY;
        while self.events.len() > 1
            && (self.events.len() > MAX_EVENTS
                || self.bytes > MAX_BYTES
                || self.events.front().is_some_and(is_old))
        {
            if let Some(old) = self.events.pop_front() {
                (self.forgotten, self.bytes) = (old.number, self.bytes - old.data.len());
            }
        }
    }
}

impl Stream {
    /// Sends events until the browser leaves.
    async fn run(mut self, last: Option<u64>) {
        let mut newest = self.feed.newest.subscribe();
        let mut after = last;
        let mut has_begun = false;
        loop {
            newest.borrow_and_update();
            let next = if has_begun {
                self.feed.after(self.sent, &self.viewer)
            } else {
                self.feed.beginning(after.take(), &self.viewer)
            };
            match next {
                Some((number, text)) => {
                    (self.sent, has_begun) = (number, true);
                    if !text.is_empty() && self.pieces.send(text.into()).await.is_err() {
                        return;
                    }
                    if number < *newest.borrow() {
                        continue;
                    }
                }
                None if has_begun => {
                    has_begun = false; // it read too slowly: it begins anew
                    continue;
                }
                None => {} // nothing is known yet
            }
            tokio::select! { // both are cancel-safe
                changed = newest.changed() => if changed.is_err() { return },
                () = self.pieces.closed() => return,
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
    use tokio_util::sync::CancellationToken;

    use super::{CLUSTER, Feed, HISTORY, MAX_STREAMS, SECOND, Viewer};
    use crate::figures::Counts;
    use crate::view::{NodeState, NodeView, RegionView, Spot, View};

    /// The names of the events in a piece, and whether one has the last seconds.
    fn events(text: &str) -> String {
        let names = text.lines().filter_map(|line| line.strip_prefix("event: "));
        let more = if text.contains("\"seconds\":") { " with seconds" } else { "" };
        names.collect::<Vec<_>>().join(" ") + more
    }

    /// A browser with or without the key.
    fn viewer(may_change: bool) -> Viewer {
        Viewer { may_change, topics: Vec::new() }
    }

    fn feed() -> Arc<Feed> {
        let feed = Feed::new(CancellationToken::new());
        feed.tell("cluster", None, &serde_json::json!({"direct": false}));
        feed.tell("second", None, &1);
        feed.tell("change", None, &2);
        feed
    }

    #[test]
    fn streams_begin_with_everything_or_go_on() {
        let feed = feed();
        let (number, text) = feed.beginning(None, &viewer(true)).unwrap();
        assert_eq!((number, events(&text).as_str()), (3, "cluster with seconds"));
        assert!(text.contains("\"may_change\":true,\"direct\":false}"), "{text}");
        assert!(text.contains("\"seconds\":[1]"), "{text}");
        assert_eq!(feed.after(3, &viewer(true)), Some((3, String::new())));

        let id = |number: u64| format!("{}-{number}", feed.start);
        let (number, text) = feed.beginning(feed.number_in(&id(1)), &viewer(false)).unwrap();
        assert_eq!((number, events(&text).as_str()), (1, "cluster"), "the browser has the seconds");
        assert!(text.contains("\"may_change\":false"), "{text}");
        let (number, text) = feed.after(1, &viewer(false)).unwrap();
        assert_eq!((number, events(&text).as_str()), (3, "second change"));
        for other in [id(9), "0-1".to_owned(), "1".to_owned(), String::new()] {
            assert_eq!(feed.number_in(&other), None, "{other}");
        }
    }

    #[test]
    fn forgets_old_events_and_replaces_those_with_a_key() {
        let feed = feed();
        for sent in 0..5 {
            feed.tell("load", Some("1"), &sent);
        }
        let (_, text) = feed.after(0, &viewer(false)).unwrap();
        assert_eq!(events(&text), "cluster second change load");
        assert!(text.ends_with("data: 4\n\n"), "{text}");
        let later = sys::now() + HISTORY + Duration::from_secs(1);
        feed.add("second", None, "5".into(), later);
        assert_eq!(feed.after(3, &viewer(false)), None, "some are missing");
        let (number, text) = feed.beginning(Some(3), &viewer(false)).unwrap();
        assert_eq!((number, events(&text).as_str()), (9, "cluster with seconds"));
    }

    /// Even if the state of the cluster changes in each of them.
    #[test]
    fn a_second_of_a_hundred_busy_edges_is_small() {
        let feed = Feed::new(CancellationToken::new());
        let name = |n: u32| format!("region{n:03}-1");
        let node = |n: u32| NodeView {
            name: name(n),
            role: "edge",
            region: Some(format!("region{n:03}")),
            state: NodeState::Unreachable,
            url: "http://198.51.100.100:50000".to_owned(),
            admin: Some("http://198.51.100.100:50001".to_owned()),
        };
        let region = |n: u32| RegionView {
            region: format!("region{n:03}"),
            spot: Spot {
                city: "Frankfurt am Main".to_owned(),
                latitude: Some(-50.03),
                longitude: Some(-108.57),
            },
            state: "degraded",
            intent: "drained",
            cut: false,
        };
        let (nodes, regions) = ((0..100).map(node).collect(), (0..100).map(region).collect());
        feed.tell(CLUSTER, None, &View { nodes, regions, ..View::default() });
        let many = Some(100_000);
        let counts =
            Counts { requests: 100_000, hits: many, stale: many, errors: many, attempts: many };
        let edges: BTreeMap<_, _> = (0..100).map(|n| (name(n), counts)).collect();
        feed.tell(SECOND, None, &serde_json::json!({"at": 100_000.001, "edges": edges}));
        let (_, text) = feed.after(0, &viewer(false)).unwrap();
        assert!((20_000..100_000).contains(&text.len()), "{} bytes", text.len());
    }

    #[tokio::test]
    async fn limits_the_number_of_streams() {
        let feed = feed();
        let open: Vec<_> =
            (0..MAX_STREAMS).map(|_| feed.open(None, viewer(false)).unwrap()).collect();
        let refused = feed.open(None, viewer(false)).unwrap_err();
        assert_eq!(refused.code, Code::TooMany);
        drop(open);
        feed.stop.cancel();
        feed.ended().await;
        assert!(feed.open(None, viewer(false)).is_ok());
    }
}
