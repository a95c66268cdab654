//! Builds the sites of a configuration in the form that requests use.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_config::edge::{Edge as EdgeConfig, Profile, Site as SiteConfig};
use meridian_config::violation::KeyPath;
use tracing::warn;

use crate::error::RunError;
use crate::functions::shelf::Shelf;
use crate::purge::control_lag::ControlLag;
use crate::site::counters::SiteCounters;
use crate::site::function::SiteFunction;
use crate::site::languages::SiteLanguages;
use crate::site::resilience::Resilience;
use crate::site::rules::SiteRules;
use crate::site::{self, RangeRules, Site, SiteControl, Sites};
use crate::store::encoder::Plan;
use crate::store::key::spelled;
use crate::tls::read_client_roots;
use crate::upstream::Upstream;

/// Builds the sites `wanted` for an edge with `config`. Existing sites keep their counters, and
/// those marked `true` are taken from `before` as they are.
pub(super) fn sites<'c>(
    config: &EdgeConfig,
    wanted: impl Iterator<Item = (&'c SiteConfig, bool)>,
    upstreams: &[Arc<Upstream>],
    cores: usize,
    control: Option<(&Arc<ControlLag>, bool)>,
    before: Option<&Sites>,
    shelf: &Arc<Shelf>,
) -> Result<Sites, RunError> {
    let spelled = |text: &str| spelled(text).into_owned();
    let known = before.iter().flat_map(|sites| sites.all());
    let known: HashMap<&str, _> = known.map(|site| (site.name.as_str(), site)).collect();
    let upstreams: HashMap<&str, _> = upstreams.iter().map(|one| (&*one.name, one)).collect();
    let ready = wanted.map(|(site, is_unchanged)| {
        let same = known.get(site.name.as_str()).copied();
        if let Some(same) = same.filter(|_| is_unchanged) {
            return Ok(Arc::clone(same));
        }
        let origin_names = site.ordered_origins();
        let origins = origin_names.iter().map(|name| {
            let found = upstreams.get(name.as_str()).copied();
            found.cloned().ok_or_else(|| RunError::Config {
                key: format!("site {}: origins", site.name),
                value: name.to_string(),
                rule: "must be the name of an [[origin]]",
            })
        });
        let counters = same.map_or_else(
            || (0..cores).map(|_| Arc::new(SiteCounters::of(site.name.as_str()))).collect(),
            |known| Arc::clone(&known.counters),
        );
        if same.is_none_or(|known| *known.config != *site) {
            log_warnings(site);
        }
        let ready = Site {
            name: site.name.to_string(),
            config: Box::new(site.clone()),
            policy: site::policy(site),
            https: site.https,
            hsts: site::hsts(site),
            client_roots: read_client_roots(site)?,
            preserve_host: site.preserve_host,
            default_host: site.default_host.as_ref().map(ToString::to_string),
            hosts: site.hosts.iter().map(ToString::to_string).collect(),
            interim: site.interim_responses.unwrap_or(site.profile == Profile::Rfc),
            upgrade: site.upgrade.iter().map(ToString::to_string).collect(),
            expose_surrogate_headers: site.expose_surrogate_headers,
            query: site.query.clone(),
            languages: SiteLanguages::new(&site.languages),
            ranges: RangeRules::of(site, config.cache.max_body.get()),
            compression: Plan::of(site),
            rules: SiteRules::new(&site.rule, &origin_names, spelled),
            access_rules: site::build_access_rules(site, same.map(|known| &**known)),
            security_headers: site::build_security_headers(site),
            function: site.function.as_ref().map(|function| {
                let (name, region) = (site.name.as_str(), &config.region);
                Box::new(SiteFunction::new(name, function, region, shelf, spelled))
            }),
            control: control.map(|(lag, held)| SiteControl::of(site, lag, held)),
            shows_cache_status: site.cache_status,
            shows_key: site.cache_status_key,
            shielded: site.shielded,
            origins: origins.collect::<Result<_, _>>()?,
            resilience: Resilience::of(site),
            counters,
        };
        Ok(Arc::new(ready))
    });
    Ok(Sites::new(ready.collect::<Result<_, RunError>>()?))
}

fn log_warnings(site: &SiteConfig) {
    for warning in site.warnings(&KeyPath::root(site.name.as_str())) {
        warn!(%warning, "check the configuration of this site");
    }
}
