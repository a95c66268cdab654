//! The site in the configuration of every edge.

use meridian_config::edge::Site as EdgeSite;
use meridian_config::site_function::Function;
use meridian_config::site_rule::SiteRule;

use crate::reachable::reachable;
use crate::up::addresses::address;
use crate::up::plan::{Planner, table};

impl Planner<'_> {
    pub(super) fn site(&self) -> EdgeSite {
        EdgeSite {
            default: true,
            profile: self.options.profile,
            default_host: self.options.preserve_host.then(|| address(reachable(self.ground.site))),
            rule: self.site_rules(),
            function: self.function(),
            ..table("name = \"default\"\norigins = [\"origin-1\"]")
        }
    }

    /// A site for https may have browsers refuse clear text for months. Here that would mean every program at
    /// `localhost`.
    fn site_rules(&self) -> Vec<SiteRule> {
        let rule = "name = \"local\"\nresponse_remove = [\"Strict-Transport-Security\"]";
        self.tls().map(|_| table(rule)).into_iter().collect()
    }

    /// The module that handles all requests, which the edges watch.
    fn function(&self) -> Option<Function> {
        let file = self.options.function.clone()?;
        Some(Function { file: Some(file), ..table("") })
    }
}
