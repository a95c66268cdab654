//! Builds the request for one upstream.

use std::borrow::Cow;

use http::{HeaderValue, Method, header};
use meridian_config::edge::Profile;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_access::target::{join_query, split_query};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::store::key::strip_unkeyed;
use meridian_edge_site::plan::match_rules;
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::s3::filter_request_headers;
use meridian_edge_upstream::server::Upstream;

use crate::fetch::attempts::Attempts;
use crate::fetch::origin_path::OriginPath;
use crate::fetch::request_head::{ProxyIdentity, Purpose, build_request_head};
use crate::fetch::upstream_order::{UpstreamOrder, is_read, pin_key};

impl<'a> Attempts<'a> {
    pub(super) fn build_request(
        &self,
        upstream: &Upstream,
        body: RequestBody,
        need: Option<&Cursor>,
    ) -> Result<OriginRequest<'a>, FetchError> {
        let edge = &self.core.edge;
        let site = self.site;
        let client = self.client;
        // Send `Via` to origins only with the profile `rfc`: nginx does not compress for a request
        // with it.
        let sends_via = upstream.is_shield || site.config.profile == Profile::Rfc;
        let forwarded_host = self.find_forwarded_host();
        let sender = ProxyIdentity {
            via: sends_via.then_some(&edge.via),
            cdn_loop: &edge.cdn_loop,
            preserve_host: site.preserve_host,
            default_host: site.default_host.as_deref(),
            forwarded_host: forwarded_host.as_deref(),
        };
        let mut target = self.find_target(upstream);
        if let Some(path) = OriginPath::for_origin(site, client, upstream) {
            target = path.map_target(&target)?.into();
        }
        // A shield applies the rules itself, so it needs the headers that they match on.
        let withheld = upstream.is_shield.then_some(&self.context.withheld);
        let mut request =
            build_request_head(client, withheld, target, body, upstream, &sender, self.purpose)?;
        // Request an unencoded body, because deltas are made from those.
        if self.purpose.is_shared()
            && site.rules.find_delta_pattern(client.all_targets()).is_some()
            && !client.is_signed()
        {
            request.headers.set(&header::ACCEPT_ENCODING, &HeaderValue::from_static("identity"));
        }
        // Validate by ETag alone: the cached response may be from the other origin, whose dates say
        // nothing about this one's.
        if self.purpose.is_shared()
            && site.find_fallback_origin(client.plan.rules()).is_some()
            && request.headers.get("if-none-match").is_some()
        {
            request.headers.remove(&header::IF_MODIFIED_SINCE);
        }
        if upstream.bucket.is_some() {
            filter_request_headers(&mut request.headers);
        }
        if upstream.is_shield {
            self.write_hop(&mut request.headers, upstream, need);
        } else {
            let values = client.variable_values();
            site.rules.edit_upstream_headers(client.plan.rules(), &mut request.headers, &values);
        }
        // Pin the connection only for the client's own credentials: it must not inherit the login
        // of those that a rule sets.
        let own =
            || client.headers.get_all(header::AUTHORIZATION).iter().map(HeaderValue::as_bytes);
        request.pin =
            pin_key(site, client, self.purpose).filter(|_| request.credentials().eq(own()));
        if self.purpose.is_shared() && !upstream.is_shield {
            let ahead = client.child.as_ref().filter(|child| child.is_behind);
            let missing = ahead.and_then(|child| child.hop.required_cursor.as_ref());
            request.purged_at = edge.purger.find_purge_time(missing);
        }
        request.body_memory = Some(&edge.body_memory);
        request.trusts_idempotency_key = self.honours_idempotency_keys();
        request.has_alternative =
            self.order.last().is_some_and(|last| !std::ptr::eq(last.as_ref(), upstream));
        Ok(request)
    }

    /// See [`ProxyIdentity::forwarded_host`].
    fn find_forwarded_host(&self) -> Option<Cow<'a, str>> {
        let Self { core, site, client, purpose, .. } = *self;
        // The response to a HEAD may update the cached one.
        let may_update = client.method == Method::HEAD && !site.rules.bypasses(client.plan.rules());
        if purpose.is_shared() || may_update {
            return client.find_shared_host(site, core.edge.usual_host.as_deref());
        }
        // Do not fall back to the `Host` of a child edge, which is only this edge's address.
        let host =
            if client.is_from_edge() { client.public_url.host() } else { client.effective_host() };
        host.map(Cow::Borrowed)
    }

    /// The client's target, without unkeyed query parameters if the response is shared: it must not
    /// depend on anything outside the cache key. An origin gets the path of the current candidate.
    pub(super) fn find_target(&self, upstream: &Upstream) -> Cow<'a, str> {
        let Self { site, client, .. } = *self;
        let mut target = match client.literal_target.as_deref() {
            None => Cow::Borrowed(client.target.as_str()),
            Some(literal) if upstream.is_shield => literal.into(), // for the same cache key
            // A route matches only the normalised path.
            Some(literal) if site.find_route(client.plan.rules()).is_some() => {
                join_query(split_query(&client.target).0, split_query(literal).1).into()
            }
            Some(_) => client.format_sent_target(site),
        };
        if self.purpose.is_shared()
            && let Some(keyed) = strip_unkeyed(&target, site.query_policy(client.plan.rules()))
        {
            target = keyed.into();
        }
        match self.candidates.first().filter(|_| !upstream.is_shield) {
            Some(candidate) => join_query(&candidate.path, split_query(&target).1).into(),
            None => target,
        }
    }

    /// The last purge that another edge must have applied: this edge's own, or that of the peer
    /// whose purges it lacks.
    pub(super) fn find_required_cursor(&self) -> Option<Cursor> {
        match self.client.child.as_ref().filter(|child| child.is_out_of_step()) {
            Some(child) => child.hop.required_cursor.clone(),
            None => self.core.edge.cursors.required_cursor(),
        }
    }

    /// Skips the shields if they would treat the request differently, as their response would not
    /// belong under this edge's key.
    pub(super) fn skip_disagreeing_shields(&mut self) {
        let Self { site, client, purpose, .. } = *self;
        let Some(shield) = self.order.first().filter(|first| first.is_shield) else { return };
        if !site.rules.has_conditional_request_effects() && !client.plan.rules().inherits_bypass() {
            return;
        }
        // A shield that the shared fetches of a key skip does not see the origin withdraw the
        // page, so the key's other requests must skip it too.
        let has_shared_fetches =
            !purpose.is_shared() && is_read(client) && !site.rules.bypasses(client.plan.rules());
        let shared = Self { purpose: Purpose::Store, order: UpstreamOrder::new(), ..*self };
        if self.has_other_rules_at(shield)
            || has_shared_fetches && shared.has_other_rules_at(shield)
        {
            self.order.retain(|upstream| !upstream.is_shield);
        }
    }

    /// A shield matches the rules again, on a request that lacks dropped parameters, checked
    /// credentials and more.
    fn has_other_rules_at(&self, shield: &Upstream) -> bool {
        let Self { site, client, .. } = *self;
        let at_shield =
            self.build_request(shield, RequestBody::Empty, None).ok().and_then(|request| {
                Some(match_rules(
                    site,
                    &request.method,
                    &Destination::resolve(&request.target.parse().ok()?),
                    &request.headers.to_map()?,
                    &client.visitor,
                ))
            });
        !at_shield.is_some_and(|matched| {
            site.rules.have_same_request_effects(matched, client.plan.rules())
        })
    }
}
