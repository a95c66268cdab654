//! The pages that visitors open, which a crawl misses if nothing links to them.

use meridian_control_wire::outage::{MAX_URLS, OutageQuery};
use meridian_control_wire::traffic::TopList;
use meridian_load::crawl::resolve_url;
use meridian_report::outage::EdgeApi as _;
use meridian_support::output::print_notice;
use url::Url;

use crate::commands::seed::target::SeededEdge;

/// A path that was requested less often may be one person's link.
const MIN_REQUESTS: u64 = 3;

/// The paths of the most requested HTML pages at the host of `site`. Top lists have no queries.
pub(super) async fn list_popular_pages(edges: &[SeededEdge], site: &Url) -> Vec<String> {
    let mut pages = Vec::new();
    for edge in edges {
        match fetch_pages(edge, site).await {
            Ok(paths) => pages.extend(paths),
            Err(cause) => {
                let name = &edge.address.name;
                print_notice(&format!("cannot add the most requested pages of {name}: {cause}"));
            }
        }
    }
    pages
}

async fn fetch_pages(edge: &SeededEdge, site: &Url) -> Result<Vec<String>, String> {
    let host = site.host_str().unwrap_or_default();
    let traffic = edge.admin.get_traffic(&format!("/v1/traffic?top={MAX_URLS}&minutes=0")).await?;
    let rows = traffic.top.get(&TopList::Requests).into_iter().flatten();
    let paths = rows
        .filter(|row| row.value.saturating_sub(row.error) >= MIN_REQUESTS)
        .filter_map(|row| row.name.strip_prefix(host).filter(|path| path.starts_with('/')));
    let paths = Vec::from_iter(paths.filter_map(|path| resolve_url(site, "/", path)));
    if paths.is_empty() {
        return Ok(paths);
    }
    let urls = paths.iter().map(|path| format!("http://{host}{path}")).collect();
    let query = OutageQuery { urls, any_query: true, ..OutageQuery::default() };
    let verdicts = edge.admin.post_query(&query).await.map_err(|error| error.to_string())?.urls;
    let pages =
        paths.into_iter().zip(verdicts).filter(|(_, verdict)| verdict.is_html == Some(true));
    Ok(pages.map(|(path, _)| path).collect())
}
