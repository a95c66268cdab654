//! `meridian load plan`: builds the options of a simulation from the command line.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_config::load::load_site;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_edge::{CachePrediction, SiteModel};
use meridian_load::plan::caching::{Caching, SiteRules};
use meridian_load::plan::results::{Plan, Unit};
use meridian_load::plan::{MemoryList, MemorySize, Options, plan_capacity};
use meridian_load::policies::Policy;

use crate::cli::load::LoadPlanArgs;
use crate::error::CommandError;

/// Runs the simulations that the output needs.
pub(super) fn build_plan(args: &LoadPlanArgs) -> Result<Plan, CommandError> {
    let site = args.site.as_deref().map(load_site).transpose()?;
    let site = site.map(|file| EdgeRules(SiteModel::new(&file.site)));
    let needs_policies = args.lists_policies() || args.json || args.report.is_some();
    let join = |lists: &[MemoryList]| -> Vec<MemorySize> {
        lists.iter().flat_map(|list| list.sizes.iter().copied()).collect()
    };
    let result = plan_capacity(&Options {
        traces: args.trace.clone(),
        policies: if needs_policies { args.policy.clone() } else { vec![Policy::Meridian] },
        memory: join(&args.memory),
        goal: args.hit_ratio,
        shares: args.regions.clone().unwrap_or_default(),
        edges: args.edges,
        shield: args.shield,
        disk: join(&args.disk),
        size: args.size.map(ByteSize::get),
        overhead: args.overhead.get(),
        max_requests: args.most.get(),
        ttl: args.ttl.map(HumanDuration::get),
        site: site.map(|site| -> Arc<dyn SiteRules> { Arc::new(site) }),
    })?;
    // `50,100` is a plausible list of object counts, but not of bytes.
    let ambiguity = args.memory.iter().chain(&args.disk).find_map(|list| list.ambiguity.clone());
    match ambiguity.filter(|_| result.unit == Unit::Bytes) {
        Some(cause) => Err(CommandError::Usage(cause)),
        None => Ok(result),
    }
}

/// The rules of a site, as an edge evaluates them.
struct EdgeRules(SiteModel);

impl fmt::Debug for EdgeRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EdgeRules").finish_non_exhaustive()
    }
}

impl SiteRules for EdgeRules {
    fn predict(&self, path: &PathAndQuery, max_age: Option<Duration>) -> Caching {
        let CachePrediction { key, ttl, stale_while_revalidate } =
            self.0.predict(&path.clone().into(), max_age);
        Caching { key, ttl, stale_while_revalidate }
    }
}
