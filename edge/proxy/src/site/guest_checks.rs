//! A site's guest checks: those that clients may wait for, and those that the origin has refused.
//!
//! Without a limit on refusals, a site of private images would get each request twice, and some
//! applications count those as failed logins. A check that succeeds costs nothing.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::content_kind::ContentKind;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use xxhash_rust::xxh3::Xxh3Default;

/// Max time that clients wait for a check. The client that started it may read slowly.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// How long refusals count.
const REFUSAL_PERIOD: Duration = Duration::from_hours(1);
const MAX_FOLDER_REFUSALS: usize = 3;
/// After this many, checks go on only in folders where one has succeeded.
const MAX_SITE_REFUSALS: usize = 32;
const MAX_FOLDERS: usize = 1_024;

#[derive(Debug, Default)]
pub struct GuestChecks {
    announced: Arc<Mutex<HashMap<CacheKey, Pending>>>,
    /// Private images must not keep scripts, style sheets and fonts from the cache.
    site_code: Arc<Mutex<Refusals>>,
    other: Arc<Mutex<Refusals>>,
}

/// A check that clients may wait for.
#[derive(Debug, Clone)]
pub(crate) struct Pending {
    pub(crate) until: Instant,
    /// Closed when the check has ended.
    pub(crate) ended: watch::Receiver<()>,
}

/// Makes clients wait for a check, until it is dropped.
pub(crate) struct Announcement {
    announced: Arc<Mutex<HashMap<CacheKey, Pending>>>,
    key: CacheKey,
    _ended: watch::Sender<()>,
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.announced.lock().remove(&self.key);
    }
}

#[derive(Debug, Default)]
struct Refusals {
    count: usize,
    /// The end of the period that began with the first of them.
    until: Option<Instant>,
    folders: HashMap<u64, Arc<FolderState>>,
}

#[derive(Debug)]
struct FolderState {
    /// At first as many checks run at a time as may be refused, and one more after each success.
    /// Closed after the last refusal.
    turns: Semaphore,
    successes: AtomicUsize,
    refusals: AtomicUsize,
    refused_at: Mutex<Option<Instant>>,
}

impl FolderState {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            turns: Semaphore::new(MAX_FOLDER_REFUSALS),
            successes: AtomicUsize::new(0),
            refusals: AtomicUsize::new(0),
            refused_at: Mutex::new(None),
        })
    }

    fn has_recent_refusal(&self, now: Instant) -> bool {
        self.refused_at.lock().is_some_and(|at| now < at + REFUSAL_PERIOD)
    }
}

impl GuestChecks {
    /// `None`: another check of `key` is announced.
    pub(crate) fn announce(&self, key: &CacheKey, now: Instant) -> Option<Announcement> {
        let mut announced = self.announced.lock();
        if announced.contains_key(key) {
            return None;
        }
        let (sender, ended) = watch::channel(());
        announced.insert(key.clone(), Pending { until: now + MAX_WAIT, ended });
        Some(Announcement {
            announced: Arc::clone(&self.announced),
            key: key.clone(),
            _ended: sender,
        })
    }

    pub(crate) fn find_pending(&self, key: &CacheKey) -> Option<Pending> {
        self.announced.lock().get(key).cloned()
    }

    /// The folder of `target`. `None`: the origin has refused too many checks.
    pub fn open_folder(&self, target: &str, kind: ContentKind, now: Instant) -> Option<Folder> {
        let site = if kind.is_site_code() { &self.site_code } else { &self.other };
        let mut refusals = site.lock();
        if refusals.until.take_if(|until| *until <= now).is_some() {
            refusals.count = 0;
        }
        if refusals.folders.len() >= MAX_FOLDERS {
            refusals.folders.retain(|_, folder| folder.has_recent_refusal(now));
        }
        let is_site_closed = refusals.count >= MAX_SITE_REFUSALS;
        if refusals.folders.len() >= MAX_FOLDERS {
            return None;
        }
        let state = refusals.folders.entry(hash_folder(target)).or_insert_with(FolderState::new);
        if state.refusals.load(Relaxed) > 0 && !state.has_recent_refusal(now) {
            *state = FolderState::new();
        }
        if state.turns.is_closed() || is_site_closed && state.successes.load(Relaxed) == 0 {
            return None;
        }
        Some(Folder { state: Arc::clone(state), site: Arc::clone(site) })
    }
}

/// Segments with a digit are mostly IDs or dates, so `/users/7/` and `/users/8/` are one folder.
pub(crate) fn hash_folder(target: &str) -> u64 {
    let path = target.split('?').next().unwrap_or(target);
    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let mut hasher = Xxh3Default::new();
    for segment in folder.split('/') {
        if !segment.bytes().any(|byte| byte.is_ascii_digit()) {
            hasher.update(segment.as_bytes());
        }
        hasher.update(b"/");
    }
    hasher.digest()
}

pub struct Folder {
    state: Arc<FolderState>,
    site: Arc<Mutex<Refusals>>,
}

impl Folder {
    /// `None`: the checks before this one were refused.
    pub async fn wait_for_turn(&self) -> Option<Turn<'_>> {
        let permit = self.state.turns.acquire().await.ok()?;
        Some(Turn { folder: self, permit })
    }
}

/// The right to send one check.
pub struct Turn<'a> {
    folder: &'a Folder,
    permit: SemaphorePermit<'a>,
}

impl Turn<'_> {
    pub fn record_success(self) {
        let state = &self.folder.state;
        if state.successes.fetch_add(1, Relaxed) < MAX_SITE_REFUSALS {
            state.turns.add_permits(1);
        }
    }

    pub fn record_refusal(self, now: Instant) {
        let Folder { state, site } = self.folder;
        *state.refused_at.lock() = Some(now);
        if state.refusals.fetch_add(1, Relaxed) + 1 >= MAX_FOLDER_REFUSALS {
            state.turns.close();
        }
        self.permit.forget();
        let mut site = site.lock();
        site.count += 1;
        site.until.get_or_insert(now + REFUSAL_PERIOD);
    }
}

#[cfg(test)]
mod tests {
    use meridian_edge_base::sys::clock::Clock as _;
    use meridian_edge_http::clock::SystemClock;

    use super::*;

    async fn refuse(checks: &GuestChecks, target: &str, now: Instant) {
        let folder = checks.open_folder(target, ContentKind::Image, now).unwrap();
        folder.wait_for_turn().await.unwrap().record_refusal(now);
    }

    #[tokio::test]
    async fn three_refusals_close_a_folder_for_an_hour() {
        let checks = GuestChecks::default();
        let now = SystemClock.now().mono;
        for user in 1..=3 {
            refuse(&checks, &format!("/users/{user}/a.png?back=/x/y"), now).await;
        }
        let is_open = |target, kind, now| checks.open_folder(target, kind, now).is_some();
        assert!(!is_open("/users/4/b.png", ContentKind::Image, now + REFUSAL_PERIOD / 2));
        assert!(is_open("/users/4/b.css", ContentKind::StyleSheet, now));
        assert!(is_open("/users/logo.png", ContentKind::Image, now));
        assert!(is_open("/users/4/b.png", ContentKind::Image, now + REFUSAL_PERIOD));
    }

    #[tokio::test]
    async fn the_refusals_of_a_site_spare_its_public_folders() {
        let checks = GuestChecks::default();
        let now = SystemClock.now().mono;
        let public = checks.open_folder("/public/a.png", ContentKind::Image, now).unwrap();
        public.wait_for_turn().await.unwrap().record_success();
        for length in 1..=MAX_SITE_REFUSALS {
            refuse(&checks, &format!("/{}/a.png", "a".repeat(length)), now).await;
        }
        let is_open = |target, kind, now| checks.open_folder(target, kind, now).is_some();
        assert!(!is_open("/new/a.png", ContentKind::Image, now));
        assert!(is_open("/new/a.js", ContentKind::Script, now));
        assert!(is_open("/public/b.png", ContentKind::Image, now));
        assert!(is_open("/new/a.png", ContentKind::Image, now + REFUSAL_PERIOD));
    }
}
