//! Submits seed orders to the control plane or a single edge. A large seed is split into several orders, which are
//! shown as one.
//!
//! # Invariants
//! - All attempts to send an order have the same `Idempotency-Key`, so it is accepted once.
//! - The id of a split seed is the comma-separated list of the ids of its orders.

use bytes::Bytes;
use indicatif::ProgressBar;
use meridian_control_wire::seed::{SeedOrder, SeedProgress, SeedState, SeedView, Seeds};
use meridian_report::client::Client;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use tokio::time::sleep;

use crate::commands::seed::retry::{POLL_INTERVAL, with_retries};

/// Default limits, for replicas that do not report theirs.
const MAX_URLS: usize = 10_000;
const MAX_SIZE: usize = 1 << 20;

/// Max orders per seed: the control plane keeps each in memory until it ends.
const MAX_ORDERS: usize = 50;

/// Splits `seed` into orders, and sends each until it is accepted or rejected.
pub(crate) async fn submit_orders(
    control: &Client,
    seed: SeedOrder,
    key: &str,
) -> Result<Vec<SeedView>, CommandError> {
    let total = seed.min_memory();
    let orders = if seed.urls.len() > 1 {
        let limits: Seeds = with_retries(async || control.get("/v1/seeds").await).await?;
        let urls = limits.max_urls.unwrap_or(MAX_URLS);
        let size = limits.max_size.unwrap_or(MAX_SIZE);
        split_order(seed, urls, size)?
    } else {
        vec![seed]
    };
    let mut views: Vec<SeedView> = Vec::new();
    for (number, order) in (1..).zip(&orders) {
        let body = encode_order(order)?;
        let (target, key) = match orders.len() {
            1 => ("/v1/seeds".to_owned(), key.to_owned()),
            _ => (format!("/v1/seeds?total={total}"), format!("{key}-{number}")),
        };
        let result = with_retries(async || control.post_once(&target, body.clone(), &key).await);
        views.push(result.await.inspect_err(|_error| {
            if !views.is_empty() {
                let all = orders.len();
                let ids = join_ids(&views);
                print_notice(&format!(
                    "batch {number} of {all} was not accepted; stop the earlier ones with \
                     `meridian seed --cancel {ids}`"
                ));
            }
        })?);
    }
    Ok(views)
}

fn encode_order(order: &SeedOrder) -> Result<Bytes, CommandError> {
    let json = serde_json::to_vec(order).map_err(|error| CommandError::Failed(error.to_string()));
    json.map(Bytes::from)
}

/// Splits a seed into orders of at most `urls` URLs and `size` bytes of JSON.
fn split_order(seed: SeedOrder, urls: usize, size: usize) -> Result<Vec<SeedOrder>, CommandError> {
    let template = SeedOrder { urls: Vec::new(), ..seed.clone() };
    let overhead = encode_order(&template)?.len() - 1; // the last URL has no comma
    let mut orders = vec![template.clone()];
    let mut length = overhead;
    for url in seed.urls {
        let url_len = url.measure_json() + 1; // with a comma
        if let Some(last) = orders.last_mut()
            && (last.urls.is_empty() || last.urls.len() < urls && length + url_len <= size)
        {
            last.urls.push(url);
            length += url_len;
            continue;
        }
        orders.push(SeedOrder { urls: vec![url], ..template.clone() });
        length = overhead + url_len;
    }
    if orders.len() > MAX_ORDERS {
        let count = orders.iter().map(|order| order.urls.len()).sum::<usize>();
        let all = orders.len();
        let rule = format!(
            "{count} URLs are too many: they take {all} batches, and a seed has at most \
             {MAX_ORDERS}; seed fewer, or raise seeds.max_urls and limits.body_size of the \
             control plane"
        );
        return Err(CommandError::Usage(rule));
    }
    Ok(orders)
}

/// Fetches the orders with these `ids`.
pub(super) async fn fetch_orders(
    control: &Client,
    ids: &str,
) -> Result<Vec<SeedView>, CommandError> {
    let mut views = Vec::new();
    for id in ids.split(',') {
        views.push(control.get(&format!("/v1/seeds/{id}")).await?);
    }
    Ok(views)
}

/// Cancels the orders with these `ids`.
pub(super) async fn cancel_orders(
    control: &Client,
    ids: &str,
) -> Result<Vec<SeedView>, CommandError> {
    let mut views = Vec::new();
    for id in ids.split(',') {
        views.push(control.delete(&format!("/v1/seeds/{id}")).await?);
    }
    Ok(views)
}

/// Waits until all orders end. Edges process the oldest first.
pub(crate) async fn wait_for_orders(
    control: &Client,
    mut views: Vec<SeedView>,
    bar: &ProgressBar,
) -> Result<Vec<SeedView>, CommandError> {
    for number in 0..views.len() {
        while let Some(view) = views.get(number).filter(|view| view.state == SeedState::Running) {
            let target = format!("/v1/seeds/{}", view.id);
            show_progress(&views, bar);
            sleep(POLL_INTERVAL).await;
            let result = with_retries(async || control.get(&target).await).await;
            let view = result.inspect_err(|error| {
                let ids = join_ids(&views);
                print_notice(&format!(
                    "{}; the seed continues: meridian seed --show {ids}",
                    error_chain(error)
                ));
            })?;
            if let Some(slot) = views.get_mut(number) {
                *slot = view;
            }
        }
    }
    bar.finish_and_clear();
    Ok(views)
}

fn join_ids(views: &[SeedView]) -> String {
    views.iter().map(|view| view.id.as_str()).collect::<Vec<_>>().join(",")
}

fn show_progress(views: &[SeedView], bar: &ProgressBar) {
    let edges = || views.iter().flat_map(|view| &view.edges);
    let sum = |field: fn(&SeedProgress) -> u64| edges().map(field).sum::<u64>();
    let stored = sum(|edge| edge.stored);
    let failed = sum(|edge| edge.failed);
    bar.set_length(stored + failed + sum(|edge| edge.left));
    bar.set_position(stored + failed);
    if failed > 0 {
        bar.set_message(format!("{failed} failed"));
    }
}

/// Ranks states for merging: a split seed has the lowest-ranked state of its orders.
fn state_rank(state: SeedState) -> u8 {
    match state {
        SeedState::Running => 0,
        SeedState::Cancelled => 1,
        SeedState::Incomplete => 2,
        SeedState::Done => 3,
    }
}

/// Merges the views of all orders into one; `None` if there are none.
pub(super) fn merge_views(views: Vec<SeedView>) -> Option<SeedView> {
    let id = join_ids(&views);
    let mut views = views.into_iter();
    let mut merged = SeedView { id, ..views.next()? };
    for view in views {
        if state_rank(view.state) < state_rank(merged.state) {
            merged.state = view.state;
        }
        merged.urls += view.urls;
        merged.replayed &= view.replayed;
        merged.failures.extend(view.failures);
        merged.differing.extend(view.differing);
        for edge in view.edges {
            match merged.edges.iter_mut().find(|sum| sum.edge == edge.edge) {
                Some(sum) => {
                    sum.stored += edge.stored;
                    sum.fetched += edge.fetched;
                    sum.failed += edge.failed;
                    sum.left += edge.left;
                    sum.bytes += edge.bytes;
                    sum.heard &= edge.heard;
                }
                None => merged.edges.push(edge),
            }
        }
    }
    Some(merged)
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::seed::{SeedOrder, SeedState, SeedUrl, SeedView};
    use meridian_report::client::Client;
    use serde_json::{Value, json};

    use super::{MAX_ORDERS, encode_order as bytes, merge_views, split_order, submit_orders};
    use crate::scripted::{Scripted, ok};

    fn order(count: usize) -> SeedOrder {
        let urls = (0..count).map(|number| SeedUrl::new(format!("/{number:05}")).unwrap());
        SeedOrder {
            urls: urls.collect(),
            regions: vec!["fra".parse().unwrap()],
            ..SeedOrder::default()
        }
    }

    fn view(id: &str, state: &str, stored: u64) -> Value {
        let edge = json!({"edge": "fra-1", "region": "fra", "stored": stored, "fetched": 1,
            "failed": 0, "left": 0, "bytes": 7, "heard": true});
        json!({"id": id, "state": state, "by": "me", "at": "2026-12-24T08:00:00Z", "urls": stored,
            "regions": [], "pin_until": null, "edges": [edge], "failures": [], "differing": []})
    }

    #[test]
    fn long_seeds_take_several_orders() {
        let all = order(50_000);
        let parts = split_order(all.clone(), 10_000, 1 << 20).unwrap();
        assert_eq!(parts.iter().map(|part| part.urls.len()).collect::<Vec<_>>(), [10_000; 5]);
        let urls: Vec<SeedUrl> = parts.iter().flat_map(|part| part.urls.clone()).collect();
        assert!(urls == all.urls && parts.iter().all(|part| part.regions == all.regions));

        let exact = bytes(&order(100)).unwrap().len();
        assert_eq!(split_order(order(100), 10_000, exact).unwrap(), [order(100)]);
        for part in split_order(order(1_000), 10_000, exact).unwrap() {
            assert!(bytes(&part).unwrap().len() <= exact && part.urls.len() >= 99);
        }
        assert_eq!(split_order(order(3), 10, 1).unwrap().len(), 3); // the replica tells which URL is too long
        let error = split_order(order(MAX_ORDERS + 1), 1, 1 << 20).unwrap_err().to_string();
        assert!(error.contains("51 URLs are too many"), "{error}");
    }

    #[tokio::test]
    async fn orders_have_their_own_keys_and_one_size() {
        let limits = json!({"seeds": [], "max_urls": 2, "max_size": 1 << 20});
        let answers = [limits, view("a", "done", 2), view("b", "running", 1)].map(ok);
        let control = Scripted::start(answers).await;
        let client = Client::new(control.url(), None).unwrap();
        let views = submit_orders(&client, order(3), "mine").await.unwrap();
        let requests = control.requests();
        for (request, key) in requests.iter().skip(1).zip(["mine-1", "mine-2"]) {
            assert!(request.starts_with("POST /v1/seeds?total=3072 HTTP/1.1\r\n"), "{request}");
            assert!(request.contains(&format!("idempotency-key: {key}\r\n")), "{request}");
        }
        let whole = merge_views(views).unwrap();
        assert_eq!((whole.id.as_str(), whole.state, whole.urls), ("a,b", SeedState::Running, 3));
        assert_eq!((whole.edges.len(), whole.edges[0].stored, whole.edges[0].bytes), (1, 3, 14));
    }

    #[tokio::test]
    async fn an_order_that_fits_is_sent_as_it_is() {
        let earlier = json!({"seeds": []}); // a replica that does not tell its limits
        let control = Scripted::start([earlier, view("a", "done", 2)].map(ok)).await;
        let client = Client::new(control.url(), None).unwrap();
        let views = submit_orders(&client, order(2), "mine").await.unwrap();
        let request = control.requests().remove(1);
        assert!(request.starts_with("POST /v1/seeds HTTP/1.1\r\n"), "{request}");
        assert!(request.contains("idempotency-key: mine\r\n"), "{request}");
        let alone: SeedView = serde_json::from_value(view("a", "done", 2)).unwrap();
        assert_eq!(merge_views(views), Some(alone));
    }
}
