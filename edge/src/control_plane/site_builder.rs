//! Compiles the sites of a configuration into their runtime form.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use meridian_config::edge::site_json::{default_site, stored_site_from_json};
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::load;
use meridian_config::origin_url::OriginRef;
use meridian_config::units::HumanDuration;
use meridian_config::violation::KeyPath;
use meridian_edge_base::error::RunError;
use meridian_edge_base::message::destination::normalize_path;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_cache::purge::control_lag::ControlLag;
use meridian_edge_proxy::function_runtime::code_store::CodeStore;
use meridian_edge_proxy::site::function::SiteFunction;
use meridian_edge_proxy::site::stage::RolloutStage;
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::tls::{read_client_roots, unix_time};
use meridian_edge_proxy::traffic::counters::SiteCounters;
use meridian_edge_proxy::traffic::site_traffic::SiteTraffic;
use meridian_edge_site::compiled::{CompiledSite, SiteLagPolicy};
use meridian_edge_site::fingerprint::EdgeOrigins;
use meridian_edge_upstream::networks::AllowedNetworks;
use meridian_edge_upstream::server::Upstream;
use serde_json::Value;
use tracing::warn;

/// The sites in a staged rollout, by name. A stage without a `base` falls back to the site in the
/// config file.
pub(super) type Stages = BTreeMap<String, RolloutStage<SiteConfig>>;

/// The sites of the control plane, by name. Each takes several kilobytes, so the running site shares it.
pub(super) type ManagedSites = BTreeMap<String, Arc<SiteConfig>>;

/// The inputs for building sites.
pub(super) struct SiteBuilder<'b> {
    /// The edge's own configuration, without the sites of the control plane.
    pub(super) file: &'b EdgeConfig,
    pub(super) managed: &'b ManagedSites,
    pub(super) upstreams: &'b [Arc<Upstream>],
    pub(super) cores: usize,
    pub(super) clock: &'b SharedClock,
    pub(super) control: Option<(&'b Arc<ControlLag>, bool)>,
    /// The running sites, whose counters and origins are carried over.
    pub(super) previous: Option<&'b Sites>,
    pub(super) code_store: &'b Arc<CodeStore>,
    pub(super) stages: &'b Stages,
}

impl SiteBuilder<'_> {
    /// Builds the sites in `configs`. Those marked `true` are reused unchanged from `previous`.
    pub(super) fn build_sites<'c>(
        &self,
        configs: impl Iterator<Item = (&'c SiteConfig, bool)>,
    ) -> Result<Sites, RunError> {
        let upstreams = self.upstreams.iter().map(|entry| (&*entry.name, entry)).collect();
        let edge_origins = index_origins(self.file);
        let file_sites: HashMap<_, _> =
            self.file.site.iter().map(|site| (&site.name, site)).collect();
        let results = configs.map(|(site, is_unchanged)| {
            let old_site = self.previous.and_then(|sites| sites.by_name(site.name.as_str()));
            if let Some(old_site) = old_site.filter(|_| is_unchanged) {
                return Ok(Arc::clone(old_site));
            }
            let file_site = file_sites.get(&site.name).copied();
            let build = |site: &SiteConfig| {
                let origins =
                    self.build_origins(site, file_site == Some(site), old_site, &upstreams)?;
                self.build_site(site, origins, &edge_origins, old_site)
            };
            let mut built = build(site)?;
            let external = site.fetch_origins().iter().map(|origin| {
                self.build_external(&built, origin, file_site == Some(site), old_site)
            });
            built.external = external.collect::<Result<_, _>>()?;
            if let Some(RolloutStage { id, uses_shields, base }) =
                self.stages.get(site.name.as_str())
            {
                let base = base.as_ref().or(file_site).map(build).transpose()?.map(Arc::new);
                built.stage = Some(RolloutStage { id: *id, uses_shields: *uses_shields, base });
            }
            Ok(Arc::new(built))
        });
        Ok(Sites::new(results.collect::<Result<_, RunError>>()?))
    }

    /// Builds one of [`Site::external`]. It shares the purges and counters of `site`, but no
    /// setting that is meant for the site's own origins. `old_site` is the running version of that
    /// site.
    fn build_external(
        &self,
        site: &Site,
        origin: &OriginRef,
        is_from_file: bool,
        old_site: Option<&Arc<Site>>,
    ) -> Result<Arc<Site>, RunError> {
        let parent = &site.config;
        let config = SiteConfig {
            origin: Some(origin.clone()),
            shielded: false,
            stale_if_error: Some(HumanDuration::secs(0)),
            stale_if_disconnected: Some(HumanDuration::secs(0)),
            upstream: parent.upstream.clone(),
            disk: parent.disk,
            cache_status: parent.cache_status,
            control_loss: parent.control_loss,
            max_control_lag: parent.max_control_lag,
            ..default_site(parent.name.clone())
        };
        let old_site = old_site.and_then(|old_site| {
            old_site.external.iter().find(|entry| entry.config.origin == config.origin)
        });
        let origins = match parent
            .ordered_origins()
            .into_iter()
            .zip(&site.origins)
            .find(|(name, _)| *name == origin)
        {
            Some((_, shared)) => vec![Arc::clone(shared)],
            None => self.build_origins(&config, is_from_file, old_site, &HashMap::new())?,
        };
        let counters = Arc::clone(&site.counters);
        let traffic = Arc::clone(&site.traffic);
        let built = self.build_site(&config, origins, &EdgeOrigins::new(), old_site)?;
        Ok(Arc::new(Site { counters, traffic, ..built }))
    }

    /// Builds the origins of `site`. An origin whose settings are unchanged keeps its connections
    /// and circuit breaker.
    fn build_origins(
        &self,
        site: &SiteConfig,
        is_from_file: bool,
        old_site: Option<&Arc<Site>>,
        edge_origins: &HashMap<&str, &Arc<Upstream>>,
    ) -> Result<Vec<Arc<Upstream>>, RunError> {
        let existing = old_site.map(|old_site| (old_site, old_site.config.ordered_origins()));
        let origins = site.ordered_origins().into_iter().map(|name| {
            let Some(config) = site.find_upstream(name) else {
                return edge_origins.get(name.as_str()).copied().cloned().ok_or_else(|| {
                    RunError::Config {
                        key: format!("site {}: origins", site.name),
                        value: name.to_string(),
                        rule: "must be the name of an [[origin]]",
                    }
                });
            };
            // Parsing has rejected it already. This guards against another way to get a site here.
            if name.as_directory().is_some() && !is_from_file {
                return Err(RunError::Config {
                    key: format!("site {}: origins", site.name),
                    value: name.to_string(),
                    rule: "can be a directory only in the files of the edge",
                });
            }
            let allowed = (!is_from_file).then(|| AllowedNetworks::from_config(self.file));
            let previous = existing.as_ref().and_then(|(old_site, names)| {
                let upstream =
                    old_site.origins.get(names.iter().position(|existing| *existing == name)?)?;
                Some((upstream, old_site.config.find_upstream(name)?))
            });
            match previous {
                Some((upstream, old)) if old == config && upstream.allowed == allowed => {
                    Ok(Arc::clone(upstream))
                }
                previous => {
                    let existing = previous.map(|(upstream, _)| &**upstream);
                    Upstream::for_site(
                        site.name.as_str(),
                        name.as_str(),
                        &config,
                        allowed,
                        self.cores,
                        self.clock,
                        existing,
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
        edge_origins: &EdgeOrigins<'_>,
        old_site: Option<&Arc<Site>>,
    ) -> Result<Site, RunError> {
        let Self { file: config, cores, control, code_store, .. } = *self;
        let normalize = |text: &str| normalize_path(text).into_owned();
        let counters = old_site.map_or_else(
            || (0..cores).map(|_| Arc::new(SiteCounters::new(site.name.as_str()))).collect(),
            |existing| Arc::clone(&existing.counters),
        );
        if old_site.is_none_or(|existing| *existing.config != *site) {
            log_warnings(site);
        }
        let shared =
            self.managed.get(site.name.as_str()).filter(|managed| managed.as_ref() == site);
        let mut compiled = CompiledSite::new(
            &shared.map_or_else(|| Arc::new(site.clone()), Arc::clone),
            origins,
            edge_origins,
            config.cache.max_body.get(),
            old_site.map(|old| &old.compiled),
        );
        compiled.control = control
            .map(|(lag, force_fail_closed)| SiteLagPolicy::new(site, lag, force_fail_closed));
        Ok(Site {
            compiled,
            client_roots: read_client_roots(site)?,
            function: site.function.as_ref().map(|function| {
                let name = site.name.as_str();
                let region = &config.region;
                Box::new(SiteFunction::new(name, function, region, code_store, normalize))
            }),
            external: Box::default(),
            counters,
            stage: None,
            guest_checks: Default::default(),
            retired: OnceLock::new(),
            traffic: old_site.map_or_else(
                || Arc::new(SiteTraffic::new(unix_time(self.clock.now().wall).as_secs())),
                |existing| Arc::clone(&existing.traffic),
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
    let mut site =
        stored_site_from_json(name, value).map_err(|violations| violations.to_string())?;
    site.function = None;
    file.site.retain(|other| other.name != site.name && !(other.default && site.default));
    file.site.push(site.clone());
    load::check_with_stored_sites(&file, name).map_err(|violations| violations.to_string())?;
    let settings = edge.settings();
    let code_store = &edge.functions.code_store;
    let file = &file;
    let upstreams = &*settings.upstreams;
    let clock = &edge.clock;
    let stages = &Stages::new();
    let builder = SiteBuilder {
        file,
        managed: &ManagedSites::new(),
        upstreams,
        cores: 1,
        clock,
        control: None,
        previous: None,
        code_store,
        stages,
    };
    let sites =
        builder.build_sites([(&site, false)].into_iter()).map_err(|error| error.to_string())?;
    sites.by_name(name).cloned().ok_or_else(|| format!("the site must be named {name}"))
}

pub(super) fn index_origins(file: &EdgeConfig) -> EdgeOrigins<'_> {
    file.origin.iter().map(|origin| (origin.name.as_str(), origin)).collect()
}

fn log_warnings(site: &SiteConfig) {
    for warning in site.warnings(&KeyPath::root(site.name.as_str())) {
        warn!(%warning, "check the configuration of this site");
    }
}
