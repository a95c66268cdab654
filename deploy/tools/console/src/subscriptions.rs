//! `GET /v1/live?watch=PATH`: polls API paths, and sends their responses on the event stream
//! whenever they change. So a page needs one stream, and none of its tables polls.
//!
//! # Invariants
//! - A path that several streams watch is polled once a second for all of them, and only while one
//!   of them is open.
//! - After a change through the console it is polled immediately, and no response from before the
//!   change is sent after it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::event_feed::{EventFeed, RESPONSE_EVENT, Topic};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A response of the API.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct PolledResponse {
    pub(crate) status: u16,
    /// The body as JSON, or else as a string.
    pub(crate) answer: Value,
}

/// The payload of the event.
#[derive(Serialize)]
struct ResponseEvent<'t> {
    /// The path as the client requested it.
    of: &'t str,
    #[serde(flatten)]
    told: &'t PolledResponse,
}

/// A path that streams watch.
#[derive(Debug)]
struct Subscription {
    topic: Weak<Topic>,
    /// A new stream has subscribed, so the response must be sent again.
    needs_resend: Arc<AtomicBool>,
}

/// All paths that streams watch.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    feed: Arc<EventFeed>,
    /// The subscriptions, by path.
    by_key: Mutex<BTreeMap<String, Subscription>>,
    /// Incremented when a response may have changed, or must be sent again.
    generation: watch::Sender<u64>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Subscriptions {
    pub(crate) fn new(feed: Arc<EventFeed>, stop: CancellationToken) -> Self {
        let generation = watch::Sender::new(0);
        let tasks = TaskTracker::new();
        Self { feed, by_key: Mutex::default(), generation, tasks, stop }
    }

    /// Polls all watched paths again immediately, after a change.
    pub(crate) fn refresh_all(&self) {
        self.generation.send_modify(|generation| *generation += 1);
    }

    /// Waits for the polling tasks, which end on shutdown.
    pub(crate) async fn join(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Publishes the responses for `path` until the topic is dropped. `fetch` fetches one response.
    pub(crate) fn subscribe<A, F>(&self, path: &str, fetch: A) -> Arc<Topic>
    where
        A: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = PolledResponse> + Send,
    {
        let key = path.to_owned();
        let mut by_key = self.by_key.lock();
        by_key.retain(|_, entry| entry.topic.strong_count() > 0);
        let existing = by_key.get(&key);
        if let Some((topic, existing)) =
            existing.and_then(|existing| Some((existing.topic.upgrade()?, existing)))
        {
            existing.needs_resend.store(true, Ordering::Relaxed);
            drop(by_key);
            self.refresh_all();
            return topic;
        }
        let topic = Arc::new(Topic(key.clone()));
        let needs_resend = Arc::new(AtomicBool::new(true));
        let entry =
            Subscription { topic: Arc::downgrade(&topic), needs_resend: Arc::clone(&needs_resend) };
        let weak = Weak::clone(&entry.topic);
        let generation = self.generation.subscribe();
        by_key.insert(key, entry);
        drop(by_key);
        let feed = Arc::clone(&self.feed);
        let path = path.to_owned();
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(poll_and_publish(
                &feed,
                &path,
                &weak,
                &needs_resend,
                generation,
                fetch,
            ))
            .await
        });
        topic
    }
}

/// Polls a path and publishes changed responses, until no stream watches it.
async fn poll_and_publish<A, F>(
    feed: &EventFeed,
    path: &str,
    topic: &Weak<Topic>,
    needs_resend: &AtomicBool,
    mut generation: watch::Receiver<u64>,
    fetch: A,
) where
    A: Fn() -> F,
    F: Future<Output = PolledResponse>,
{
    let mut last = None;
    loop {
        generation.borrow_and_update();
        let mut response = fetch().await;
        if generation.has_changed().unwrap_or(false) {
            generation.borrow_and_update();
            response = fetch().await; // the first response may predate the change
        }
        let Some(topic) = topic.upgrade() else { return };
        if needs_resend.swap(false, Ordering::Relaxed) || last.as_ref() != Some(&response) {
            feed.publish(
                RESPONSE_EVENT,
                Some(&topic.0),
                &ResponseEvent { of: path, told: &response },
            );
            last = Some(response);
        }
        drop(topic);
        tokio::select! { // both are cancel-safe
            changed = generation.changed() => if changed.is_err() { return },
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use http_body_util::BodyExt;
    use meridian_control_node::response::ApiResponse;
    use serde_json::json;
    use tokio::time::timeout;
    use tokio_util::sync::CancellationToken;

    use super::{PolledResponse, Subscriptions};
    use crate::event_feed::{CLUSTER_EVENT, EventFeed, Subscriber, Topic};

    /// Reads a stream until it says `text`.
    async fn until(stream: &mut ApiResponse, text: &str) {
        let mut read = String::new();
        while !read.contains(text) {
            let frame = timeout(Duration::from_secs(30), stream.body_mut().frame()).await;
            let chunk = frame.expect("an event arrives").unwrap().unwrap().into_data().unwrap();
            read += std::str::from_utf8(&chunk).unwrap();
        }
    }

    #[tokio::test]
    async fn tells_what_has_changed_to_those_who_watch() {
        let feed = EventFeed::new(CancellationToken::new());
        feed.publish(CLUSTER_EVENT, None, &json!({"direct": false}));
        let answers = Subscriptions::new(Arc::clone(&feed), CancellationToken::new());
        let now = Arc::new(AtomicU64::new(1));
        let watch = || {
            let now = Arc::clone(&now);
            answers.subscribe("/v1/a", move || {
                let answer = now.load(Ordering::Relaxed).into();
                async move { PolledResponse { status: 200, answer } }
            })
        };
        let open = |topics: Vec<Arc<Topic>>| feed.open_stream(None, Subscriber { topics }).unwrap();
        let mut first = open(vec![watch()]);
        until(&mut first, r#"{"of":"/v1/a","status":200,"answer":1}"#).await;
        now.store(2, Ordering::Relaxed);
        answers.refresh_all();
        until(&mut first, r#""answer":2"#).await;
        until(&mut open(vec![watch()]), r#""answer":2"#).await; // although it has not changed since
        let others = Subscriber { topics: Vec::new() };
        let (_, told) = feed.events_after(0, &others).unwrap();
        assert!(
            told.contains(CLUSTER_EVENT) && !told.contains("/v1/a"),
            "others do not get it: {told}"
        );
        drop(first);
        answers.join().await; // as no stream is left
    }
}
