//! One attempt to bring all siblings up to date, and the record of those that are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use meridian_edge_cache::store::tombstones::Announcer;
use meridian_edge_upstream::siblings::{Role, Sibling, SiblingView};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use crate::fetch::sibling::message::{
    Message, MessageError, Report, Status, StatusReply, call_edge,
};
use crate::handover::offers::{Recipient, offer_cache};
use crate::handover::tombstones;
use crate::state::Core;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The handover to one owner.
#[derive(Default)]
struct Progress {
    /// The process that receives it.
    process: Option<u64>,
    report: Mutex<Report>,
}

pub(super) struct Sender<'a> {
    core: &'a Arc<Core>,
    /// The view of the last attempt.
    view: Arc<SiblingView>,
    owners: BTreeMap<String, Progress>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(core: &'a Arc<Core>) -> Self {
        Self { core, view: Arc::default(), owners: BTreeMap::new() }
    }

    pub(super) fn count_moved(&self) -> u64 {
        self.owners.values().map(|progress| progress.report.lock().moved).sum()
    }

    /// Cancel-safe.
    ///
    /// # Errors
    /// Why another attempt is needed.
    pub(super) async fn send_once(&mut self) -> Result<(), String> {
        let core = self.core;
        self.update_view();
        let view = Arc::clone(&self.view);
        let replies = join_all(view.siblings.iter().map(|it| self.send_status(it, None))).await;
        if !replies.is_empty() {
            core.edge.handover.has_notices.cancel();
        }
        // An edge with an older list still sends its invalidations here, and not to the new owner.
        let disagrees = |(sibling, reply): &(&Sibling, &Result<StatusReply, _>)| {
            reply
                .as_ref()
                .is_ok_and(|reply| !reply.is_leaving && !sibling.agrees_on_owners(&reply.groups))
        };
        if matches!(view.role, Role::Owner | Role::Drained)
            && let Some((sibling, _)) = view.siblings.iter().zip(&replies).find(disagrees)
        {
            return Err(format!("{} has another list of members", sibling.name()));
        }
        let mut result = Ok(());
        let mut ready = Vec::new();
        for (sibling, reply) in view.siblings.iter().zip(replies) {
            match self.check_reply(sibling, reply) {
                Ok(true) => ready.push(sibling),
                Ok(false) => {}
                Err(cause) => result = Err(format!("{}: {cause}", sibling.name())),
            }
        }
        if !view.has_same_edges(&core.edge.peers.load().siblings) {
            return Err("the owners keep changing".to_owned());
        }
        let result = self.send_to(&ready).await.and(result);
        match &result {
            Ok(()) if view.role == Role::Drained && !self.owners.is_empty() => {
                core.edge.handover.is_retired.store(true, Relaxed);
            }
            Ok(()) => {}
            Err(cause) => debug!(cause, "a handover needs another attempt"),
        }
        result
    }

    /// Loads the current view, and decides which owners need a handover in it.
    fn update_view(&mut self) {
        let edge = &self.core.edge;
        let view = Arc::clone(&edge.peers.load().siblings);
        // What has not reached one owner may now belong to any other.
        let was_complete = self.owners.values().all(|it| it.report.lock().is_complete);
        let has_other_owners = view.changed_at != self.view.changed_at;
        if view.role != self.view.role
            || has_other_owners && (!was_complete || view.role != Role::Owner)
        {
            self.owners.clear();
        }
        if view.role == Role::Owner {
            edge.handover.is_retired.store(false, Relaxed);
        }
        let mut known = std::mem::take(&mut self.owners);
        for owner in view.siblings.iter().filter(|it| it.is_owner && view.role != Role::Unlisted) {
            let process = owner.contact.process;
            let progress =
                known.remove(owner.name()).filter(|it| process.is_none() || it.process == process);
            self.owners.insert(owner.name().to_owned(), progress.unwrap_or_default());
        }
        self.view = view;
    }

    fn is_due(&self, sibling: &Sibling) -> bool {
        self.owners.get(sibling.name()).is_some_and(|progress| !progress.report.lock().is_complete)
    }

    async fn send_status(
        &self,
        sibling: &Sibling,
        report: Option<Report>,
    ) -> Result<StatusReply, MessageError> {
        let edge = &self.core.edge;
        let status = Status {
            sender: edge.name.clone(),
            process: edge.handover.process,
            leaves_within: (self.view.role == Role::Leaving).then_some(edge.handover.timeout),
            finished: if self.is_due(sibling) { Vec::new() } else { self.view.list_group_hashes() },
            report,
        };
        let message = Message::Status(status);
        let core = Arc::clone(self.core);
        let sibling = sibling.clone();
        // Run in a task, so that cancelling loses no tombstones: the sibling sends them only once.
        let call = self.core.tasks.spawn(async move {
            let mut reply: StatusReply =
                call_edge(&core, &sibling.upstream, &message, STATUS_TIMEOUT).await?;
            tombstones::record_notices(&core, Announcer::Sibling, &reply.notices);
            tombstones::apply(&core, std::mem::take(&mut reply.tombstones), true).await;
            if sibling.contact.is_unsupported {
                let name = sibling.name();
                core.edge.peers.update(|roster| roster.edit_contact(name).is_unsupported = false);
            }
            Ok(reply)
        });
        call.await.map_err(|error| MessageError::Failed(error.to_string()))?
    }

    /// Whether to make offers to `sibling` now.
    fn check_reply(
        &mut self,
        sibling: &Sibling,
        reply: Result<StatusReply, MessageError>,
    ) -> Result<bool, String> {
        let edge = &self.core.edge;
        let is_leaving = self.view.role == Role::Leaving;
        if is_leaving && !reply.as_ref().is_ok_and(|reply| !reply.is_leaving) {
            // Skip a sibling that fails or leaves too, as time is short. The next edge gets its
            // share.
            let until = Some(edge.clock.mono() + edge.handover.timeout);
            edge.peers.update(|roster| roster.edit_contact(sibling.name()).leaving_until = until);
            return Ok(false);
        }
        let reply = match reply {
            Ok(reply) => reply,
            Err(MessageError::Failed(cause)) if sibling.is_owner => return Err(cause),
            Err(_) => {
                self.owners.remove(sibling.name());
                return Ok(false);
            }
        };
        let Some(progress) = self.owners.get_mut(sibling.name()) else { return Ok(false) };
        if progress.process != Some(reply.process) {
            *progress = Progress { process: Some(reply.process), ..Progress::default() };
        }
        if !reply.knows_sender || reply.is_leaving {
            return Err("it is stopping, or does not list this edge".to_owned());
        }
        Ok(self.is_due(sibling))
    }

    async fn send_to(&self, siblings: &[&Sibling]) -> Result<(), String> {
        if siblings.is_empty() {
            return Ok(());
        }
        let Self { core, view, owners } = self;
        let mut recipients = Vec::new();
        for &sibling in siblings {
            let report = owners.get(sibling.name()).map(|progress| &progress.report);
            recipients.extend(report.map(|report| Recipient::new(sibling, report)));
        }
        tombstones::send_to_owners(core, view, siblings).await?;
        offer_cache(core, view, &recipients).await?;
        // Send the tombstones again: the children of a shield keep sending their requests here.
        tombstones::send_to_owners(core, view, siblings).await?;
        let mut result = Ok(());
        for recipient in &recipients {
            let name = recipient.sibling.name();
            result = self
                .finish(recipient)
                .await
                .map_err(|cause| format!("{name}: {cause}"))
                .and(result);
        }
        result
    }

    async fn finish(&self, recipient: &Recipient<'_>) -> Result<(), String> {
        let report = Report { is_complete: true, ..*recipient.report.lock() };
        let Report { moved, skipped, remaining, .. } = report;
        if remaining > 0 {
            return Err(format!("{remaining} URLs failed: compare its sites, purges and memory"));
        }
        *recipient.report.lock() = report;
        if moved + skipped > 0 {
            info!(to = recipient.sibling.name(), moved, skipped, "cache handed over");
        }
        let sent = self.send_status(recipient.sibling, Some(report)).await;
        sent.map(drop).map_err(|error| error.to_string())
    }

    /// Tells the operator and the new owners what a stopping edge could not move.
    pub(super) async fn report_unfinished(&self) {
        let mut calls = Vec::new();
        for sibling in self.view.siblings.iter().filter(|sibling| self.is_due(sibling)) {
            let Some(progress) = self.owners.get(sibling.name()) else { continue };
            let report = *progress.report.lock();
            let Report { moved, skipped, remaining, .. } = report;
            warn!(
                to = sibling.name(),
                moved,
                skipped,
                remaining,
                "stopping with an incomplete handover; see shield.handover_timeout"
            );
            calls.push(self.send_status(sibling, Some(report)));
        }
        join_all(calls).await;
    }
}
