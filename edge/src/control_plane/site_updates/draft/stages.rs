//! Enters and leaves the stages of rollouts.
//!
//! The edge purges a failed rollout itself. So other regions keep their cache, and the purge cannot arrive before the site.
//!
//! # Invariants
//! - A site that leaves a staged version for any other one is purged.
//! - A change of the site itself ends the stage at once, without waiting for the leader.

use std::sync::atomic::Ordering;

use meridian_config::edge::Site as SiteConfig;
use meridian_control_tls::sealed_sites::opened;
use meridian_control_wire::rollout::{RolloutState, StoredRollout};
use serde::Deserialize;
use serde_json::Value;

use crate::control_plane::site_updates::draft::Draft;
use crate::control_plane::site_updates::{REJECTED, Refusal, report_refusal};
use crate::site::stage::Stage;

impl Draft<'_> {
    /// Applies the register with the rollout of the site `name`. Repeating it changes nothing.
    pub(super) fn add_rollout(&mut self, key: &str, name: &str, value: Option<&Value>) {
        let stored = value.and_then(|value| StoredRollout::deserialize(value).ok());
        let here = stored.as_ref().filter(|stored| stored.rollout.has_reached(&self.file.region));
        let staged = here.and_then(|stored| Some((stored, stored.value.as_ref()?)));
        let wanted = staged.map(|(stored, _)| stored.rollout.id);
        if let Some(stage) = self.stages.get(name).filter(|stage| Some(stage.id) != wanted)
            && let Err(refusal) = self.leave_stage(key, name, stage.base.clone())
        {
            report_refusal(self.edge, key, &refusal);
            self.edge.counters.problems.set(REJECTED, name, Some(refusal.to_string()));
        }
        let entered = staged.map(|(stored, value)| self.enter_stage(key, name, stored, value));
        let mut reports = self.book.reports.lock();
        if let Some(running) = stored.as_ref().filter(|stored| stored.value.is_some()) {
            reports.begin_stage(self.live, name, &running.rollout);
            if let Some(Err(refusal)) = entered {
                report_refusal(self.edge, key, &refusal);
                reports.reject(name, &refusal.to_string());
            }
            return;
        }
        let failed = here.filter(|stored| stored.rollout.state != RolloutState::Done);
        // After a crash, the disk may have responses from a stage that the journal has missed.
        if reports.end(name, failed.map(|stored| stored.rollout.id))
            && !self.book.is_resuming.load(Ordering::Relaxed)
        {
            self.edge.purges.purge_site(name);
        }
    }

    /// Applies a value of `site/<name>`.
    pub(super) fn set_base(
        &mut self,
        key: &str,
        name: &str,
        site: Option<SiteConfig>,
    ) -> Result<(), Refusal> {
        match self.stages.get(name) {
            None => self.set_site(key, name, site),
            Some(stage) if stage.base == site => Ok(()), // a snapshot repeats it
            Some(_) => {
                self.leave_stage(key, name, site)?;
                // Traffic of another version must not pass the stage.
                self.book.reports.lock().end(name, None);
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
    ) -> Result<(), Refusal> {
        let site = self.book.parse_site(name, &*opened(self.edge.secrets.seals(), name, value)?)?;
        let base = self
            .stages
            .get(name)
            .map_or(self.named.get(name), |stage| stage.base.as_ref())
            .cloned();
        if base.as_ref() == Some(&site) {
            return Ok(()); // the rollout is finishing
        }
        let stage = Stage { id: stored.rollout.id, uses_shields: stored.uses_shields, base };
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
    ) -> Result<(), Refusal> {
        let has_passed = self.named.get(name) == site.as_ref();
        self.set_site(key, name, site)?;
        self.stages.remove(name);
        self.rebuild_site(name);
        if !has_passed {
            self.outdated.insert(name.to_owned());
            self.book.reports.lock().reset_baseline(self.live, name);
            // Also before the swap: after it, a shield serves edges that will not purge.
            self.live.named(name).into_iter().for_each(|live| self.edge.retire_site(live));
            self.edge.purges.purge_site(name);
        }
        Ok(())
    }

    fn rebuild_site(&mut self, name: &str) {
        if !self.replaced.contains_key(name) {
            self.replaced.insert(name.to_owned(), self.named.get(name).cloned());
            self.accepted += 1;
        }
    }
}
