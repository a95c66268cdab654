//! `meridian load plan`: builds the options of a simulation from the command line.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use http::uri::{Authority, PathAndQuery};
use indicatif::ProgressBar;
use meridian_config::edge::{RangeFill, Site};
use meridian_config::load::load_site;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_edge::{CachePrediction, SiteModel};
use meridian_load::plan::caching::{Caching, SiteRules};
use meridian_load::plan::results::{Plan, Unit};
use meridian_load::plan::{MemoryList, MemorySize, Options, Scope, plan_capacity};
use meridian_load::policies::Policy;
use meridian_load::slices::Slicing;
use meridian_origin::media::content_type;
use meridian_support::error::CommandError;

use crate::cli::load::LoadPlanArgs;

/// The default of `--hit-ratio`.
const DEFAULT_GOAL: f64 = 0.9;

/// Runs the simulations that the output needs.
pub(super) fn build_plan(args: &LoadPlanArgs) -> Result<Plan, CommandError> {
    let site = args.site.as_deref().map(load_site).transpose()?;
    let site = site.map(|file| EdgeRules { model: SiteModel::new(&file.site), site: file.site });
    let needs_policies = args.lists_policies() || args.json || args.report.is_some();
    let join = |lists: &[MemoryList]| -> Vec<MemorySize> {
        lists.iter().flat_map(|list| list.sizes.iter().copied()).collect()
    };
    let scope = if args.json {
        Scope::Json
    } else if needs_policies || args.details || args.hit_ratio.is_some() {
        Scope::Details
    } else {
        Scope::Answer
    };
    let options = Options {
        traces: args.trace.clone(),
        policies: if needs_policies { args.policy.clone() } else { vec![Policy::Meridian] },
        memory: join(&args.memory),
        goal: args.hit_ratio.or(args.json.then_some(DEFAULT_GOAL)),
        scope,
        shares: args.regions.clone().unwrap_or_default(),
        edges: args.edges,
        shield: args.shield,
        disk: join(&args.disk),
        size: args.size.map(ByteSize::get),
        overhead: args.overhead.get(),
        max_requests: args.most.get(),
        ttl: args.ttl.map(HumanDuration::get),
        site: site.map(|site| -> Arc<dyn SiteRules> { Arc::new(site) }),
    };
    let spinner = ProgressBar::new_spinner(); // hidden unless standard error is a terminal
    spinner.enable_steady_tick(Duration::from_millis(100));
    let result = plan_capacity(&options, &|step| spinner.set_message(step));
    spinner.finish_and_clear();
    let result = result?;
    // `50,100` is a plausible list of object counts, but not of bytes.
    let ambiguity = args.memory.iter().chain(&args.disk).find_map(|list| list.ambiguity.clone());
    match ambiguity.filter(|_| result.unit == Unit::Bytes) {
        Some(cause) => Err(CommandError::Usage(cause)),
        None => Ok(result),
    }
}

/// Logs have no `Content-Type`. `None`: the extension does not show it, so it is taken for a page.
fn guess_content_type(path: &str) -> Option<HeaderValue> {
    let (_, extension) = path.rsplit_once('.')?;
    let is_program = ["asp", "aspx", "cgi", "php", "pl"].contains(&extension);
    let guess = content_type(path, b"", 0);
    (!is_program && guess != "application/octet-stream").then_some(guess)
}

/// The rules of a site, as an edge evaluates them.
struct EdgeRules {
    model: SiteModel,
    site: Site,
}

impl fmt::Debug for EdgeRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EdgeRules").finish_non_exhaustive()
    }
}

impl SiteRules for EdgeRules {
    fn predict(
        &self,
        host: Option<&Authority>,
        path: &PathAndQuery,
        max_age: Option<Duration>,
    ) -> Caching {
        let hosts = &self.site.hosts;
        let own = host.filter(|host| {
            hosts.is_empty() || hosts.iter().any(|pattern| pattern.matches(host.host()))
        });
        let url = own.and_then(|host| format!("https://{host}{path}").parse().ok());
        let url = url.unwrap_or_else(|| path.clone().into());
        let CachePrediction { mut key, ttl, stale_while_revalidate } =
            self.model.predict(&url, guess_content_type(path.path()).as_ref(), max_age);
        // Any other host is taken for another site with the same rules.
        if let Some(host) = host.filter(|_| own.is_none() || self.separates_hosts()) {
            key = format!("{host} {key}");
        }
        Caching { key, ttl, stale_while_revalidate }
    }

    fn separates_hosts(&self) -> bool {
        self.site.preserves_host() || !self.site.hosts.is_empty()
    }

    fn find_slicing(&self) -> Slicing {
        let size = self.site.slice_size.get();
        let skip = self.site.range_skip.get();
        let above = self.site.slice_above.map_or(Slicing::default().above, ByteSize::get);
        match self.site.effective_range_fill() {
            RangeFill::Auto => Slicing { above, size, skip },
            RangeFill::Whole => Slicing { above: u64::MAX, size, skip },
            RangeFill::Slices => Slicing { above: 0, size, skip },
            // Small slices come close to fetching only the range.
            RangeFill::Pass => Slicing { above: 0, size: 16 << 10, skip },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_for_pages_gives_other_files_no_ttl() {
        let site = "name = 'a'\norigins = []\n[[rule]]\nwhen.kind = ['page']\ndefault_ttl = '5m'\n\
                    [[rule]]\nwhen.kind = ['asset']\nttl = '1m'";
        let site: Site = toml::from_str(site).unwrap();
        let rules = EdgeRules { model: SiteModel::new(&site), site };
        let rows = [
            ("/", 300),
            ("/v1.2/about", 300),
            ("/index.php?file=a.png", 300),
            ("/a.html", 300),
            ("/a.png?v=2", 60),
            ("/a.json", 0),
        ];
        for (path, seconds) in rows {
            let ttl = rules.predict(None, &path.parse().unwrap(), None).ttl;
            assert_eq!(ttl, Some(Duration::from_secs(seconds)), "{path}");
        }
    }
}
