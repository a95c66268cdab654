//! Builds the response that one client of a miss gets: of the result of a fetch, of a cached
//! response that replaces it, or of an error. `None` always means that it is not for this client.

use std::sync::atomic::Ordering;

use http::{HeaderMap, Response, StatusCode, header};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::Tags;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::validate::has_range_condition;

use crate::collapse::fetch_result::{ArrivingResponse, PrivateResponse};
use crate::downstream::body::Body;
use crate::fetch::fallback_search::{BREAKER_OPEN, Failure};
use crate::fetch::last_resort;
use crate::miss::{Fetched, Miss};
use crate::pass::prepare_uncached;
use crate::respond::{self, gzip, negotiate, shield_headers};
use crate::site::fallback_check::Fallback;
use crate::slices::{self, HeadFetch, disk_resume};
use crate::state::request_context::RequestContext;
use crate::traffic::outcome::Outcome;

impl Miss<'_> {
    pub(super) async fn serve_validated(
        &self,
        fetched: Fetched<'_>,
        stored: &CacheObject,
    ) -> Option<Response<Body>> {
        if !respond::can_satisfy(&self.context.view(), stored) {
            return Box::pin(self.serve_sliced(fetched, stored, StatusCode::NOT_MODIFIED)).await;
        }
        if !self.may_share(fetched, stored.head(), stored.mark().tags()) {
            return None;
        }
        let private_reason = fetched.provenance.private_reason();
        let is_stored = private_reason.is_none();
        let now = self.context.core.now();
        let status = CacheStatus {
            fwd_status: Some(StatusCode::NOT_MODIFIED),
            ttl: is_stored.then(|| stored.head().report_ttl(stored.head().current_age(now))),
            stored: is_stored, // also for followers: they got this response
            detail: private_reason.map(NotStored::token).or(self.lag_policy.detail()),
            ..self.cache_status()
        };
        let mut response = self.serve_cached(stored, now, &status);
        if !is_stored {
            // Mark it for other edges: the merged head does not show why the 304 was for one
            // client.
            shield_headers::mark_personal(&mut response);
        } else if !self.context.site.is_unconfirmed(stored) {
            // Report only a confirmed response: the 304 may be from a shield that could not confirm
            // it.
            self.report_source(fetched, stored.head(), stored.mark().tags(), &mut response);
        }
        Some(self.add_personal_headers(fetched, self.finish_response(response)))
    }

    pub(super) fn serve_arriving(
        &self,
        fetched: Fetched<'_>,
        arriving: &ArrivingResponse,
    ) -> Option<Response<Body>> {
        if !self.may_share(fetched, &arriving.head, &arriving.tags) {
            return None;
        }
        let reader = arriving.body.new_reader()?;
        if let Some(shadow) = &self.context.client.shadow {
            shadow.set_shared(&arriving.head, &arriving.surrogate);
        }
        let now = self.context.core.now();
        let status = CacheStatus {
            fwd_status: Some(match arriving.part {
                Some(_) => StatusCode::PARTIAL_CONTENT,
                None => arriving.head.status,
            }),
            ttl: Some(arriving.head.report_ttl(arriving.head.current_age(now))),
            stored: fetched.provenance.is_stored(), // also for followers: they got this response
            ..self.cache_status()
        };
        let age = arriving.head.current_age(now);
        let request = self.context.view();
        let client = &*self.context.client;
        // Prepared header lines are cheaper, but describe only the encoding that arrives.
        let head = match &arriving.header_lines {
            Some(lines) if !arriving.has_encodings => {
                respond::write_head(client, &arriving.head, lines, 0, age, &status)
            }
            _ => None,
        };
        let mut response = match head {
            Some(head) => {
                Response::new(Body::arriving(reader, arriving.length, None).with_head(head))
            }
            None => {
                respond::from_arriving(client.recipient(), &request, arriving, reader, age, &status)
            }
        };
        if arriving.has_encodings
            && self.may_gzip(arriving.head.ttl(now))
            && !gzip::must_keep_length(client, &response)
        {
            gzip::compress_cacheable(&self.context.core, &self.context.site, &mut response);
        }
        self.describe_for_child(fetched, &arriving.head, &arriving.surrogate, &mut response);
        self.report_source(fetched, &arriving.head, &arriving.tags, &mut response);
        Some(self.add_personal_headers(fetched, self.finish_response(response)))
    }

    pub(super) fn serve_complete(
        &self,
        fetched: Fetched<'_>,
        stored: &CacheObject,
    ) -> Option<Response<Body>> {
        let RequestContext { core, client, .. } = self.context;
        let head = stored.head();
        if !self.may_share(fetched, head, stored.mark().tags()) {
            return None;
        }
        if let Some(shadow) = &client.shadow {
            shadow.set_stored(stored);
        }
        let age = head.current_age(core.now());
        let ttl = Some(head.report_ttl(age));
        let status = CacheStatus {
            fwd_status: Some(head.status),
            ttl,
            stored: fetched.provenance.is_stored(),
            ..self.cache_status()
        };
        let needs_gzip = stored.encodings().is_some() && self.may_gzip(head.ttl_at(age));
        let mut response = respond::from_complete(client, stored, needs_gzip, age, &status);
        if needs_gzip {
            gzip::compress_cacheable(core, &self.context.site, &mut response);
        }
        if client.is_from_edge() {
            self.describe_for_child(fetched, head, &stored.surrogate(), &mut response);
        }
        self.report_source(fetched, head, stored.mark().tags(), &mut response);
        Some(self.add_personal_headers(fetched, self.finish_response(response)))
    }

    /// Serves a file in slices, whose `head` the fetch has received or revalidated. The caller's
    /// guard of `flight` keeps the first `SliceRun` alive until the client has joined it.
    pub(super) async fn serve_sliced(
        &self,
        fetched: Fetched<'_>,
        head: &CacheObject,
        status: StatusCode,
    ) -> Option<Response<Body>> {
        let tags = head.mark().tags();
        if self.context.client.is_signed() || !self.may_share(fetched, head.head(), tags) {
            return None;
        }
        let mut response = self.serve_slices(head, Some(status)).await?;
        if fetched.provenance.private_reason().is_none() {
            self.report_source(fetched, head.head(), tags, &mut response);
        }
        Some(self.add_personal_headers(fetched, response))
    }

    /// `status`: that of the fetch of `head`, unless it has failed.
    pub(super) async fn serve_slices(
        &self,
        head: &CacheObject,
        status: Option<StatusCode>,
    ) -> Option<Response<Body>> {
        let fetched = HeadFetch { reason: self.forward.reason, status, is_leader: self.is_leader };
        slices::build_response(self.context, self.key, self.required, head, Some(fetched)).await
    }

    fn add_personal_headers(
        &self,
        fetched: Fetched<'_>,
        mut response: Response<Body>,
    ) -> Response<Body> {
        if let Some(personal) = &fetched.provenance.personal_headers
            && self.is_own_fetch()
        {
            response.headers_mut().extend(HeaderMap::clone(personal));
        }
        response
    }

    /// Lets a child edge cache the response, and reports which purges that reflects.
    fn describe_for_child<F>(
        &self,
        fetched: Fetched<'_>,
        head: &StoredHead<F>,
        surrogate: &HeaderMap,
        response: &mut Response<Body>,
    ) {
        let Some(child) = &self.context.client.child else { return };
        // A request only shares a running fetch that started after every purge which matches the
        // request and was known at its arrival.
        let cursor = if fetched.is_current() {
            child.cursor_header.clone()
        } else {
            shield_headers::find_cursor(&self.context.core, fetched.provenance.fill_stamp)
        };
        shield_headers::mark_shared(cursor, head, surrogate, response);
    }

    /// Whether this client gets a gzip stream of a compressible miss.
    fn may_gzip(&self, ttl: i64) -> bool {
        let RequestContext { site, client, .. } = self.context;
        if client.is_from_edge() || !negotiate::accepts_gzip_stream(site, &self.context.view()) {
            return false; // another edge caches the original, and compresses for its own client
        }
        !gzip::may_reveal_secret(site, self.context.identity(), ttl > 0)
    }

    /// Whether the fetch started after every matching purge that was applied before this request
    /// arrived, and after every withdrawal, and whether the response is for this client. The
    /// head and tags of the response are known now.
    fn may_share<F>(&self, fetched: Fetched<'_>, head: &StoredHead<F>, tags: &Tags) -> bool {
        let Fetched { flight, provenance } = fetched;
        let headers = &self.context.client.headers;
        // Skip the variant check for a private 304: it is for the leader alone, and has no `Vary`.
        let is_private = provenance.private_reason().is_some();
        if !is_private && !provenance.can_serve(&head.vary, headers, &self.forward) {
            return false;
        }
        let epochs = &self.context.core.edge.epochs;
        let resource = || self.key.resource();
        // The leader arrived before its fetch started, so only a follower can be too late.
        if !self.is_leader {
            let is_purged = !epochs.may_share(self.required, flight.stamp(), &resource(), tags);
            if is_purged || flight.start.ticket.is_void() {
                return false;
            }
        }
        if !self.is_own_fetch() && (head.needs_own_fetch() || !self.context.admits(head)) {
            return false;
        }
        // A response from a shield may be older than this edge's fetch. It may still be served if
        // only a soft purge has made it stale.
        if (1..flight.stamp()).contains(&provenance.fill_stamp) {
            return provenance.fill_stamp >= epochs.newest(&resource(), tags).hard;
        }
        true
    }

    /// Reports where a fetched response is from: to a child, and to the Cache API unless a shield had
    /// it from before a purge.
    fn report_source<F>(
        &self,
        fetched: Fetched<'_>,
        head: &StoredHead<F>,
        tags: &Tags,
        response: &mut Response<Body>,
    ) {
        if fetched.provenance.is_fallback {
            shield_headers::mark_fallback(response);
        }
        if self.context.client.cache_sources().is_some() && fetched.is_current() {
            self.context.report_source(head, tags, response);
        }
    }

    fn cache_status(&self) -> CacheStatus<'_> {
        CacheStatus {
            fwd: Some(self.forward.reason),
            collapsed: !self.is_leader,
            detail: self.lag_policy.detail(),
            ..self.context.site.cache_status(&self.context.core.edge.name, Some(self.key.as_str()))
        }
    }

    fn finish_response(&self, mut response: Response<Body>) -> Response<Body> {
        if let Some(guest) = &self.renewal {
            let client = &self.context.client;
            *client.miss.lock() = guest.client.miss.lock().take();
            *client.owner_outcome.lock() = guest.client.owner_outcome.lock().take();
            let is_shield_hit = guest.client.is_shield_hit.load(Ordering::Relaxed);
            client.is_shield_hit.store(is_shield_hit, Ordering::Relaxed);
        }
        self.context.rewrite_shared_links(&mut response);
        // `Collapsed` counts as a hit, which a shared failure is not.
        let outcome = if self.is_leader || response.status().is_server_error() {
            Outcome::Forwarded(self.forward.reason)
        } else {
            Outcome::Collapsed
        };
        self.context.count_response(outcome, response)
    }

    /// The response for the leader alone, if the leader can use it.
    pub(super) fn serve_private(&self, private: &PrivateResponse) -> Option<Response<Body>> {
        let response = private.take()?;
        let is_full = response.status() == StatusCode::OK;
        if is_full && self.context.client.headers.contains_key(header::RANGE) {
            // The fetch was for the full response, which turned out not to be shareable. The range
            // for this client needs its own fetch.
            return None;
        }
        let is_range_status = [StatusCode::PARTIAL_CONTENT, StatusCode::RANGE_NOT_SATISFIABLE]
            .contains(&response.status());
        let request = self.context.view();
        if is_range_status && has_range_condition(request.method, request.headers) {
            return None; // the origin has not seen the client's conditions
        }
        let reason = private.reason.map(NotStored::token);
        let code = Some(response.status());
        let detail = reason.or(self.lag_policy.detail());
        let status = CacheStatus { fwd_status: code, detail, ..self.cache_status() };
        let RequestContext { core, site, client, .. } = self.context;
        let response = prepare_uncached(site, client, response);
        Some(self.finish_response(respond::from_upstream(core, site, client, response, &status)))
    }

    /// Serves a cached body in place of `failure`.
    pub(super) fn serve_fallback(&self, fallback: &Fallback, failure: Failure) -> Response<Body> {
        let Failure { status: code, detail, .. } = failure;
        let RequestContext { core, site, client, .. } = self.context;
        let stored = fallback.stored();
        let now = core.now();
        let ttl = Some(stored.head().ttl(now));
        if fallback.is_last_resort() {
            let ttl = ttl.min(Some(0));
            let detail = Some(NotStored::LastResort.token());
            let status = CacheStatus { fwd_status: code, ttl, detail, ..self.cache_status() };
            let copy = last_resort::serve_copy(self.context, stored, &status);
            return self.finish_fallback(copy);
        }
        let serve = |status: &CacheStatus<'_>| {
            let mut response = self.serve_cached(stored, now, status);
            shield_headers::mark_fallback(&mut response);
            // Keep a child from caching another encoding as this client's variant beyond the
            // outage.
            if !stored.head().vary.matches(&client.headers) {
                shield_headers::mark_substitute(&mut response);
            }
            response
        };
        let is_breaker_open = detail == Some(BREAKER_OPEN);
        let lag = site.describe_unconfirmed(stored, now.mono);
        let detail = lag.as_deref().or(detail);
        if is_breaker_open {
            // No request was forwarded.
            let status = site.cache_status(&core.edge.name, Some(self.key.as_str()));
            let status = CacheStatus { hit: true, ttl, detail, ..status };
            let mut response = serve(&status);
            self.context.rewrite_shared_links(&mut response);
            return core.count_response(site, Outcome::HitStale, response);
        }
        let detail = self.lag_policy.detail().or(detail);
        let status = CacheStatus { fwd_status: code, ttl, detail, ..self.cache_status() };
        self.finish_fallback(serve(&status))
    }

    fn finish_fallback(&self, mut response: Response<Body>) -> Response<Body> {
        self.context.rewrite_shared_links(&mut response);
        self.context.count_fallback(self.forward.reason, response)
    }

    fn serve_cached(
        &self,
        stored: &CacheObject,
        now: Now,
        status: &CacheStatus<'_>,
    ) -> Response<Body> {
        let RequestContext { core, site, client, .. } = &self.context;
        let (view, key) = (self.context.view(), self.key.as_str());
        let age = stored.head().current_age(now);
        let recipient = client.recipient();
        let mut response = respond::from_stored(core, site, recipient, &view, stored, age, status);
        shield_headers::add_for_cached(core, recipient, view.headers, key, stored, &mut response);
        if disk_resume::can_resume(core, site, recipient, &view, stored, &response) {
            let fallback = disk_resume::build_fallback(self.context.to_background(), key, stored);
            response.body_mut().set_fallback(fallback);
        }
        response
    }

    pub(super) fn serve_error(&self, error: &FetchError) -> Response<Body> {
        let status = self.cache_status();
        let core = &self.context.core;
        self.finish_response(respond::upstream_error(core, &self.context.client, error, &status))
    }
}
