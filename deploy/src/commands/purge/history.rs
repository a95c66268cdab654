//! `meridian purge history`: shows the newest purges and their progress.

use std::collections::{BTreeMap, VecDeque};

use meridian_config::shared::Scope;
use meridian_control_wire::purge::{Delivery, PurgeEntry, PurgeHistory, PurgeView};
use meridian_report::client::error::ClientError;
use meridian_report::client::{Client, encode_query};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::purge_text::format_scoped;
use meridian_support::runtime::runtime;
use meridian_support::table::Table;
use meridian_support::target::Target;
use meridian_support::target::single_edge::SingleEdge;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::cli::purge::HistoryArgs;

/// Max concurrent progress requests.
const MAX_CONCURRENT: usize = 16;

/// A past purge.
#[derive(Debug, Serialize)]
struct PastPurge {
    #[serde(flatten)]
    purge: PurgeEntry,
    /// Its progress; `null` if it is not available any more.
    edges: Option<Delivery>,
}

/// Prints the history.
pub(crate) fn print_history(args: &HistoryArgs) -> Result<(), CommandError> {
    let past = runtime(1)?.block_on(list_purges(args))?;
    write_result(&past, Format::from_flag(args.target.json), |past| format_history(past))
}

async fn list_purges(args: &HistoryArgs) -> Result<Vec<PastPurge>, CommandError> {
    let after = args.after.as_deref();
    if let Some(edge) = SingleEdge::find(args.single.edge.as_deref(), &args.target).await? {
        let newest = fetch_newest(&edge.connect(Scope::Purge).await?, after, args.last).await?;
        let edges = || Some(Delivery { total: 1, acked: 1, ..Delivery::default() });
        return Ok(newest.into_iter().map(|purge| PastPurge { purge, edges: edges() }).collect());
    }
    fetch_history(&Target::discover(&args.target)?.control, after, args.last).await
}

async fn fetch_history(
    control: &Client,
    after: Option<&str>,
    last: usize,
) -> Result<Vec<PastPurge>, CommandError> {
    let newest = fetch_newest(control, after, last).await?;
    let mut past = Vec::new();
    let mut rest = newest.into_iter().peekable();
    while rest.peek().is_some() {
        past.extend(fetch_progress(control, rest.by_ref().take(MAX_CONCURRENT).collect()).await?);
    }
    Ok(past)
}

/// The newest purges, at most `last`, oldest first. Reads all pages from `after` on.
async fn fetch_newest(
    control: &Client,
    after: Option<&str>,
    last: usize,
) -> Result<VecDeque<PurgeEntry>, ClientError> {
    let mut newest = VecDeque::new();
    let mut after = after.map(str::to_owned);
    loop {
        let query = after.map(|after| format!("?after={}", encode_query(&after)));
        let page: PurgeHistory =
            control.get(&format!("/v1/purges{}", query.unwrap_or_default())).await?;
        newest.extend(page.purges.into_iter().map(|listed| listed.purge));
        newest.drain(..newest.len().saturating_sub(last));
        match page.next {
            Some(next) => after = Some(next.to_string()),
            None => return Ok(newest),
        }
    }
}

/// Adds the progress of each purge.
async fn fetch_progress(
    control: &Client,
    purges: Vec<PurgeEntry>,
) -> Result<impl Iterator<Item = PastPurge>, CommandError> {
    let mut tasks = JoinSet::new();
    for (index, purge) in purges.into_iter().enumerate() {
        let control = control.clone();
        tasks.spawn(async move {
            let view: Result<PurgeView, _> = control.get(&format!("/v1/purges/{}", purge.id)).await;
            (index, purge, view)
        });
    }
    let mut past = BTreeMap::new();
    while let Some(joined) = tasks.join_next().await {
        let (index, purge, view) =
            joined.map_err(|error| CommandError::Failed(error.to_string()))?;
        let edges = match view {
            Ok(view) => Some(view.edges),
            Err(error) => {
                print_notice(&format!(
                    "the progress of {} is unknown: {}",
                    purge.id,
                    error_chain(&error)
                ));
                None
            }
        };
        past.insert(index, PastPurge { purge, edges });
    }
    Ok(past.into_values())
}

fn format_history(past: &[PastPurge]) -> String {
    if past.is_empty() {
        return "no purges".to_owned();
    }
    let mut table = Table::default()
        .text_col("position")
        .text_col("id")
        .text_col("time")
        .text_col("token")
        .text_col("kind")
        .text_col("edges")
        .text_col("selectors");
    for PastPurge { purge, edges } in past {
        table.add_row([
            purge.position.to_string(),
            purge.id.clone(),
            purge.at.clone(),
            purge.by.clone(),
            if purge.soft { "soft" } else { "hard" }.to_owned(),
            edges.as_ref().map_or("unknown".to_owned(), format_delivery),
            format_scoped(&purge.selectors, purge.site.as_deref(), purge.except_immutable),
        ]);
    }
    table.to_string()
}

/// Formats the progress of a purge, for example `2 of 3, missing iad-1`.
fn format_delivery(edges: &Delivery) -> String {
    let missing: Vec<_> =
        edges.pending.iter().chain(&edges.lapsed).map(ToString::to_string).collect();
    let bound = if edges.partial { "at least " } else { "" };
    let count = format!("{} of {bound}{}", edges.acked, edges.total);
    if missing.is_empty() { count } else { format!("{count}, missing {}", missing.join(" ")) }
}

#[cfg(test)]
mod tests {
    use meridian_report::client::Client;
    use serde_json::{Value, json};

    use super::{fetch_history, format_history};
    use crate::scripted::{Reaction, Scripted, ok};

    fn entry(id: &str) -> Value {
        json!({"id": id, "position": id, "selectors": [{"url": "/a"}], "soft": true,
            "at": "2026-01-01T00:00:00Z", "by": "ops"})
    }

    fn page(ids: &[&str], next: Option<&str>) -> Reaction {
        let purges: Vec<_> = ids.iter().map(|id| entry(id)).collect();
        ok(json!({"purges": purges, "next": next}))
    }

    #[tokio::test]
    async fn follows_pages_and_shows_the_newest() {
        let mut view = entry("03");
        view["edges"] = json!({"total": 2, "acked": 1, "pending": ["iad-1"], "lapsed": []});
        view["delivery"] = json!([]);
        let gone = Reaction::Answer(404, "", json!({"code": "not_found", "detail": "gone"}));
        let reactions =
            [page(&["01", "02"], Some("02")), page(&["03"], None), ok(view), gone.clone()];
        let control = Scripted::start(reactions).await;
        let client = Client::new(control.url(), None).unwrap();
        let past = fetch_history(&client, Some("00"), 2).await.unwrap();
        let ids: Vec<_> = past.iter().map(|past| past.purge.id.as_str()).collect();
        assert_eq!(ids, ["02", "03"], "oldest first");
        let table = format_history(&past);
        assert!(table.contains("soft") && table.contains("url:/a"), "{table}");
        assert!(table.contains("1 of 2, missing iad-1") && table.contains("unknown"), "{table}");
        let requests = control.requests();
        let targets: Vec<_> = requests.iter().filter_map(|text| text.split(' ').nth(1)).collect();
        assert_eq!(targets[..2], ["/v1/purges?after=00", "/v1/purges?after=02"]);
        assert_eq!(targets.len(), 4, "{targets:?}");
    }

    #[tokio::test]
    async fn reports_an_empty_history() {
        let control = Scripted::start([page(&[], None)]).await;
        let client = Client::new(control.url(), None).unwrap();
        assert_eq!(format_history(&fetch_history(&client, None, 20).await.unwrap()), "no purges");
    }
}
