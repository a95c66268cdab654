//! Handles staged rollouts across restarts and snapshots. `Draft::add_rollout` applies them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_control_wire::frame::Frame;
use meridian_control_wire::rollout::{ROLLOUT_PREFIX, StoredRollout};
use meridian_edge_proxy::state::Edge;
use serde::Deserialize;
use serde_json::Value;

use crate::control_plane::site_builder::ManagedSites;
use crate::control_plane::site_updates::{SITE_PREFIX, SiteRegistry};

impl SiteRegistry {
    /// The rollouts among `frames` that reach this edge, as plain changes of their sites.
    pub(crate) fn list_staged_sites(&self, frames: &[Frame]) -> Vec<Frame> {
        let staged = frames.iter().filter_map(|frame| {
            let Frame::Config { cursor, key, value } = frame else { return None };
            let key = format!("{SITE_PREFIX}{}", key.strip_prefix(ROLLOUT_PREFIX)?);
            let StoredRollout { rollout, value, .. } =
                StoredRollout::deserialize(value.as_ref()?).ok()?;
            rollout.has_reached(&self.file.load().region).then(|| Frame::Config {
                cursor: cursor.clone(),
                key,
                value,
            })
        });
        staged.collect()
    }

    /// Applies the rollouts among the keys from before a restart.
    pub(super) fn resume_rollouts(&self, edge: &Edge, keys: &BTreeMap<String, Value>) {
        let rollouts = keys.iter().filter(|(key, _)| key.starts_with(ROLLOUT_PREFIX));
        self.apply_changes(edge, rollouts.map(|(key, value)| (key.as_str(), Some(value))));
    }

    /// Ends the rollouts that are not in `keys`, or whose sites were removed.
    pub(super) fn end_other_rollouts(&self, edge: &Edge, keys: &BTreeSet<String>) {
        let sites = self.reports.lock().list_sites();
        let staged_keys = sites
            .iter()
            .flat_map(|name| [format!("{ROLLOUT_PREFIX}{name}"), format!("{SITE_PREFIX}{name}")]);
        for key in staged_keys.filter(|key| !keys.contains(key)) {
            self.apply_changes(edge, [(key.as_str(), None)]);
        }
    }

    /// The sites for `sites.json`, with staged versions replaced by their base. An edge that starts
    /// from that file knows of no rollout, and so could not roll one back.
    pub(super) fn undo_stages<'n>(&self, named: &'n ManagedSites) -> Cow<'n, ManagedSites> {
        let mut sites = Cow::Borrowed(named);
        for (name, stage) in self.stages.load().iter() {
            sites.to_mut().remove(name);
            sites.to_mut().extend(stage.base.clone().map(|base| (name.clone(), Arc::new(base))));
        }
        sites
    }
}
