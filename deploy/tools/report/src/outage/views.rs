//! Which requests are page views. A view that begins with a redirect counts there, not at its page:
//! if the redirect fails, the client never requests the page.

use std::collections::BTreeMap;

use meridian_control_wire::outage::{Part, Reason, Verdict};

use crate::outage::steering::find_path;
use crate::outage::survey::{EdgeFindings, MAX_REDIRECTS};

const PAGE_EXTENSIONS: [&str; 8] = ["html", "htm", "xhtml", "php", "asp", "aspx", "jsp", "cgi"];

/// The region, site and path of a URL, and whether it is a page. Otherwise it is a redirect.
type StepId<'v> = (&'v str, Option<&'v str>, &'v str, bool);

/// The requests for a page, or for a redirect on the way to one.
#[derive(Debug, Default)]
struct Step<'v> {
    requests: u64,
    /// A redirect that has failed is a view without a request for its target.
    failed: u64,
    location: Option<&'v str>,
    /// The views that begin here.
    views: u64,
    /// How many of `requests` have been counted.
    counted: u64,
}

/// The default knows no redirects.
#[derive(Debug, Default)]
pub(super) struct PageViews<'v>(BTreeMap<StepId<'v>, Step<'v>>);

impl<'v> PageViews<'v> {
    /// Finds the redirects to pages in the top lists of `edges`.
    pub(super) fn from_top_lists(edges: &'v [EdgeFindings]) -> Self {
        let mut steps = BTreeMap::<_, Step<'_>>::new();
        for edge in edges {
            for (url, verdict) in edge.list.urls.iter().zip(&edge.verdicts) {
                let mut reads = url.requests;
                if verdict.is_file {
                    reads = reads.min(verdict.parts.iter().map(|part| part.requests).sum());
                }
                let others = verdict.parts.iter().filter(|part| !may_be_view(part));
                reads = reads.saturating_sub(others.map(|part| part.requests).sum());
                let step = steps.entry(identify_step(&edge.region, verdict)).or_default();
                step.requests += reads;
                step.failed += url.errors.min(reads);
                step.location = step.location.or(verdict.location.as_deref().map(find_path));
            }
        }
        let (mut pages, mut others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            steps.into_iter().partition(|((.., is_page), _)| *is_page);
        pages.values_mut().for_each(|page| page.views = page.requests);
        let mut views = Self(pages);
        for _ in 0..MAX_REDIRECTS {
            others = views.add_redirects(others);
        }
        views
    }

    /// Adds those of `steps` that lead to a known one, and moves their views. Returns the others.
    fn add_redirects(
        &mut self,
        steps: BTreeMap<StepId<'v>, Step<'v>>,
    ) -> BTreeMap<StepId<'v>, Step<'v>> {
        let mut others = BTreeMap::new();
        let mut by_target = BTreeMap::<_, Vec<_>>::new();
        for (id @ (region, site, ..), step) in steps {
            let Some(path) = step.location else { continue };
            let targets = [true, false].map(|is_page| (region, site, path, is_page));
            if let Some(target) = targets.into_iter().find(|target| self.0.contains_key(target)) {
                by_target.entry(target).or_default().push((id, step));
            } else {
                others.insert(id, step);
            }
        }
        for (target, redirects) in by_target {
            let Some(target) = self.0.get_mut(&target) else { continue };
            let sent: u64 = redirects.iter().map(|(_, step)| step.requests - step.failed).sum();
            // Not every client follows a redirect.
            let followed = sent.min(target.views);
            target.views -= followed;
            let mut counted = 0;
            for (id, mut step) in redirects {
                let own = take_share(&mut counted, step.requests - step.failed, sent, followed);
                step.views = own + step.failed;
                self.0.insert(id, step);
            }
        }
        others
    }

    /// The page views among the requests of `part`. `None`: they are not for a page.
    pub(super) fn count_views(
        &mut self,
        region: &'v str,
        verdict: &'v Verdict,
        part: &Part,
    ) -> Option<u64> {
        if !may_be_view(part) {
            return None;
        }
        match self.0.get_mut(&identify_step(region, verdict)).filter(|step| step.requests > 0) {
            Some(step) => {
                Some(take_share(&mut step.counted, part.requests, step.requests, step.views))
            }
            None => is_page(verdict).then_some(part.requests),
        }
    }
}

/// The share of `amount` for the next `count` of `total`. Rounding the running total `counted` keeps
/// the sum of all shares exact.
fn take_share(counted: &mut u64, count: u64, total: u64, amount: u64) -> u64 {
    let scale = |count: u64| u128::from(count) * u128::from(amount) / u128::from(total.max(1));
    let before = scale(*counted);
    *counted += count;
    u64::try_from(scale(*counted) - before).unwrap_or(u64::MAX)
}

pub(super) fn may_be_view(part: &Part) -> bool {
    part.reason != Reason::Method && !part.is_file
}

fn identify_step<'v>(region: &'v str, verdict: &'v Verdict) -> StepId<'v> {
    (region, verdict.site.as_deref(), find_path(&verdict.url), is_page(verdict))
}

/// If no edge has seen a response, the URL decides.
fn is_page(verdict: &Verdict) -> bool {
    verdict.is_html.unwrap_or_else(|| {
        let name = find_path(&verdict.url).rsplit('/').next().unwrap_or_default();
        let extension = name.rsplit_once('.').map(|(_, end)| end.to_ascii_lowercase());
        verdict.is_page || extension.is_none_or(|end| PAGE_EXTENSIONS.contains(&&*end))
    })
}
