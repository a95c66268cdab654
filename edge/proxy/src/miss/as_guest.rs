//! Lets a user's request wait for a guest's, in place of its own. Only a guest's response is
//! cached, so a user's request would add nothing but load.

use http::Response;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_semantics::decide::Fwd;
use tokio::time::timeout_at;

use crate::collapse::flight::FetchPurpose;
use crate::collapse::{CollapseRole, JoinFilter};
use crate::downstream::body::Body;
use crate::fetch::guest_check::build_guest_for;
use crate::fetch::{self, Fetch};
use crate::miss::Miss;
use crate::site::guest_checks::Pending;
use crate::state::request_context::RequestContext;

impl Miss<'_> {
    /// Records whether a guest check of this image, audio or video would have paid.
    pub(super) fn record_media_request(&self) {
        let Self { context, key, forward, .. } = self;
        let old = forward.validate.as_ref().or(forward.stale.as_ref());
        let Some(old) = old.filter(|old| old.head().is_guessed_media()) else { return };
        if old.head().ttl(context.core.now()) > 0 {
            self.record_media_use();
        } else if context.identity().is_anonymous() {
            context.core.edge.media_checks.record_renewal(key.as_str());
        }
    }

    pub(super) fn record_media_use(&self) {
        let core = &self.context.core;
        core.edge.media_checks.record_use(self.key.as_str(), core.mono());
    }

    /// Waits for a guest check, and returns the response that it has cached.
    pub(super) async fn wait_for_check(&mut self, mut check: Pending) -> Option<Response<Body>> {
        self.record_media_use();
        timeout_at(check.until.into(), check.ended.changed()).await.ok();
        self.look_up_again()
    }

    /// The request that renews the expired response which this user could have got.
    pub(crate) fn build_renewal(&self) -> Option<RequestContext> {
        let Self { context, key, forward, .. } = self;
        let expired = forward.validate.as_ref().or(forward.stale.as_ref())?;
        // Renew only the latest response. A different one from the origin needs a new guest check.
        let is_current = !expired.is_withdrawn() && expired.head().is_latest();
        // A reload lets a user find out that the origin now sends it something else.
        let is_reload = || context.fallback_client().refuses_cache;
        if forward.reason != Fwd::Stale
            || context.identity().is_anonymous()
            || is_reload()
            || !is_current
            || matches!(expired.body(), StoredBody::Parts(_))
        {
            return None;
        }
        build_guest_for(context, key, expired)
    }

    /// Revalidates with the request of `guest`. `None`: the user has to send its own.
    pub(crate) async fn renew(&mut self, guest: RequestContext) -> Option<Response<Body>> {
        let Self { context, key, .. } = *self;
        let role =
            guest.join_fetch(key, key, FetchPurpose::Renewal, JoinFilter::new(self.required));
        self.is_leader = !matches!(role, CollapseRole::Follower(_));
        let flight = match role {
            CollapseRole::Follower(flight) => flight,
            CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => {
                if let Some(hit) = self.look_up_again() {
                    leader.finish_cached();
                    return Some(hit);
                }
                let flight = leader.add_waiter();
                let fetch = Fetch { context: guest.clone(), ..self.build_fetch(leader) };
                drop(context.core.tasks.spawn(fetch::run(fetch)));
                flight
            }
        };
        if !self.is_leader && !self.lag_policy.allows(flight.start.at, context.core.mono()) {
            self.exclude(&flight);
            return None;
        }
        self.renewal = Some(guest);
        let response = self.wait_and_respond(&flight, None).await;
        self.renewal = None;
        if response.is_some() {
            return response;
        }
        self.exclude(&flight);
        self.look_up_again()
    }
}
