//! A site has one home: the control plane if that has it, and otherwise the file.
//!
//! # Invariants
//! - A copy in the file never keeps an edge from starting: it is reported as a problem.

use std::collections::BTreeSet;

use meridian_config::edge::site_json::without_defaults;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_control_tls::encryption::Keyring;
use meridian_edge_proxy::state::Edge;

use crate::control_plane::site_builder::ManagedSites;
use crate::control_plane::site_updates::SiteRegistry;
use crate::control_plane::stored_sites::{SITES_FILE, read_sites};

const SITE_IGNORED: &str = "site_ignored";

/// The site `name` as the stopped edge with this configuration last got it from the control plane.
pub fn read_stored_site(config: &EdgeConfig, name: &str) -> Option<SiteConfig> {
    let control = config.control.as_ref()?;
    let keyring = control.encryption_key_file.as_ref().and_then(|file| Keyring::read(file).ok());
    read_sites(&control.state.as_ref()?.join(SITES_FILE), keyring.as_ref()).ok()?.remove(name)
}

impl SiteRegistry {
    /// The site `name` of the file, and whether it is only a first version.
    pub(crate) fn find_file_site(&self, name: &str) -> Option<(SiteConfig, bool)> {
        let file = self.file.load();
        let site = file.site.iter().find(|site| site.name.as_str() == name)?;
        Some((site.clone(), is_initial(&file, site)))
    }

    /// Updates the problems about sites of the file that `managed` overrides.
    pub(super) fn report_ignored_sites(&self, edge: &Edge, managed: &ManagedSites) {
        let file = self.file.load();
        let mut ignored = BTreeSet::new();
        for site in &file.site {
            let name = site.name.as_str();
            let Some(stored) = managed.get(name) else { continue };
            let Some(message) = describe_ignored(&file, site, stored) else { continue };
            edge.counters.problems.set(SITE_IGNORED, name, Some(message));
            ignored.insert(name);
        }
        edge.counters.problems.retain(SITE_IGNORED, |name| ignored.contains(name));
    }
}

fn is_initial(file: &EdgeConfig, site: &SiteConfig) -> bool {
    file.control.as_ref().is_some_and(|control| control.initial_site.as_ref() == Some(&site.name))
}

fn describe_ignored(file: &EdgeConfig, site: &SiteConfig, stored: &SiteConfig) -> Option<String> {
    let name = &site.name;
    if !is_initial(file, site) {
        return Some(format!(
            "the control plane has this site, so its copy in a file has no effect: delete the copy, \
             or use it again with `meridian site remove {name}`"
        ));
    }
    // Warn only about the function's code, the one part of a first version that a user goes on
    // editing.
    let code = site.function.as_ref()?.file.as_ref()?;
    let used = stored.function.as_ref().and_then(|function| function.file.as_ref());
    (used != Some(code)).then(|| {
        let code = code.display();
        format!("the control plane has this site, so saving {code} has no effect: use `meridian function deploy`")
    })
}

/// A site that `new` adds or changes in vain. A copy of the stored site is no such change: it is
/// the first step of a move to the file.
pub(super) fn find_ignored_change<'f>(
    old: &EdgeConfig,
    new: &'f EdgeConfig,
    managed: &ManagedSites,
) -> Option<&'f SiteConfig> {
    new.site.iter().find(|site| {
        managed.get(site.name.as_str()).is_some_and(|stored| {
            !old.site.contains(site) && without_defaults(site) != without_defaults(stored)
        })
    })
}
