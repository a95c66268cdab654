//! Replays a visit against a site file, to find the rules that gain hits. The visit is also the
//! evidence for those rules, so the result is an estimate, and no proof.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use meridian_config::load::parse_site;
use meridian_config::units::HumanDuration;
use meridian_edge::recording::{Exchange, replay_visit};

use crate::commands::tune::compare::Evidence;
use crate::commands::tune::cookies::ScriptCookie;
use crate::commands::tune::file::{format_origin, format_site};
use crate::commands::tune::rules::Plan;
use crate::commands::up::web_server::WebServer;
use crate::error::CommandError;

/// The time until the next visitor, unless the TTL is short.
const MAX_GAP: Duration = Duration::from_secs(120);

pub(super) struct Estimator<'e> {
    server: &'e WebServer,
    pub(super) evidence: &'e Evidence,
    pub(super) gap: Duration,
    /// Whether each request of the visit is a hit without any rule.
    pub(super) default_hits: Vec<bool>,
}

pub(super) fn count_hits(hits: &[bool]) -> usize {
    hits.iter().filter(|is_hit| **is_hit).count()
}

impl<'e> Estimator<'e> {
    pub(super) fn new(
        server: &'e WebServer,
        ttl: HumanDuration,
        evidence: &'e Evidence,
    ) -> Result<Self, CommandError> {
        let gap = MAX_GAP.min(ttl.get() / 2);
        let mut estimator = Self { server, evidence, gap, default_hits: Vec::new() };
        estimator.default_hits = estimator.replay_file(&format_origin(server), gap)?;
        Ok(estimator)
    }

    /// Whether each request of the visit is a hit for the next visitor.
    pub(super) fn find_hits(&self, plan: &Plan<'_>) -> Result<Vec<bool>, CommandError> {
        self.replay_file(&format_site(self.server, plan), self.gap)
    }

    /// The hits without any rule if visitors come so often that short and guessed TTLs suffice.
    pub(super) fn count_busy_hits(&self) -> Result<usize, CommandError> {
        Ok(count_hits(&self.replay_file(&format_origin(self.server), self.gap / 10)?))
    }

    fn replay_file(&self, text: &str, gap: Duration) -> Result<Vec<bool>, CommandError> {
        let Evidence { visit, resources } = self.evidence;
        let site = parse_site(text, Path::new("the new site file"))?.site;
        let mut hits = replay_visit(&site, visit, gap);
        // The simulation takes for granted that an asset passes its guest check.
        for (is_hit, exchange) in hits.iter_mut().zip(visit) {
            let asset = resources.get(&exchange.target).filter(|it| it.kind.is_static_asset());
            *is_hit &= asset.is_none_or(|asset| asset.matches(exchange));
        }
        Ok(hits)
    }

    /// The `cookies` that are worth hiding. A page is cached only if all of its cookies are hidden,
    /// so each is judged by what is lost without it.
    pub(super) fn select_cookies(
        &self,
        plan: &Plan<'_>,
        cookies: Vec<ScriptCookie>,
    ) -> Result<Vec<ScriptCookie>, CommandError> {
        if cookies.is_empty() {
            return Ok(cookies);
        }
        let mut best = Plan { hidden_cookies: cookies.clone(), ..plan.clone() };
        let max_hits = count_hits(&self.find_hits(&best)?);
        for cookie in cookies {
            let mut without = best.clone();
            without.hidden_cookies.retain(|other| other.name != cookie.name);
            if count_hits(&self.find_hits(&without)?) >= max_hits {
                best = without;
            }
        }
        Ok(best.hidden_cookies)
    }

    /// The requests that are hits only with the rules.
    pub(super) fn list_gains(&self, hits: &[bool]) -> Vec<&'e Exchange> {
        let requests = self.evidence.visit.iter().zip(hits.iter().zip(&self.default_hits));
        let gains = requests.filter(|(_, (is_hit, was_hit))| **is_hit && !**was_hit);
        gains.map(|(exchange, _)| exchange).collect()
    }

    /// Removes the patterns and rules that gain no hit.
    pub(super) fn remove_useless(&self, plan: &mut Plan<'_>) -> Result<(), CommandError> {
        let gains = self.list_gains(&self.find_hits(plan)?);
        let gains: HashSet<&str> = gains.into_iter().map(|exchange| &*exchange.target).collect();
        for rule in &mut plan.rules {
            rule.patterns.retain(|_, targets| targets.iter().any(|target| gains.contains(target)));
        }
        plan.rules.retain(|rule| !rule.patterns.is_empty());
        Ok(())
    }
}
