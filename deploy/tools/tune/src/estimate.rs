//! Replays a visit against a site file, to find the rules that spare the origin. The visit is also the
//! evidence for those rules, so the result is an estimate, and no proof.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use http::header::COOKIE;
use meridian_config::load::parse_site;
use meridian_config::units::HumanDuration;
use meridian_edge::recording::{Exchange, replay_visit};
use meridian_support::error::CommandError;
use meridian_support::web_server::WebServer;

use crate::compare::{Evidence, Finding, is_comparable};
use crate::cookies::ScriptCookie;
use crate::file::{format_origin, format_site};
use crate::pages::list_purged;
use crate::rules::Plan;

/// The time until the next visitor, unless the TTL is short.
const MAX_GAP: Duration = Duration::from_secs(120);

pub(crate) struct Estimator<'e> {
    server: &'e WebServer,
    pub(crate) evidence: &'e Evidence,
    pub(crate) gap: Duration,
    /// The origin requests for each request of the visit, without any rule.
    pub(crate) default_costs: Vec<u8>,
}

/// The requests of a visit, less those that the origin gets for it. Guest checks can make it negative.
pub(crate) fn count_spared(costs: &[u8]) -> i64 {
    costs.iter().map(|cost| 1 - i64::from(*cost)).sum()
}

impl<'e> Estimator<'e> {
    pub(crate) fn new(
        server: &'e WebServer,
        ttl: HumanDuration,
        evidence: &'e Evidence,
    ) -> Result<Self, CommandError> {
        let gap = MAX_GAP.min(ttl.get() / 2);
        let mut estimator = Self { server, evidence, gap, default_costs: Vec::new() };
        estimator.default_costs = estimator.replay_file(&format_origin(server), gap)?;
        Ok(estimator)
    }

    /// The origin requests for each request of the next visitor.
    pub(crate) fn find_costs(&self, plan: &Plan<'_>) -> Result<Vec<u8>, CommandError> {
        self.replay_file(&format_site(self.server, plan), self.gap)
    }

    /// The result without any rule if visitors come so often that short and guessed TTLs suffice.
    pub(crate) fn count_spared_if_busy(&self) -> Result<i64, CommandError> {
        Ok(count_spared(&self.replay_file(&format_origin(self.server), self.gap / 10)?))
    }

    /// Adds the misses after the last visitor's writes. They do not count against a rule, which still
    /// serves the guests between two logins.
    pub(crate) fn add_purges(&self, mut costs: Vec<u8>) -> Vec<u8> {
        let mut purged = list_purged(self.evidence);
        for (cost, exchange) in costs.iter_mut().zip(&self.evidence.visit) {
            if purged.remove(&*exchange.target) {
                *cost = 1.max(*cost);
            }
        }
        costs
    }

    fn replay_file(&self, text: &str, gap: Duration) -> Result<Vec<u8>, CommandError> {
        let Evidence { visit, resources } = self.evidence;
        let site = parse_site(text, Path::new("the new site file"))?.site;
        let mut costs = replay_visit(&site, visit, gap);
        // The simulation takes for granted that a guest check passes. One that fails is repeated.
        for (cost, exchange) in costs.iter_mut().zip(visit).filter(|(cost, _)| **cost == 0) {
            let resource = resources.get(&exchange.target).filter(|_| is_comparable(exchange));
            let Some(resource) = resource.filter(|it| !it.matches(exchange)) else { continue };
            if resource.kind.is_static_asset() || resource.finding == Finding::Refused {
                let has_cookies = exchange.request_headers().contains_key(COOKIE);
                *cost = 1 + u8::from(has_cookies && resource.finding != Finding::Skipped);
            }
        }
        Ok(costs)
    }

    /// The `cookies` that are worth hiding. A page is cached only if all of its cookies are hidden,
    /// so each is judged by what is lost without it.
    pub(crate) fn select_cookies(
        &self,
        plan: &Plan<'_>,
        cookies: Vec<ScriptCookie>,
    ) -> Result<Vec<ScriptCookie>, CommandError> {
        if cookies.is_empty() {
            return Ok(cookies);
        }
        let mut best = Plan { hidden_cookies: cookies.clone(), ..plan.clone() };
        let max_spared = count_spared(&self.find_costs(&best)?);
        for cookie in cookies {
            let mut without = best.clone();
            without.hidden_cookies.retain(|other| other.name != cookie.name);
            if count_spared(&self.find_costs(&without)?) >= max_spared {
                best = without;
            }
        }
        Ok(best.hidden_cookies)
    }

    /// The requests that are hits only with the rules.
    pub(crate) fn list_gains(&self, costs: &[u8]) -> Vec<&'e Exchange> {
        let requests = self.evidence.visit.iter().zip(costs.iter().zip(&self.default_costs));
        let gains = requests.filter(|(_, (cost, old_cost))| **cost == 0 && **old_cost > 0);
        gains.map(|(exchange, _)| exchange).collect()
    }

    /// Removes the patterns and rules that gain no hit.
    pub(crate) fn remove_useless(&self, plan: &mut Plan<'_>) -> Result<(), CommandError> {
        let gains = self.list_gains(&self.find_costs(plan)?);
        let gains: HashSet<&str> = gains.into_iter().map(|exchange| &*exchange.target).collect();
        for rule in &mut plan.rules {
            rule.patterns.retain(|_, targets| targets.iter().any(|target| gains.contains(target)));
        }
        plan.rules.retain(|rule| !rule.patterns.is_empty());
        Ok(())
    }
}
