//! Which requests are page views. A view that begins with a redirect counts there, not at its page:
//! if the redirect fails, the client never requests the page.

use std::collections::BTreeMap;

use meridian_control_wire::outage::{Part, Verdict};

use crate::outage::steering::find_path;
use crate::outage::survey::EdgeFindings;

const PAGE_EXTENSIONS: [&str; 8] = ["html", "htm", "xhtml", "php", "asp", "aspx", "jsp", "cgi"];

/// The region, site and path of a page.
type PageId<'v> = (&'v str, Option<&'v str>, &'v str);

#[derive(Debug, Default)]
struct PageRequests {
    all: u64,
    /// The requests for redirects to the page.
    redirected: u64,
    /// Those of `redirected` that have failed, and so are views without a request for the page.
    failed: u64,
    /// How many of `all` and of `redirected` have been counted.
    counted: (u64, u64),
}

/// The default knows no redirects.
#[derive(Debug, Default)]
pub(super) struct PageViews<'v>(BTreeMap<PageId<'v>, PageRequests>);

impl<'v> PageViews<'v> {
    /// Finds the redirects to pages in the top lists of `edges`.
    pub(super) fn from_top_lists(edges: &'v [EdgeFindings]) -> Self {
        let mut pages = BTreeMap::<_, PageRequests>::new();
        for edge in edges {
            for (url, verdict) in edge.list.urls.iter().zip(&edge.verdicts) {
                let Some(id) = find_page(&edge.region, verdict) else { continue };
                let writes = verdict.parts.iter().filter(|part| !is_read(part));
                let reads = url.requests.saturating_sub(writes.map(|part| part.requests).sum());
                let page = pages.entry(id).or_default();
                if is_page(verdict) {
                    page.all += reads;
                } else {
                    page.redirected += reads;
                    page.failed += url.errors.min(reads);
                }
            }
        }
        pages.retain(|_, page| page.all > 0);
        Self(pages)
    }

    /// The page views among the requests of `part`. `None`: they are not for a page.
    pub(super) fn count_views(
        &mut self,
        region: &'v str,
        verdict: &'v Verdict,
        part: &Part,
    ) -> Option<u64> {
        let id = find_page(region, verdict).filter(|_| is_read(part))?;
        let Some(page) = self.0.get_mut(&id) else {
            return is_page(verdict).then_some(part.requests);
        };
        // Not every client follows a redirect.
        let followed = (page.redirected - page.failed).min(page.all);
        let (views, requests, counted) = if is_page(verdict) {
            (page.all - followed, page.all, &mut page.counted.0)
        } else {
            (followed + page.failed, page.redirected, &mut page.counted.1)
        };
        // Rounding the running total keeps the sum of a page's parts exact.
        let scale =
            |count: u64| (u128::from(count) * u128::from(views)).checked_div(requests.into());
        let before = scale(*counted)?;
        *counted += part.requests;
        u64::try_from(scale(*counted)? - before).ok()
    }
}

fn is_read(part: &Part) -> bool {
    part.reason != "method"
}

/// The page of `verdict`, or the target of its redirect.
fn find_page<'v>(region: &'v str, verdict: &'v Verdict) -> Option<PageId<'v>> {
    let url = if is_page(verdict) { &verdict.url } else { verdict.location.as_ref()? };
    Some((region, verdict.site.as_deref(), find_path(url)))
}

/// If no edge has seen a response, the URL decides.
fn is_page(verdict: &Verdict) -> bool {
    verdict.is_html.unwrap_or_else(|| {
        let name = find_path(&verdict.url).rsplit('/').next().unwrap_or_default();
        let extension = name.rsplit_once('.').map(|(_, end)| end.to_ascii_lowercase());
        verdict.is_page || extension.is_none_or(|end| PAGE_EXTENSIONS.contains(&&*end))
    })
}
