//! Releases under load in every region: requests after the command has returned get the new page.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::process::Process;
use meridian_tests::site::Site;
use meridian_tests::size::choose_size;
use meridian_tests::wait::eventually;
use tokio::task::JoinSet;

/// Concurrent clients in each region.
const CLIENTS: usize = 4;

/// Time limit for these requests on a busy machine.
const LONG: Duration = Duration::from_secs(120);

/// Requests per connection.
const IN_A_ROW: usize = 100;

fn page(number: usize) -> String {
    format!("<!doctype html>page {number}")
}

/// The allowed pages, and the results.
#[derive(Default)]
struct Seen {
    /// The current page of all regions; during a command, also the next one.
    allowed: Mutex<Vec<String>>,
    answers: AtomicUsize,
    hits: AtomicUsize,
}

impl Seen {
    fn allow(&self, numbers: &[usize]) {
        *self.allowed.lock().unwrap() = numbers.iter().copied().map(page).collect();
    }

    fn allowed(&self) -> Vec<String> {
        self.allowed.lock().unwrap().clone()
    }

    /// Sends requests continuously, and fails at the first page that was no longer allowed.
    async fn look(&self, edge: &str) {
        loop {
            let mut client = Client::http1(edge).await.unwrap();
            for _ in 0..IN_A_ROW {
                let before = self.allowed();
                let reply = client.get_path("/").await;
                let got = reply.text().to_owned();
                let right = before.contains(&got) || self.allowed().contains(&got);
                assert!(right, "{got} from {edge}, not one of {before:?}: {reply:?}");
                if reply.cache_status().contains("; hit") {
                    self.hits.fetch_add(1, Ordering::Relaxed);
                }
                self.answers.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

#[tokio::test]
async fn requests_after_a_release_never_get_the_old_page() {
    let requests_afterwards = choose_size(300, 10_000);
    let site = Site::from_files([("/index.html", page(0).into_bytes())]);
    let cluster = Cluster::start(&[site.argument(), "--regions", "fra,nrt"]).await;
    let dir = cluster.dir().to_str().unwrap();
    let publish = ["publish", site.argument(), "--dir", dir];
    let back = ["rollback", "previous", "--dir", dir];
    assert!(Process::run(&publish).await.status.success());

    let seen = Arc::new(Seen::default());
    seen.allow(&[0]);
    let mut clients = JoinSet::new();
    for edge in cluster.file().edges.into_iter().cycle().take(CLIENTS) {
        let seen = Arc::clone(&seen);
        clients.spawn(async move { seen.look(&edge.url).await });
    }
    for (old, new, words) in [(0, 1, &publish), (1, 0, &back)] {
        fs::write(site.dir().join("index.html"), page(new)).unwrap();
        seen.allow(&[old, new]);
        let ended = Process::run(words).await;
        assert!(ended.status.success(), "{ended:?}");
        seen.allow(&[new]);

        let (answers, hits) = (&seen.answers, &seen.hits);
        let (first, stored) = (answers.load(Ordering::Relaxed), hits.load(Ordering::Relaxed));
        // Requests in flight may have begun before.
        let enough = first + CLIENTS + requests_afterwards;
        eventually("enough pages have come afterwards", LONG, async || {
            if let Some(failed) = clients.try_join_next() {
                failed.unwrap();
            }
            (answers.load(Ordering::Relaxed) >= enough).then_some(())
        })
        .await;
        let stored = hits.load(Ordering::Relaxed) - stored;
        assert!(
            stored > requests_afterwards / 2,
            "{stored} hits: from the origin anybody gets the new page"
        );
    }
}
