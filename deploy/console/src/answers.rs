//! `GET /v1/live?watch=PATH`: answers of the API that a stream repeats whenever they change. So a page has one
//! stream, and none of its tables asks again and again.
//!
//! # Invariants
//! - What several streams watch is asked once a second for all of them, and only while one of them is open.
//! - After a change through the console it is asked at once, and no answer from before the change is told after it.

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

use crate::access::Caller;
use crate::feed::{ANSWER, Feed, Topic};

/// Pause between two questions.
const PACE: Duration = Duration::from_secs(1);

/// What the API answers.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Told {
    pub(crate) status: u16,
    /// JSON, or else the text.
    pub(crate) answer: Value,
}

/// The event.
#[derive(Serialize)]
struct Event<'t> {
    /// The path as it was asked for.
    of: &'t str,
    #[serde(flatten)]
    told: &'t Told,
}

/// A path that streams watch.
#[derive(Debug)]
struct Watched {
    topic: Weak<Topic>,
    /// Another stream watches it now: it has to be told again.
    is_wanted: Arc<AtomicBool>,
}

/// All paths that streams watch.
#[derive(Debug)]
pub(crate) struct Answers {
    feed: Arc<Feed>,
    /// By what [`name`] makes of them.
    watched: Mutex<BTreeMap<String, Watched>>,
    /// Grows when an answer may be another one, or has to be told again.
    news: watch::Sender<u64>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// Those with the key may get other answers.
fn name(path: &str, caller: Caller) -> String {
    format!("{caller:?} {path}")
}

impl Answers {
    pub(crate) fn new(feed: Arc<Feed>, stop: CancellationToken) -> Self {
        let (news, tasks) = (watch::Sender::new(0), TaskTracker::new());
        Self { feed, watched: Mutex::default(), news, tasks, stop }
    }

    /// Something has changed: all that is watched is asked again at once.
    pub(crate) fn changed(&self) {
        self.news.send_modify(|news| *news += 1);
    }

    /// Waits for the questions that are on their way; they end with the stop.
    pub(crate) async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Tells the answers for `path` for as long as the topic is held. `ask` gets one.
    pub(crate) fn watch<A, F>(&self, path: &str, caller: Caller, ask: A) -> Arc<Topic>
    where
        A: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Told> + Send,
    {
        let name = name(path, caller);
        let mut watched = self.watched.lock();
        watched.retain(|_, one| one.topic.strong_count() > 0);
        let known = watched.get(&name);
        if let Some((topic, known)) = known.and_then(|known| Some((known.topic.upgrade()?, known)))
        {
            known.is_wanted.store(true, Ordering::Relaxed);
            drop(watched);
            self.changed();
            return topic;
        }
        let (topic, is_wanted) = (Arc::new(Topic(name.clone())), Arc::new(AtomicBool::new(true)));
        let one = Watched { topic: Arc::downgrade(&topic), is_wanted: Arc::clone(&is_wanted) };
        let (weak, news) = (Weak::clone(&one.topic), self.news.subscribe());
        watched.insert(name, one);
        drop(watched);
        let (feed, path, stop) = (Arc::clone(&self.feed), path.to_owned(), self.stop.clone());
        self.tasks.spawn(async move {
            stop.run_until_cancelled(tell(&feed, &path, &weak, &is_wanted, news, ask)).await
        });
        topic
    }
}

/// Asks, and tells what is new, until no stream is left.
async fn tell<A, F>(
    feed: &Feed,
    path: &str,
    topic: &Weak<Topic>,
    is_wanted: &AtomicBool,
    mut news: watch::Receiver<u64>,
    ask: A,
) where
    A: Fn() -> F,
    F: Future<Output = Told>,
{
    let mut last = None;
    loop {
        news.borrow_and_update();
        let mut told = ask().await;
        if news.has_changed().unwrap_or(false) {
            news.borrow_and_update();
            told = ask().await; // the first one may be from before the change
        }
        let Some(topic) = topic.upgrade() else { return };
        if is_wanted.swap(false, Ordering::Relaxed) || last.as_ref() != Some(&told) {
            feed.tell(ANSWER, Some(&topic.0), &Event { of: path, told: &told });
            last = Some(told);
        }
        drop(topic);
        tokio::select! { // both are cancel-safe
            changed = news.changed() => if changed.is_err() { return },
            () = sleep(PACE) => {}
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

    use super::{Answers, Told};
    use crate::access::Caller;
    use crate::feed::{CLUSTER, Feed, Topic, Viewer};

    /// Reads a stream until it says `text`.
    async fn until(stream: &mut ApiResponse, text: &str) {
        let mut read = String::new();
        while !read.contains(text) {
            let frame = timeout(Duration::from_secs(30), stream.body_mut().frame()).await;
            let piece = frame.expect("it is told").unwrap().unwrap().into_data().unwrap();
            read += std::str::from_utf8(&piece).unwrap();
        }
    }

    #[tokio::test]
    async fn tells_what_has_changed_to_those_who_watch() {
        let feed = Feed::new(CancellationToken::new());
        feed.tell(CLUSTER, None, &json!({"direct": false}));
        let answers = Answers::new(Arc::clone(&feed), CancellationToken::new());
        let now = Arc::new(AtomicU64::new(1));
        let watch = || {
            let now = Arc::clone(&now);
            answers.watch("/v1/a", Caller::Reads, move || {
                let answer = now.load(Ordering::Relaxed).into();
                async move { Told { status: 200, answer } }
            })
        };
        let open = |topics: Vec<Arc<Topic>>| {
            feed.open(None, Viewer { may_change: false, topics }).unwrap()
        };
        let mut first = open(vec![watch()]);
        until(&mut first, r#"{"of":"/v1/a","status":200,"answer":1}"#).await;
        now.store(2, Ordering::Relaxed);
        answers.changed();
        until(&mut first, r#""answer":2"#).await;
        until(&mut open(vec![watch()]), r#""answer":2"#).await; // although it has not changed since
        let others = Viewer { may_change: false, topics: Vec::new() };
        let (_, told) = feed.after(0, &others).unwrap();
        assert!(told.contains(CLUSTER) && !told.contains("/v1/a"), "others do not get it: {told}");
        drop(first);
        answers.ended().await; // as no stream is left
    }
}
