//! Enters and leaves the stages of rollouts.
//!
//! Each edge purges after a failed rollout itself. So other regions keep their cache, and the
//! purge cannot arrive before the restored site.
//!
//! # Invariants
//! - Leaving a staged version for any other one purges whatever it may have cached differently.
//! - A change of the site itself ends the stage immediately, without waiting for the leader.

use std::sync::atomic::Ordering;

use meridian_config::edge::Site as SiteConfig;
use meridian_control_tls::encrypted_sites::decrypt_secrets;
use meridian_control_wire::rollout::{RolloutState, StoredRollout};
use meridian_edge_proxy::downstream::problem_tracker::SITE_REJECTED;
use meridian_edge_proxy::site::stage::RolloutStage;
use meridian_edge_site::fingerprint::ALL_PATHS;
use meridian_edge_site::fingerprint::Depth;
use serde::Deserialize;
use serde_json::Value;

use crate::control_plane::site_updates::draft::Draft;
use crate::control_plane::site_updates::{SiteUpdateError, report_rejection};

impl Draft<'_> {
    /// Applies the register with the rollout of the site `name`. Repeating it changes nothing.
    pub(super) fn add_rollout(&mut self, key: &str, name: &str, value: Option<&Value>) {
        let stored = value.and_then(|value| StoredRollout::deserialize(value).ok());
        let reached =
            stored.as_ref().filter(|stored| stored.rollout.has_reached(&self.file.region));
        let staged = reached.and_then(|stored| Some((stored, stored.value.as_ref()?)));
        let staged_id = staged.map(|(stored, _)| stored.rollout.id);
        if let Some(stage) = self.stages.get(name).filter(|stage| Some(stage.id) != staged_id)
            && let Err(error) = self.leave_stage(key, name, stage.base.clone())
        {
            report_rejection(self.edge, key, &error);
            self.edge.counters.problems.set(SITE_REJECTED, name, Some(error.to_string()));
        }
        let entered = staged.map(|(stored, value)| self.enter_stage(key, name, stored, value));
        let mut reports = self.registry.reports.lock();
        if let Some(running) = stored.as_ref().filter(|stored| stored.value.is_some()) {
            reports.begin_stage(self.live, name, &running.rollout);
            if let Some(Err(error)) = entered {
                report_rejection(self.edge, key, &error);
                reports.reject(name, &error.to_string());
            }
            return;
        }
        let failed = reached.filter(|stored| stored.rollout.state != RolloutState::Done);
        // After a crash, the disk may have responses from a stage that the journal has missed.
        if reports.end(name, failed.map(|stored| stored.rollout.id))
            && !self.registry.is_resuming.load(Ordering::Relaxed)
        {
            self.edge.purger.purge_paths(name, &[ALL_PATHS]);
        }
    }

    /// Applies a value of `site/<name>`.
    pub(super) fn set_base(
        &mut self,
        key: &str,
        name: &str,
        site: Option<SiteConfig>,
    ) -> Result<(), SiteUpdateError> {
        match self.stages.get(name) {
            None => self.set_site(key, name, site),
            Some(stage) if stage.base == site => Ok(()), // unchanged: resent by a snapshot
            Some(_) => {
                self.leave_stage(key, name, site)?;
                // Traffic of another version must not count towards passing the stage.
                self.registry.reports.lock().end(name, None);
                Ok(())
            }
        }
    }

    fn enter_stage(
        &mut self,
        key: &str,
        name: &str,
        stored: &StoredRollout,
        value: &Value,
    ) -> Result<(), SiteUpdateError> {
        let site = self
            .registry
            .parse_site(name, &*decrypt_secrets(self.edge.secrets.keyring(), name, value)?)?;
        let base = self
            .stages
            .get(name)
            .map_or(self.find_managed(name), |stage| stage.base.as_ref())
            .cloned();
        if base.as_ref() == Some(&site) {
            return Ok(()); // the rollout is finishing
        }
        let stage = RolloutStage { id: stored.rollout.id, uses_shields: stored.uses_shields, base };
        self.set_site(key, name, Some(site))?;
        if self.stages.get(name) != Some(&stage) {
            self.stages.insert(name.to_owned(), stage);
            self.rebuild_site(name);
        }
        Ok(())
    }

    fn leave_stage(
        &mut self,
        key: &str,
        name: &str,
        site: Option<SiteConfig>,
    ) -> Result<(), SiteUpdateError> {
        let has_passed = self.find_managed(name) == site.as_ref();
        let found = self.find_outdated(name, site.as_ref(), Depth::All);
        self.set_site(key, name, site)?;
        let stage = self.stages.remove(name);
        self.rebuild_site(name);
        if !has_passed {
            self.outdated.entry(name.to_owned()).or_default().merge(found);
            let mut reports = self.registry.reports.lock();
            reports.reset_baseline(self.live, name);
            reports.undone.extend(stage.map(|stage| (name.to_owned(), stage.id)));
        }
        Ok(())
    }

    fn rebuild_site(&mut self, name: &str) {
        if !self.replaced.contains_key(name) {
            self.replaced.insert(name.to_owned(), self.managed.get(name).cloned());
            self.accepted += 1;
        }
    }
}
