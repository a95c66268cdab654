//! Builds the sites of a configuration in the form that requests use.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use http::HeaderName;
use meridian_config::edge::site_value::{default_site, stored_site_from_json};
use meridian_config::edge::{Edge as EdgeConfig, Profile, Site as SiteConfig};
use meridian_config::load;
use meridian_config::origin_url::OriginRef;
use meridian_config::units::HumanDuration;
use meridian_config::violation::KeyPath;
use meridian_control_wire::dialect::TAG_HEADERS;
use serde_json::Value;
use tracing::warn;

use crate::error::RunError;
use crate::functions::shelf::Shelf;
use crate::http::destination::normalize_path;
use crate::purge::control_lag::ControlLag;
use crate::site::counters::SiteCounters;
use crate::site::forward_auth::SiteAuth;
use crate::site::function::SiteFunction;
use crate::site::languages::SiteLanguages;
use crate::site::resilience::Resilience;
use crate::site::routes::build_routes;
use crate::site::rules::SiteRules;
use crate::site::stage::Stage;
use crate::site::traffic::of_site::SiteTraffic;
use crate::site::{self, RangeRules, Site, SiteControl, Sites};
use crate::state::Edge;
use crate::store::encoder::Plan;
use crate::sys::clock::SharedClock;
use crate::tls::{read_client_roots, since_1970};
use crate::upstream::Upstream;
use crate::upstream::networks::AllowedNetworks;

/// The sites that have the version of a rollout, by name. One without a base returns to the site in the file.
pub(super) type Stages = BTreeMap<String, Stage<SiteConfig>>;

/// What sites are built from.
pub(super) struct Builder<'b> {
    /// The edge's own configuration, without the sites of the control plane.
    pub(super) file: &'b EdgeConfig,
    pub(super) upstreams: &'b [Arc<Upstream>],
    pub(super) cores: usize,
    pub(super) clock: &'b SharedClock,
    pub(super) control: Option<(&'b Arc<ControlLag>, bool)>,
    /// The sites so far, whose counters and origins go on.
    pub(super) before: Option<&'b Sites>,
    pub(super) shelf: &'b Arc<Shelf>,
    pub(super) stages: &'b Stages,
}

impl Builder<'_> {
    /// Builds the sites `wanted`. Those marked `true` are taken from `before` as they are.
    pub(super) fn build_sites<'c>(
        &self,
        wanted: impl Iterator<Item = (&'c SiteConfig, bool)>,
    ) -> Result<Sites, RunError> {
        let upstreams = self.upstreams.iter().map(|one| (&*one.name, one)).collect();
        let of_file: HashMap<_, _> = self.file.site.iter().map(|site| (&site.name, site)).collect();
        let ready = wanted.map(|(site, is_unchanged)| {
            let same = self.before.and_then(|sites| sites.named(site.name.as_str()));
            if let Some(same) = same.filter(|_| is_unchanged) {
                return Ok(Arc::clone(same));
            }
            let of_file = of_file.get(&site.name).copied();
            let build = |site: &SiteConfig| {
                let origins = self.build_origins(site, of_file == Some(site), same, &upstreams)?;
                self.build_site(site, origins, same)
            };
            let mut built = build(site)?;
            let external = site
                .fetch_origins()
                .iter()
                .map(|origin| self.build_external(&built, origin, of_file == Some(site), same));
            built.external = external.collect::<Result<_, _>>()?;
            if let Some(Stage { id, uses_shields, base }) = self.stages.get(site.name.as_str()) {
                let base = base.as_ref().or(of_file).map(build).transpose()?.map(Arc::new);
                built.stage = Some(Stage { id: *id, uses_shields: *uses_shields, base });
            }
            Ok(Arc::new(built))
        });
        Ok(Sites::new(ready.collect::<Result<_, RunError>>()?))
    }

    /// One of [`Site::external`]. It shares the purges and counters of `site`, but no setting that is meant for the
    /// site's own origins. `same` is that site so far.
    fn build_external(
        &self,
        site: &Site,
        origin: &OriginRef,
        is_of_file: bool,
        same: Option<&Arc<Site>>,
    ) -> Result<Arc<Site>, RunError> {
        let own = &site.config;
        let config = SiteConfig {
            origin: Some(origin.clone()),
            shielded: false,
            stale_if_error: Some(HumanDuration::secs(0)),
            stale_if_disconnected: Some(HumanDuration::secs(0)),
            upstream: own.upstream.clone(),
            disk: own.disk,
            cache_status: own.cache_status,
            control_loss: own.control_loss,
            max_control_lag: own.max_control_lag,
            ..default_site(own.name.clone())
        };
        let same = same
            .and_then(|same| same.external.iter().find(|one| one.config.origin == config.origin));
        let origins = match own
            .ordered_origins()
            .into_iter()
            .zip(&site.origins)
            .find(|(name, _)| *name == origin)
        {
            Some((_, shared)) => vec![Arc::clone(shared)],
            None => self.build_origins(&config, is_of_file, same, &HashMap::new())?,
        };
        let (counters, traffic) = (Arc::clone(&site.counters), Arc::clone(&site.traffic));
        Ok(Arc::new(Site { counters, traffic, ..self.build_site(&config, origins, same)? }))
    }

    /// An origin of the site whose settings stay the same keeps its connections and breaker.
    fn build_origins(
        &self,
        site: &SiteConfig,
        is_of_file: bool,
        same: Option<&Arc<Site>>,
        of_edge: &HashMap<&str, &Arc<Upstream>>,
    ) -> Result<Vec<Arc<Upstream>>, RunError> {
        let known = same.map(|same| (same, same.config.ordered_origins()));
        let origins = site.ordered_origins().into_iter().map(|name| {
            let Some(config) = site.find_upstream(name) else {
                return of_edge.get(name.as_str()).copied().cloned().ok_or_else(|| {
                    RunError::Config {
                        key: format!("site {}: origins", site.name),
                        value: name.to_string(),
                        rule: "must be the name of an [[origin]]",
                    }
                });
            };
            let allowed = (!is_of_file).then(|| AllowedNetworks::of(self.file));
            let before = known.as_ref().and_then(|(same, names)| {
                let upstream = same.origins.get(names.iter().position(|known| *known == name)?)?;
                Some((upstream, same.config.find_upstream(name)?))
            });
            match before {
                Some((upstream, old)) if old == config && upstream.allowed == allowed => {
                    Ok(Arc::clone(upstream))
                }
                before => {
                    let known = before.map(|(upstream, _)| &**upstream);
                    Upstream::of_site(
                        site.name.as_str(),
                        name.as_str(),
                        &config,
                        allowed,
                        self.cores,
                        self.clock,
                        known,
                    )
                }
            }
        });
        origins.collect()
    }

    fn build_site(
        &self,
        site: &SiteConfig,
        origins: Vec<Arc<Upstream>>,
        same: Option<&Arc<Site>>,
    ) -> Result<Site, RunError> {
        let Self { file: config, cores, control, shelf, .. } = *self;
        let spelled = |text: &str| normalize_path(text).into_owned();
        let counters = same.map_or_else(
            || (0..cores).map(|_| Arc::new(SiteCounters::of(site.name.as_str()))).collect(),
            |known| Arc::clone(&known.counters),
        );
        if same.is_none_or(|known| *known.config != *site) {
            log_warnings(site);
        }
        let names = site.tag_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok());
        let access_rules = site::build_access_rules(site, same.map(|known| &**known));
        Ok(Site {
            name: site.name.to_string(),
            config: Box::new(site.clone()),
            policy: site::policy(site),
            https: site.https,
            hsts: site::hsts(site),
            client_roots: read_client_roots(site)?,
            preserve_host: site.preserves_host(),
            default_host: site.default_host.as_ref().map(ToString::to_string),
            interim: site.interim_responses.unwrap_or(site.profile == Profile::Rfc),
            upgrade: site.upgrade.iter().map(ToString::to_string).collect(),
            expose_surrogate_headers: site.expose_surrogate_headers,
            tag_headers: names.filter(|name| !TAG_HEADERS.contains(&name.as_str())).collect(),
            query: site.query.clone(),
            languages: SiteLanguages::new(&site.languages),
            ranges: RangeRules::of(site, config.cache.max_body.get()),
            compression: Plan::of(site),
            rules: SiteRules::new(&site.rule, &site.ordered_origins(), spelled),
            gated_rules: site::list_gated_rules(site, &access_rules),
            access_rules,
            security_headers: site::build_security_headers(site),
            function: site.function.as_ref().map(|function| {
                let (name, region) = (site.name.as_str(), &config.region);
                Box::new(SiteFunction::new(name, function, region, shelf, spelled))
            }),
            external: Box::default(),
            control: control.map(|(lag, held)| SiteControl::of(site, lag, held)),
            shows_cache_status: site.cache_status,
            shows_key: site.cache_status_key,
            shielded: site.shielded,
            auth: SiteAuth::new(site, &origins),
            routes: build_routes(site, &origins),
            origins,
            resilience: Resilience::of(site),
            counters,
            stage: None,
            retired: OnceLock::new(),
            traffic: same.map_or_else(
                || Arc::new(SiteTraffic::new(since_1970(self.clock.now().wall).as_secs())),
                |known| Arc::clone(&known.traffic),
            ),
        })
    }
}

/// Validates and builds a site for a trial. It shares no state with the running one, and never
/// serves a request. Blocks.
pub(crate) fn build_proposed_site(
    edge: &Edge,
    mut file: EdgeConfig,
    name: &str,
    value: &Value,
) -> Result<Arc<Site>, String> {
    let mut site = stored_site_from_json(name, value).map_err(|found| found.to_string())?;
    site.function = None;
    file.site.retain(|other| other.name != site.name && !(other.default && site.default));
    file.site.push(site.clone());
    load::check_with_stored_sites(&file, name).map_err(|found| found.to_string())?;
    let (settings, shelf) = (edge.settings(), &edge.functions.shelf);
    let (file, upstreams, clock) = (&file, &*settings.upstreams, &edge.clock);
    let stages = &Stages::new();
    let builder =
        Builder { file, upstreams, cores: 1, clock, control: None, before: None, shelf, stages };
    let sites = builder.build_sites([(&site, false)].into_iter()).map_err(|it| it.to_string())?;
    sites.named(name).cloned().ok_or_else(|| format!("the site must be named {name}"))
}

fn log_warnings(site: &SiteConfig) {
    for warning in site.warnings(&KeyPath::root(site.name.as_str())) {
        warn!(%warning, "check the configuration of this site");
    }
}
