//! A handover destroys no copy, and the copies that stay bring no page back. These pages have
//! `s-maxage`, so only a fresh and confirmed copy can serve one.

use bytes::Bytes;
use http::Method;
use meridian_control_wire::peers::rendezvous_score;
use meridian_tests::client::{Client, metric};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::outage_steps::case::Id::{self, Edge};
use crate::outage_steps::case::Setup;
use crate::outage_steps::nodes::Nodes;
use crate::outage_steps::pages::HOST;

const PAGES: usize = 12;
/// A small memory cache has room for the pages of one owner, but not for those of two.
const PAGE_SIZE: usize = 60_000;

struct Region {
    origin: ScriptedOrigin,
    nodes: Nodes,
}

impl Region {
    /// One edge, with a disk.
    async fn start() -> Self {
        let origin = ScriptedOrigin::start().await;
        let page = ok(vec![0; PAGE_SIZE]).header("cache-control", "s-maxage=3600");
        origin.script_default(page.header("vary", "x-theme"));
        let nodes = Nodes::start(Setup { has_disks: true, ..Setup::default() }, &origin).await;
        nodes.put_site("").await;
        let mut region = Self { origin, nodes };
        region.start_edge(Edge(1)).await;
        region
    }

    async fn start_edge(&mut self, id: Id) {
        self.nodes.start_edge(id).await;
        self.nodes.wait_for_membership().await;
        self.nodes.wait_for_handovers().await;
    }

    async fn request(&self, id: Id, method: Method, path: &str, theme: &str) -> u16 {
        let url = format!("{}{path}", self.nodes.edges[&id].url);
        let headers = [("host", HOST), ("x-theme", theme)];
        Client::request(method, &url, &headers, Bytes::new()).await.status.as_u16()
    }

    /// How many pages of `owner` a client of the edge `id` gets.
    async fn count_pages(&self, id: Id, owner: Id) -> usize {
        let mut count = 0;
        for path in list_paths(owner) {
            count += usize::from(self.request(id, Method::GET, &path, "light").await == 200);
        }
        count
    }

    /// Removes two pages of `owner` at the second edge, and then makes the origin fail.
    async fn remove_two_pages(&self, owner: Id) {
        let paths = list_paths(owner);
        self.origin.script_default(status(204));
        assert_eq!(self.request(Edge(2), Method::POST, &paths[0], "light").await, 204);
        // Another variant misses, so that the edge sees the 404.
        self.origin.script_default(status(404).header("cache-control", "no-store"));
        assert_eq!(self.request(Edge(2), Method::GET, &paths[1], "dark").await, 404);
        self.origin.script_default(status(500));
    }
}

/// Paths that `owner` owns while both edges run.
fn list_paths(owner: Id) -> Vec<String> {
    let find_owner = |path: &str| {
        [Edge(1), Edge(2)].into_iter().max_by_key(|id| rendezvous_score(&id.name(), path))
    };
    let paths = (0..).map(|number| format!("/{number}"));
    paths.filter(|path| find_owner(path) == Some(owner)).take(PAGES).collect()
}

#[tokio::test]
async fn a_restart_next_to_a_full_sibling_keeps_the_pages_of_both() {
    let mut region = Region::start().await;
    region.nodes.setup = Setup { has_full_memory: true, ..Setup::default() };
    region.start_edge(Edge(2)).await;
    for id in [Edge(1), Edge(2)] {
        assert_eq!(region.count_pages(id, id).await, PAGES);
    }
    region.origin.script_default(status(500));
    region.nodes.edge_mut(Edge(1)).stop().await;
    region.start_edge(Edge(1)).await;
    for id in [Edge(1), Edge(2)] {
        assert_eq!(region.count_pages(id, id).await, PAGES, "{id:?}");
    }
    let moved = "edge_handover_responses_total{result=\"moved\"}";
    let moved = metric(&region.nodes.edges[&Edge(2)].admin, moved).await;
    assert!(moved > 0.0 && moved < PAGES as f64, "only what fits moves, not {moved}");
}

#[tokio::test]
async fn a_restart_next_to_a_full_file_system_keeps_the_pages_of_both() {
    let mut region = Region::start().await;
    region.nodes.setup.has_full_memory = true;
    region.nodes.has_full_file_system = true;
    region.start_edge(Edge(2)).await;
    for id in [Edge(1), Edge(2)] {
        assert_eq!(region.count_pages(id, id).await, PAGES);
    }
    region.origin.script_default(status(500));
    region.nodes.edge_mut(Edge(1)).stop().await;
    region.start_edge(Edge(1)).await;
    for id in [Edge(1), Edge(2)] {
        assert_eq!(region.count_pages(id, id).await, PAGES, "{id:?}");
    }
}

#[tokio::test]
async fn a_restart_without_origin_and_replica_keeps_every_page() {
    let mut region = Region::start().await;
    region.start_edge(Edge(2)).await;
    assert_eq!(region.count_pages(Edge(1), Edge(1)).await, PAGES);
    drop(std::mem::replace(&mut region.origin, ScriptedOrigin::start().await));
    region.nodes.replica.kill().await;
    region.nodes.edge_mut(Edge(1)).stop().await;
    region.nodes.edge_mut(Edge(1)).start("/healthz").await;
    region.nodes.wait_for_membership().await;
    for id in [Edge(1), Edge(2)] {
        assert_eq!(region.count_pages(id, Edge(1)).await, PAGES, "{id:?} without the replica");
    }
    region.nodes.replica.start_again().await;
    region.nodes.put_site("").await; // both edges have caught up
    region.nodes.wait_for_membership().await;
    region.nodes.wait_for_handovers().await;
    for id in [Edge(1), Edge(2)] {
        assert_eq!(region.count_pages(id, Edge(1)).await, PAGES, "{id:?} with the replica");
    }
}

#[tokio::test]
async fn a_former_owner_keeps_all_but_removed_pages() {
    let mut region = Region::start().await;
    assert_eq!(region.count_pages(Edge(1), Edge(2)).await, PAGES);
    region.start_edge(Edge(2)).await;
    region.remove_two_pages(Edge(2)).await;
    eventually("the notices have arrived", WAIT_TIMEOUT, async || {
        (region.count_pages(Edge(1), Edge(2)).await == PAGES - 2).then_some(())
    })
    .await;
    region.nodes.edges.remove(&Edge(2)); // kills it
    assert_eq!(region.count_pages(Edge(1), Edge(2)).await, PAGES - 2);
}

#[tokio::test]
async fn a_stopped_edge_keeps_all_but_removed_pages() {
    let mut region = Region::start().await;
    let owners = [Edge(1), Edge(2)];
    for owner in owners {
        assert_eq!(region.count_pages(Edge(1), owner).await, PAGES);
    }
    region.start_edge(Edge(2)).await;
    region.nodes.edge_mut(Edge(1)).stop().await;
    for owner in owners {
        region.remove_two_pages(owner).await;
    }
    // From the moment at which it is ready, it needs no sibling.
    region.nodes.start_edge(Edge(1)).await;
    region.nodes.edges.remove(&Edge(2));
    for owner in owners {
        assert_eq!(region.count_pages(Edge(1), owner).await, PAGES - 2, "{owner:?}");
    }
}
