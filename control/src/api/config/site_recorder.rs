//! Adds the changes of sites to their histories. Every write of a site goes through a
//! [`SiteRecorder`].
//!
//! # Invariants
//! - A failure to write the history never fails the change of the site, which may be urgent.

use meridian_config::control::consistency::DataClass;
use meridian_config::stored_site::upgrade_site;
use meridian_config::timestamp;
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::encrypted_sites::decrypt_secrets;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use serde_json::Value;

use crate::api::consistency::store_error;
use crate::api::site_secrets::read_stored;
use crate::context::Context;
use crate::reencryption::SITE;
use crate::site_history::revisions::Record;
use crate::site_history::{History, prune_removed};

/// A site and its history, locked for one change.
pub(in crate::api) struct SiteRecorder<'c> {
    context: &'c Context,
    site: &'c str,
    /// The site's history, including its current value.
    pub(in crate::api) history: History<'c>,
    /// The current value is not in the stored history yet.
    is_unsaved: bool,
}

impl<'c> SiteRecorder<'c> {
    /// Locks `site` and reads its history.
    pub(in crate::api) async fn open(
        context: &'c Context,
        site: &'c str,
    ) -> Result<Self, ApiError> {
        if context.ap_store(DataClass::Config).is_none() {
            context.store(DataClass::Config).catch_up().await.map_err(store_error)?;
        }
        let history = History::open(context, site).await.map_err(store_error)?;
        let mut recorder = Self { context, site, history, is_unsaved: false };
        let mut stored = read_stored(context, &format!("{SITE}{site}")).await?;
        stored.dedup();
        if let [current] = stored.as_slice() {
            recorder.is_unsaved = recorder.add_revision(Some(current), Record::default());
        }
        Ok(recorder)
    }

    /// Opens a recorder and saves the current value. Call before a write to the register `key`.
    /// `None`: `key` is not a site.
    pub(in crate::api) async fn begin(
        context: &'c Context,
        key: &'c str,
    ) -> Result<Option<Self>, ApiError> {
        let Some(site) = key.strip_prefix(SITE) else { return Ok(None) };
        let mut recorder = Self::open(context, site).await?;
        recorder.save_current().await;
        Ok(Some(recorder))
    }

    /// Opens a recorder and erases its revisions in memory. Call before deleting the register `key`,
    /// and write the result in its place. `None`: `key` is no history, or nothing of it must stay.
    pub(in crate::api) async fn begin_erase(
        context: &'c Context,
        key: &'c str,
    ) -> Result<Option<History<'c>>, ApiError> {
        let Some(site) = key.strip_prefix(HISTORY_PREFIX) else { return Ok(None) };
        let mut history = Self::open(context, site).await?.history;
        history.revisions.erase(sys::millis(sys::wall()));
        if history.revisions.is_empty() {
            return Ok(None);
        }
        Ok(Some(history))
    }

    /// Adds the site's current value to the stored history if it is missing. Call before a write,
    /// so that a crash afterwards does not lose the value to roll back to.
    pub(in crate::api) async fn save_current(&mut self) {
        if self.is_unsaved {
            self.save().await;
        }
    }

    /// Like [`Self::record`], and unlocks the site.
    pub(in crate::api) async fn finish(
        mut self,
        value: Option<&Value>,
        by: &str,
        restores: Option<u64>,
    ) -> u64 {
        self.record(value, by, restores).await
    }

    /// Records that the token `by` wrote `value` or removed the site, and returns the newest revision.
    pub(in crate::api) async fn record(
        &mut self,
        value: Option<&Value>,
        by: &str,
        restores: Option<u64>,
    ) -> u64 {
        let at = timestamp::format_millis(sys::wall());
        if self.add_revision(
            value,
            Record { at: Some(at), by: Some(by.to_owned()), restores, ..Record::default() },
        ) {
            self.save().await;
        }
        if value.is_none()
            && let Err(denied) = prune_removed(self.context).await
        {
            tracing::warn!(%denied, "cannot delete the histories of removed sites");
        }
        self.history.revisions.newest
    }

    /// Whether two values of the site are equal, however their secrets are encrypted and whichever
    /// release has stored them.
    pub(in crate::api) fn is_same(&self, a: Option<&Value>, b: Option<&Value>) -> bool {
        let read = |value| {
            let site = decrypt_secrets(self.context.keyring.as_deref(), self.site, value).ok()?;
            Some(upgrade_site(site.into_owned()))
        };
        a == b || a.and_then(read).is_some_and(|a| Some(a) == b.and_then(read))
    }

    /// Adds a revision unless the value is unchanged, so that repeated deployments do not evict
    /// older revisions. Returns whether it was added.
    fn add_revision(&mut self, value: Option<&Value>, record: Record) -> bool {
        let last = self.history.revisions.records.last().and_then(Record::parse_value);
        let is_new = !self.is_same(last.as_ref(), value);
        if is_new {
            if let Some(site) = value {
                self.history.revisions.record_reset(site, sys::millis(sys::wall()));
            }
            self.history.revisions.push(Record { site: value.map(Value::to_string), ..record });
        }
        is_new
    }

    async fn save(&mut self) {
        if let Err(denied) = self.history.save().await {
            tracing::warn!(site = self.site, %denied, "cannot write the history of a site");
        }
    }
}
