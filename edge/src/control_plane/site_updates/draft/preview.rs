//! Predicts what a site of the control plane would purge, without applying it.

use meridian_config::edge::site_json::without_defaults;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::reload::diff_config;
use meridian_control_tls::encrypted_sites::decrypt_secrets;
use meridian_control_tls::redacted_sites::restore;
use meridian_control_wire::site_change::{DroppedPaths, SitePreview};
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::{Depth, Outdated};
use serde_json::Value;

use crate::control_plane::site_builder::build_proposed_site;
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
            draft.preview_site(name, &value).map_err(|error| error.to_string())
        })
    }

    /// What this edge would purge if the control plane removed the site `name`. Blocks.
    pub(crate) fn preview_removal(&self, edge: &Edge, name: &str) -> Option<DroppedPaths> {
        self.edit(edge, |draft| draft.find_outdated(name, None, Depth::Content).into_paths(name))
    }
}

impl Draft<'_> {
    fn preview_site(&self, name: &str, value: &Value) -> Result<SitePreview, SiteUpdateError> {
        let value = decrypt_secrets(self.edge.secrets.keyring(), name, value)?;
        let site = self.registry.parse_site(name, &value)?;
        self.validate(&format!("{SITE_PREFIX}{name}"), &site)?;
        // Writing a site aborts its rollout.
        let depth = if self.stages.contains_key(name) { Depth::All } else { Depth::Content };
        let mut outdated = self.find_outdated(name, Some(&site), depth);
        if self.live.by_name(name).is_some() && self.edge.purger.hosts.is_outdated(&site, self.live)
        {
            outdated.merge(Outdated::for_moved_host());
        }
        if site.rule.iter().any(|rule| rule.origin.is_some())
            && let Ok(built) = build_proposed_site(self.edge, self.file.clone(), name, &value)
        {
            built.fingerprint.add_routes(&mut outdated);
        }
        let dropped = outdated.into_paths(name);
        Ok(SitePreview { changed: self.list_changed_keys(name, site), dropped })
    }

    /// As a reload names them.
    fn list_changed_keys(&self, name: &str, site: SiteConfig) -> Vec<String> {
        let mut before = self.registry.stripped.lock().clone();
        before.site = Vec::from_iter(self.find_site(name).cloned());
        let after = EdgeConfig { site: vec![site], ..before.clone() };
        diff_config(&before, after).map(|changes| changes.applied).unwrap_or_default()
    }
}
