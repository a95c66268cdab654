//! What follows a response to a request that has a `fallback_origin`.

use crate::fetch::attempts::{Attempts, UpstreamResponse};
use crate::fetch::fallback_origin::{
    find_first_origin_key, is_from_fallback, is_inconclusive, mark_source, withdraw_deleted,
};
use crate::fetch::request_head::Purpose;
use crate::fetch::upstream_order::{UpstreamOrder, is_read, select_fallback_origin};
use crate::state::request_context::RequestContext;

impl<'a> Attempts<'a> {
    /// Withdraws the page if `reply` shows that the first origin has deleted it, and returns the
    /// origins to try next. `None`: `reply` is final.
    pub(super) fn select_next_origins(
        &self,
        context: &RequestContext,
        reply: &mut UpstreamResponse,
    ) -> Option<UpstreamOrder<'a>> {
        let Self { site, client, purpose, .. } = *self;
        let fallback = site.find_fallback_origin(client.matched)?;
        let UpstreamResponse { response, upstream } = reply;
        let status = response.status();
        let next = select_fallback_origin(site, client, purpose, upstream, status)
            .map(|next| UpstreamOrder::from_elem(next, 1));
        if matches!(purpose, Purpose::Upgrade(_)) {
            return next;
        }
        mark_source(upstream, fallback, response.headers_mut());
        // With an override, the origin may have looked for another page.
        if !is_read(client) || !purpose.is_shared() && client.has_override() {
            return next;
        }
        if next.is_some() || upstream.is_shield && is_from_fallback(response.headers()) {
            withdraw_deleted(context, self.options.find_ticket());
        }
        // Before its copy replaces the error, this edge finds out which origin has failed.
        if is_inconclusive(status, response.headers()) && find_first_origin_key(context).is_some() {
            let origins: UpstreamOrder<'a> =
                self.order.iter().copied().filter(|upstream| !upstream.is_shield).collect();
            return (!origins.is_empty()).then_some(origins);
        }
        next
    }
}
