//! Predicts whether a site of the control plane would be accepted, and what it would purge.

use meridian_config::edge::site_json::without_defaults;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::reload::diff_config;
use meridian_control_tls::encrypted_sites::decrypt_secrets;
use meridian_control_tls::redacted_sites::restore;
use meridian_control_wire::site_change::{DroppedPaths, SitePreview};
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::site::Sites;
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::{Depth, Outdated};
use serde_json::Value;

use crate::control_plane::site_builder::{ManagedSites, SiteBuilder, Stages};
use crate::control_plane::site_updates::draft::Draft;
use crate::control_plane::site_updates::{SITE_PREFIX, SiteRegistry, SiteUpdateError};

impl SiteRegistry {
    /// Blocks.
    ///
    /// # Errors
    /// If this edge would reject the site, or cannot resolve its secrets.
    pub(crate) fn preview_site(
        &self,
        edge: &Edge,
        name: &str,
        mut value: Value,
    ) -> Result<SitePreview, String> {
        self.edit(edge, |draft| {
            let base = draft.stages.get(name).and_then(|stage| stage.base.as_ref());
            let stored = base.or(draft.find_site(name)).map(without_defaults);
            restore(&mut value, stored.as_slice()).map_err(|error| error.to_string())?;
            draft.preview_site(name, &value).map_err(describe_rejection)
        })
    }

    /// What this edge would purge if the control plane removed the site `name`. Blocks.
    pub(crate) fn preview_removal(&self, edge: &Edge, name: &str) -> Option<DroppedPaths> {
        self.edit(edge, |draft| draft.find_outdated(name, None, Depth::Content).into_paths(name))
    }
}

/// Names the keys as in a site file, with one violation in each line.
fn describe_rejection(error: SiteUpdateError) -> String {
    let SiteUpdateError::Violations(violations) = error else { return error.to_string() };
    let lines = violations.into_iter().map(|mut violation| {
        if let Some((_, key)) =
            violation.key.split_once("].").filter(|(at, _)| at.starts_with("site["))
        {
            violation.key = key.to_owned();
        }
        violation.file.clear();
        violation.to_string().trim_start_matches(": ").to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

impl Draft<'_> {
    fn preview_site(&self, name: &str, value: &Value) -> Result<SitePreview, SiteUpdateError> {
        let value = decrypt_secrets(self.edge.secrets.keyring(), name, value)?;
        let site = self.registry.parse_site(name, &value)?;
        self.check_change(&format!("{SITE_PREFIX}{name}"), name, Some(&site))?;
        let built = self.build_alone(&site)?;
        // Writing a site aborts its rollout.
        let depth = if self.stages.contains_key(name) { Depth::All } else { Depth::Content };
        let mut outdated = self.find_outdated(name, Some(&site), depth);
        if self.live.by_name(name).is_some() && self.edge.purger.hosts.is_outdated(&site, self.live)
        {
            outdated.merge(Outdated::for_moved_host());
        }
        if site.rule.iter().any(|rule| rule.origin.is_some())
            && let Some(built) = built.by_name(name)
        {
            built.fingerprint.add_routes(&mut outdated);
        }
        let dropped = outdated.into_paths(name);
        Ok(SitePreview { changed: self.list_changed_keys(name, site), dropped })
    }

    /// Builds `site` without touching the running one. Only this shows some errors, such as in
    /// certificates.
    fn build_alone(&self, site: &SiteConfig) -> Result<Sites, RunError> {
        let site = SiteConfig { function: None, ..site.clone() };
        let settings = self.edge.settings();
        let builder = SiteBuilder {
            file: self.file,
            managed: &ManagedSites::new(),
            upstreams: &settings.upstreams,
            cores: 1,
            clock: &self.edge.clock,
            control: None,
            previous: None,
            code_store: &self.registry.code_store,
            stages: &Stages::new(),
        };
        builder.build_sites([(&site, false)].into_iter())
    }

    /// As a reload names them.
    fn list_changed_keys(&self, name: &str, site: SiteConfig) -> Vec<String> {
        let mut before = self.registry.stripped.lock().clone();
        before.site = Vec::from_iter(self.find_site(name).cloned());
        let after = EdgeConfig { site: vec![site], ..before.clone() };
        diff_config(&before, after).map(|changes| changes.applied).unwrap_or_default()
    }
}
