//! Fetches one URL as [the stranger](crate::fetch::stranger), and keeps the response as its
//! [outage copy](meridian_edge_semantics::outage_copy).
//!
//! # Invariants
//! - The older copy stays until the new one is stored, unless the origin refuses the stranger.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, HOST, SET_COOKIE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use meridian_config::units::ByteSize;
use meridian_control_wire::seed::{SeedOutcome, SeedUrl};
use meridian_edge_base::message::event_stream::is_event_stream;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::purge::epochs::{PurgeMark, PurgeState};
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::cache_object::split_outage_copy;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::{CacheObject, MAX_LAST_RESORT_SIZE};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::last_resort::is_redirect;
use meridian_edge_semantics::outage_copy::has_session_link;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::body::UpstreamBody;
use tokio::time::timeout;

use crate::collapse::flight::{FetchPurpose, Flight};
use crate::fetch::attempts::send_upstream;
use crate::fetch::disk_read::read_variants;
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::storing::{build_entry, prepare_head};
use crate::fetch::stranger::{build_stranger_context, record_response};
use crate::respond::decode::decode_bytes;
use crate::seeding::browser_variants::ACCEPT_PAGE;
use crate::seeding::prefetch::{
    FETCH_TIMEOUT, Prefetched, Prefetcher, hash_body, permanent_failure, transient_failure,
};
use crate::state::request_context::RequestContext;

const AGENT: &str = concat!("meridian/", env!("CARGO_PKG_VERSION"), " (seed)");

const SESSION_LINKS: &str = "its links contain its cookie, so all visitors would share a session";

/// What came of a response that the stranger may see.
pub(super) struct SeededCopy {
    pub(super) copy: Result<Prefetched, SeedOutcome>,
    /// Clients may also get it as a hit.
    pub(super) has_ttl: bool,
    pub(super) is_too_large: bool,
}

/// Keeps `url` for `limit`. `headers` are those of its seed.
pub(super) async fn seed_outage_copy(
    fetcher: &Prefetcher<'_>,
    headers: HeaderMap,
    url: &SeedUrl,
    limit: Duration,
) -> Result<SeededCopy, SeedOutcome> {
    let (stranger, key) = &prepare_stranger(fetcher, headers)?;
    let RequestContext { core, site, client, .. } = stranger;
    fetcher.wait_for_turn().await;
    let leader = stranger.lead_alone(key, key, FetchPurpose::ForcedSeed);
    let flight = &leader.flight;
    let sent = core.now();
    let options = SendOptions::for_flight(flight, false);
    let reply = send_upstream(stranger, RequestBody::Empty, Purpose::Store, options).await;
    let reply = reply.map_err(|error| transient_failure(error.to_string()))?;
    let times = reply.times(sent, core.now());
    record_response(stranger, key, &reply.response, &times);
    let (head, body) = reply.response.into_parts();
    let response = ResponseView { status: head.status, headers: &head.headers };

    // Read the other variants from the disk first, or the new record would replace them.
    read_variants(core, site, client.plan.rules(), key).await;
    let verdict = stranger.site_request().judge(Source::Get, &response, &times);
    let accepted = check_response(&response, url);
    // The response counts as any guest's, but the copy that it replaces needs no withdrawal.
    let variants = core.edge.store.variants(key.as_str());
    if accepted.is_err() || !split_outage_copy(&variants).0.is_empty() {
        stranger.apply_finding(
            key,
            &flight.start.ticket,
            &verdict.old,
            None,
            Some(&client.headers),
        );
    }
    accepted?;

    let has_ttl = verdict.new.is_ok_and(|head| head.has_ttl());
    let max = MAX_LAST_RESORT_SIZE.min(core.edge.settings().cache.max_body.get());
    let Some(bytes) = read_body(body, max).await? else {
        let copy = Err(permanent_failure(format!("it is larger than {}", ByteSize::bytes(max))));
        return Ok(SeededCopy { copy, has_ttl, is_too_large: true });
    };
    let new = NewCopy { stranger, key, flight, response, times };
    Ok(SeededCopy { copy: new.store(bytes, url, limit).await, has_ttl, is_too_large: false })
}

fn prepare_stranger(
    fetcher: &Prefetcher<'_>,
    mut headers: HeaderMap,
) -> Result<(RequestContext, CacheKey), SeedOutcome> {
    if fetcher.site.preserve_host && !headers.contains_key(HOST) {
        return Err(permanent_failure("its site caches by host: give a full URL, or set hosts"));
    }
    headers.insert(ACCEPT, HeaderValue::from_static(ACCEPT_PAGE));
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
    let (seed, key) = fetcher.prepare_request(&headers)?;
    if fetcher.site.rules.bypasses(seed.plan.rules()) {
        return Err(permanent_failure("a rule of its site bypasses the cache"));
    }
    let is_wanted = |name: &HeaderName| headers.contains_key(name);
    let stranger = build_stranger_context(&fetcher.build_context(&seed), &key, is_wanted);
    let no_key =
        || permanent_failure("its cache key depends on the client's address or credentials");
    Ok((stranger.ok_or_else(no_key)?, key))
}

fn check_response(response: &ResponseView<'_>, url: &SeedUrl) -> Result<(), SeedOutcome> {
    match response.status {
        StatusCode::OK if is_event_stream(response.headers) => {
            Err(permanent_failure("it is an event stream"))
        }
        StatusCode::OK | StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT => Ok(()),
        status if is_redirect(status) && url.is_start => Ok(()),
        status if is_redirect(status) => {
            Err(permanent_failure("it is a temporary redirect, which may lead to a login"))
        }
        status if status.is_server_error() => {
            Err(transient_failure(format!("the origin answered {status}")))
        }
        status => Err(permanent_failure(format!("the origin answered {status}"))),
    }
}

/// `None`: it has more than `max` bytes.
async fn read_body(body: UpstreamBody, max: u64) -> Result<Option<Bytes>, SeedOutcome> {
    if body.size_hint().lower() > max {
        return Ok(None);
    }
    let reading = Limited::new(body, usize::try_from(max).unwrap_or(usize::MAX)).collect();
    match timeout(FETCH_TIMEOUT, reading).await {
        Ok(Ok(body)) => Ok(Some(body.to_bytes())),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Ok(None),
        Ok(Err(error)) => Err(transient_failure(error.to_string())),
        Err(_elapsed) => Err(permanent_failure(format!("its body takes over {FETCH_TIMEOUT:?}"))),
    }
}

/// A response that is about to become the copy of `key`.
struct NewCopy<'a> {
    stranger: &'a RequestContext,
    key: &'a CacheKey,
    flight: &'a Flight,
    response: ResponseView<'a>,
    times: ExchangeTimes,
}

impl NewCopy<'_> {
    async fn store(
        &self,
        bytes: Bytes,
        url: &SeedUrl,
        limit: Duration,
    ) -> Result<Prefetched, SeedOutcome> {
        let Self { stranger, key, flight, response, .. } = self;
        let RequestContext { core, site, client, .. } = stranger;
        let edge = &core.edge;
        check_links(response.headers, &bytes)?;
        let body = StoredBody::from_chunks(&[bytes], &edge.memory_files, &edge.memory).await;
        let sha256 = hash_body(body.clone()).await;
        let sha256 = sha256.map_err(|error| transient_failure(error.to_string()))?;
        let fetched = Prefetched { bytes: body.len(), sha256, is_fetched: true };
        fetched.check_hash(url.sha256)?;
        if let Some(disk) = &edge.disk {
            disk.wait_for_writer(|| disk.has_short_queue()).await;
        }
        // Date the copy now, so that earlier tombstones of guests' private responses do not cover
        // it.
        let times = ExchangeTimes { received: core.now(), ..self.times };
        let verdict = stranger.site_request().judge(Source::OutageCopy(limit), response, &times);
        let mut head = verdict.new.map_err(explain_refusal)?.finish(|| response.headers.clone());
        let ticket = &flight.start.ticket;
        if head.expects_private() || is_redirect(head.status) {
            ticket.excuse_status(head.status);
        }
        let surrogate = prepare_head(site, head.edit(), &times);
        let tags = hash_labels(&edge.epochs, || key.resource(), &surrogate, &head);
        let mark = PurgeMark::new(flight.stamp(), tags);
        let entry = build_entry(site, key, head, &surrogate, body, mark);
        let copy = edge.store.commit(ticket, entry, &client.headers);
        self.check_kept(&copy)?;
        Ok(fetched)
    }

    fn check_kept(&self, copy: &CacheObject) -> Result<(), SeedOutcome> {
        let RequestContext { core, site, .. } = self.stranger;
        let store = &core.edge.store;
        let key = self.key.as_str();
        let is_stored = |stored: &CacheObject| stored.head().arrived >= copy.head().arrived;
        let is_in_memory = split_outage_copy(&store.variants(key)).1.is_some_and(is_stored);
        if store.purge_state(key, copy) == PurgeState::Purged
            || !is_in_memory && self.flight.start.ticket.is_void()
        {
            return Err(transient_failure("it was purged or withdrawn meanwhile"));
        }
        let may_use_disk = site.may_use_disk() && copy.head().may_go_to_disk();
        match core.edge.disk.as_ref().filter(|_| may_use_disk) {
            // Check the queue before the disk, since the write may end in between.
            Some(disk) if disk.is_writing(key) || disk.may_contain(key) => Ok(()),
            Some(_) => Err(permanent_failure(
                "the disk does not take it: see disk.keep_free and disk.write_rate",
            )),
            None if is_in_memory => Ok(()),
            None => Err(permanent_failure(
                "there is no room: raise cache.capacity or cache.last_resort",
            )),
        }
    }
}

fn check_links(headers: &HeaderMap, body: &Bytes) -> Result<(), SeedOutcome> {
    if !headers.contains_key(SET_COOKIE) {
        return Ok(());
    }
    let max = usize::try_from(MAX_LAST_RESORT_SIZE).unwrap_or(usize::MAX);
    let decoded = decode_bytes(body, headers, max)
        .map_err(|error| permanent_failure(format!("its links cannot be checked: {error}")))?;
    if has_session_link(headers, &decoded) {
        return Err(permanent_failure(SESSION_LINKS));
    }
    Ok(())
}

fn explain_refusal(reason: NotStored) -> SeedOutcome {
    match reason {
        NotStored::Rule => permanent_failure("a rule sets bypass, or last_resort = \"0s\""),
        NotStored::SetCookie => permanent_failure(SESSION_LINKS),
        other => permanent_failure(format!("it may not be cached: {other}")),
    }
}
