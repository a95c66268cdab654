//! The child's side of a hop: what it sends to an owner or a shield, and how it reads the response.

use std::sync::atomic::Ordering;
use std::time::Instant;

use http::HeaderValue;
use http::response::Parts;
use meridian_control_wire::TOO_OLD;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_base::error::FetchError;
use meridian_edge_upstream::bypasses::BypassCause;
use meridian_edge_upstream::hop_request::{HopKind, HopRequest};
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict};
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::resilience::guard::PastOpenBreaker;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::{REHEARSAL, ShieldCounters, is_from_shield};
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::downstream::uncounted::{COUNTED_BY_PEER, UNCOUNTED};
use crate::fetch::affinity::NewCookie;
use crate::fetch::attempts::Attempts;
use crate::fetch::upstream_order::is_read;
use crate::state::{RequestSource, owner};

impl Attempts<'_> {
    /// Adds the headers for `parent`, whose cache must have the purges up to `required`.
    pub(super) fn write_hop(
        &self,
        headers: &mut RequestHeaderLines,
        parent: &Upstream,
        required: Option<&Cursor>,
    ) {
        let Self { core, site, client, purpose, .. } = *self;
        let Some(protocol) = &core.edge.shield_protocol else { return };
        let hop = HopRequest {
            kind: if parent.is_peer() { HopKind::ToOwner } else { HopKind::ToShield },
            site: site.name.clone(),
            fingerprint: Some(site.fingerprint.to_wire(&protocol.secrets.load().digest)),
            rollout: site.stage.as_ref().map(|stage| stage.id),
            required_cursor: required.cloned(),
            // Not with the cursor of a peer, which may have further purges.
            restored_cursor: core
                .edge
                .cursors
                .restored_cursor()
                .filter(|_| client.child.as_ref().is_none_or(|child| !child.is_out_of_step())),
            is_shared: purpose.is_shared(),
            has_fallback: !self.is_needed(),
            client_targets: client.plan.client_targets().cloned(),
            function_key: client.function_key().cloned(),
            visitor: client.visitor.format(),
            client: Some(client.address),
        };
        protocol.write_request(&hop, headers);
        let yes = HeaderValue::from_static("yes");
        match core.source {
            RequestSource::Rehearsal => headers.set(&REHEARSAL, &yes),
            RequestSource::Console => headers.set(&UNCOUNTED, &yes),
            _ if parent.is_peer() => headers.set(&UNCOUNTED, &COUNTED_BY_PEER),
            RequestSource::Client | RequestSource::Seeding | RequestSource::Peer => {}
        }
    }

    /// Moves what `parent` has decided into the extensions of `head`.
    ///
    /// # Errors
    /// If the response must not be used.
    pub(super) fn read_hop(
        &self,
        head: &mut Parts,
        parent: &Upstream,
        required: Option<&Cursor>,
        now: Instant,
    ) -> Result<(), FetchError> {
        let Self { core, site, client, .. } = *self;
        let Some(protocol) = &core.edge.shield_protocol else { return Ok(()) };
        let reject = |reason| {
            protocol.counters.rejected.fetch_add(1, Ordering::Relaxed);
            FetchError::HttpProtocolError { upstream: parent.name.clone(), reason }
        };
        if !is_from_shield(&head.headers) {
            // Reject the response: its sender has ignored the required purges, so it may be of any
            // age.
            return Err(reject("it is not a shield of this edge: check the secret and the site"));
        }
        let hop = HopResponse::read(&head.headers).ok_or_else(|| reject(TOO_OLD))?;
        if hop.verdict == HopVerdict::Declined {
            protocol.counters.rejected.fetch_add(1, Ordering::Relaxed);
            parent.bypasses.record(&site.name, site.version_id(), BypassCause::SiteMismatch, now);
            return Err(FetchError::SiteMismatch { upstream: parent.name.clone() });
        }
        parent.bypasses.clear(&site.name, BypassCause::SiteMismatch);
        if hop.is_behind {
            parent.bypasses.record(&site.name, site.version_id(), BypassCause::PurgesBehind, now);
        } else if is_read(client) {
            // Only a read shows that the parent has caught up: for other methods, it checks no
            // purges.
            parent.bypasses.clear(&site.name, BypassCause::PurgesBehind);
        }
        if parent.is_peer() {
            owner::record_report(core, client, &head.headers);
        } else {
            let is_hit = owner::read_outcome(&head.headers).is_hit();
            client.is_shield_hit.store(is_hit, Ordering::Relaxed);
        }
        if let Some(age) = hop.withdrawn.filter(|_| is_read(client)) {
            for key in self.context.list_fallback_keys() {
                owner::accept_withdrawal(core, &key, parent, age);
            }
        }
        let discarded = ShieldCounters::default();
        let counters = core.meters.shield.select(&protocol.counters).unwrap_or(&discarded);
        let fill = ShieldFill::new(&hop, required, &core.edge.cursors, counters);
        head.extensions.insert(fill);
        if hop.is_past_open_breaker {
            head.extensions.insert(PastOpenBreaker);
        }
        if let Some(cookie) = hop.affinity_cookie {
            head.extensions.insert(NewCookie(cookie));
        }
        Ok(())
    }
}
