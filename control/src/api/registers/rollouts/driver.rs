//! Advances staged rollouts. Their state is in `site_rollout/<name>`, so a new leader continues
//! them.
//!
//! # Invariants
//! - Each write is conditional, and happens under the lock of the site.
//! - `site/<name>` is written last, and only if it has not changed since the start. Any other write
//!   ends the rollout.

use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_control_node::sys;
use meridian_control_replication::command::{Condition, RegisterChange, Revision};
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::encrypted_sites::reencrypt_secrets;
use meridian_control_wire::rollout::{ROLLOUT_PREFIX, RolloutState, StoredRollout};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::api::config::site_recorder::SiteRecorder;
use crate::api::consistency::store_error;
use crate::api::site_secrets::parse_site;
use crate::api::validation::check_code_exists;
use crate::context::Context;
use crate::reencryption::SITE;
use crate::rollout_plan::Decision;

const INTERVAL: Duration = Duration::from_millis(250);

/// The running or last rollout of a site.
pub(in crate::api) struct RolloutDriver<'c> {
    pub(super) context: &'c Context,
    pub(super) site: &'c str,
    pub(super) stored: StoredRollout,
    /// The log position of `stored`.
    pub(super) seq: Option<u64>,
}

/// Drives all rollouts while this replica is the leader, until `stop`.
pub(crate) async fn run(context: Arc<Context>, stop: CancellationToken) {
    let forever = async {
        loop {
            tokio::time::sleep(sys::align_period(INTERVAL)).await;
            let sites = context
                .store(DataClass::Config)
                .leader_term()
                .map(|_| list_running(&context))
                .unwrap_or_default();
            context.stages.lock().retain(|site, _| sites.contains(site));
            for site in sites {
                if let Err(error) = drive_site(&context, &site).await {
                    tracing::warn!(
                        site,
                        error = error.problem.detail,
                        "cannot continue a rollout; retrying"
                    );
                    tokio::time::sleep(INTERVAL * 5).await;
                }
            }
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// The names of the sites with a running rollout.
pub(super) fn list_running(context: &Context) -> Vec<String> {
    let all = context.store(DataClass::Config).registers(ROLLOUT_PREFIX).into_iter();
    let running = all.filter(|(_, revision)| {
        revision.value.as_ref().and_then(|stored| stored.get("value")).is_some_and(Value::is_object)
    });
    running.filter_map(|(key, _)| Some(key.strip_prefix(ROLLOUT_PREFIX)?.to_owned())).collect()
}

async fn drive_site(context: &Context, site: &str) -> Result<(), ApiError> {
    let Some(mut driver) = RolloutDriver::read_running(context, site).await? else { return Ok(()) };
    let decision = driver.decide();
    if matches!(decision, Decision::Wait(_))
        && !driver.stored.is_finishing
        && driver.find_interruption().await?.is_none()
    {
        return Ok(());
    }
    // Locks the site. The decision was made without the lock, so the rollout is read again below.
    let mut recorder = SiteRecorder::open(context, site).await?;
    if RolloutDriver::read(context, site).await?.is_none_or(|current| current.seq != driver.seq) {
        return Ok(()); // an operator changed the rollout meanwhile
    }
    driver.reconcile(&mut recorder).await?;
    match decision {
        Decision::Advance if driver.is_running() => driver.advance(&mut recorder, false).await,
        Decision::RollBack(reason) if driver.is_running() => {
            driver.end(RolloutState::RolledBack, reason).await
        }
        _ => Ok(()),
    }
}

fn require_position(seq: Option<u64>) -> Condition {
    seq.map_or(Condition::Absent, |seq| Condition::Revisions(vec![seq]))
}

impl<'c> RolloutDriver<'c> {
    pub(super) async fn read(
        context: &'c Context,
        site: &'c str,
    ) -> Result<Option<Self>, ApiError> {
        let found =
            context.store(DataClass::Config).register(&format!("{ROLLOUT_PREFIX}{site}")).await;
        Ok(found.map_err(store_error)?.and_then(|found| {
            let stored = StoredRollout::deserialize(found.value.as_ref()?).ok()?;
            Some(Self { context, site, stored, seq: Some(found.seq) })
        }))
    }

    pub(in crate::api) async fn read_running(
        context: &'c Context,
        site: &'c str,
    ) -> Result<Option<Self>, ApiError> {
        Ok(Self::read(context, site).await?.filter(Self::is_running))
    }

    pub(super) fn is_running(&self) -> bool {
        self.stored.rollout.state == RolloutState::Running
    }

    pub(super) fn decide(&self) -> Decision {
        let context = self.context;
        let now = sys::now();
        let edges = context.registry.table().list_rollout_edges(self.site, now);
        context.stages.lock().entry(self.site.to_owned()).or_default().decide(
            &self.stored.rollout,
            &edges,
            now,
        )
    }

    pub(super) async fn read_site(&self) -> Result<Option<Arc<Revision>>, ApiError> {
        self.context
            .store(DataClass::Config)
            .register(&format!("{SITE}{}", self.site))
            .await
            .map_err(store_error)
    }

    /// The reason why the rollout cannot continue regardless of the edges' reports, if there is
    /// one.
    async fn find_interruption(&self) -> Result<Option<&'static str>, ApiError> {
        let secrets = self.context.keyring.as_ref().zip(self.stored.value.as_ref());
        if secrets.is_some_and(|(seals, value)| {
            !matches!(reencrypt_secrets(seals, self.site, value), Ok(None))
        }) {
            return Ok(Some("the encryption key has changed"));
        }
        let is_changed = self.read_site().await?.map(|site| site.seq) != self.stored.base;
        Ok(is_changed.then_some("another change of the site replaced it"))
    }

    /// Ends a rollout whose site has changed, and finishes one that has passed its last stage.
    pub(in crate::api) async fn reconcile(
        &mut self,
        recorder: &mut SiteRecorder<'_>,
    ) -> Result<(), ApiError> {
        let Some(value) = self.stored.value.clone() else { return Ok(()) };
        let context = self.context;
        let current = self.read_site().await?;
        if !recorder.is_same(current.as_ref().and_then(|site| site.value.as_ref()), Some(&value)) {
            if let Some(reason) = self.find_interruption().await? {
                return self.end(RolloutState::Aborted, reason.to_owned()).await;
            } else if !self.stored.is_finishing {
                return Ok(());
            }
            recorder.save_current().await;
            let key = format!("{SITE}{}", self.site);
            let by = &self.stored.rollout.by;
            let condition = require_position(self.stored.base);
            let change =
                RegisterChange { key, value: Some(value.clone()), condition, by: by.clone() };
            context.store(DataClass::Config).change_register(change).await.map_err(store_error)?;
            recorder.record(Some(&value), by, None).await;
        }
        self.stored.rollout.stage = self.stored.rollout.last_stage();
        let revision = recorder.history.revisions.newest;
        self.end(RolloutState::Done, format!("the site has revision {revision}")).await
    }

    /// Begins the next stage. Finishes the rollout after the last one, or with `skips_all`.
    pub(super) async fn advance(
        &mut self,
        recorder: &mut SiteRecorder<'_>,
        skips_all: bool,
    ) -> Result<(), ApiError> {
        let Some(value) = &self.stored.value else { return Ok(()) };
        let site = parse_site(self.context, self.site, value).await?;
        match check_code_exists(self.context, &site).await {
            Err(error) if error.code().status() < 500 => {
                return self.end(RolloutState::Aborted, error.problem.detail).await;
            }
            checked => checked?,
        }
        if skips_all || self.stored.rollout.stage == self.stored.rollout.last_stage() {
            // Persist this flag first, so that no abort succeeds while the outcome of the site's
            // write is unknown.
            self.stored.is_finishing = true;
        } else {
            self.stored.rollout.stage += 1;
        }
        self.save().await?;
        self.reconcile(recorder).await
    }

    pub(in crate::api) async fn end(
        &mut self,
        state: RolloutState,
        reason: String,
    ) -> Result<(), ApiError> {
        (self.stored.rollout.state, self.stored.rollout.reason, self.stored.value) =
            (state, reason, None);
        self.save().await
    }

    pub(super) async fn save(&mut self) -> Result<(), ApiError> {
        let context = self.context;
        let site = self.site;
        let rollout = &self.stored.rollout;
        self.stored.uses_shields = rollout.stage == rollout.last_stage();
        let change = RegisterChange {
            key: format!("{ROLLOUT_PREFIX}{site}"),
            value: Some(json!(self.stored)),
            condition: require_position(self.seq),
            by: rollout.by.clone(),
        };
        self.seq = Some(
            context
                .store(DataClass::Config)
                .change_register(change)
                .await
                .map_err(store_error)?
                .seq,
        );
        let stage = rollout.stage;
        let reason = &rollout.reason;
        match rollout.state {
            RolloutState::RolledBack => tracing::warn!(site, stage, reason, "rollout rolled back"),
            state => tracing::info!(site, stage, ?state, reason, "rollout changed"),
        }
        Ok(())
    }
}
