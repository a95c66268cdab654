//! The head of a cached response on its way to a sibling: the origin's headers, which the sibling
//! judges again, and the state that they do not show.
//!
//! # Invariants
//! - Moving never extends a life: each limit is the lower of the two edges', and the age only grows.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use meridian_config::control_loss::ControlLoss;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_semantics::cache_meta::Audience;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::persisted::HeadFlags;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::{Source, StaleUse, Storable};
use serde::{Deserialize, Serialize};

use crate::respond::shield_headers::add_tags;
use crate::site::Site;
use crate::site::verdict::SiteRequest;

/// Has a [`CopyHead`] as JSON. The body of that reply is the cached one.
pub(crate) const COPY: HeaderName = HeaderName::from_static("meridian-copy");

/// Headers whose values have one character for each byte.
#[derive(Debug, Serialize, Deserialize)]
struct Lines(Vec<(String, String)>);

impl Lines {
    fn from_map(headers: &HeaderMap) -> Self {
        let decode =
            |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        Self(headers.iter().map(|(name, value)| (name.to_string(), decode(value))).collect())
    }

    fn to_map(&self) -> Option<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.0 {
            let bytes: Result<Vec<u8>, _> = value.chars().map(u8::try_from).collect();
            let value = HeaderValue::try_from(bytes.ok()?).ok()?;
            headers.try_append(HeaderName::try_from(name).ok()?, value).ok()?;
        }
        Some(headers)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BodyLayout {
    Whole,
    /// The body has these ranges in turn, each given by its first and last byte.
    Parts {
        length: u64,
        ranges: Vec<(u64, u64)>,
    },
    /// The body is empty: each slice has a key of its own.
    Sliced {
        length: u64,
        size: u64,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopyHead {
    /// Whether the key has further variants.
    pub(crate) has_more: bool,
    pub(crate) layout: BodyLayout,
    pub(crate) is_hot_copy: bool,
    /// It is from before a restart or a restore, and may have missed a purge.
    pub(crate) is_unconfirmed: bool,
    status: u16,
    headers: Lines,
    /// The request and response headers that rebuild its `Vary`.
    selecting: [Lines; 2],
    memory_only: bool,
    /// Identifies the rules that its key can name.
    labels: u64,
    initial_age: Duration,
    /// The time since it first arrived at an edge of the group.
    resident: Duration,
    lifetime: Duration,
    stale_while_revalidate: Duration,
    stale_if_error: Duration,
    stale_if_disconnected: Duration,
    no_cache: bool,
    may_be_last_resort: bool,
    audience: Audience,
    is_superseded: bool,
    has_user_headers: bool,
    /// The time of an outage copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    for_outage: Option<Duration>,
}

impl CopyHead {
    /// Describes `stored`, with these tags and this body. A slice has the head of its file.
    pub(crate) fn new(
        site: &Site,
        stored: &CacheObject,
        tags: &HeaderMap,
        body: &StoredBody,
        now: Now,
    ) -> Self {
        let head = stored.head();
        let flags = HeadFlags::from_head(head);
        let mut headers = unpack_head(head).original_headers();
        add_tags(tags, &mut headers);
        let (request, response) = head.vary.to_headers();
        let layout = match body {
            StoredBody::Parts(parts) => BodyLayout::Parts {
                length: body.len(),
                ranges: parts.ranges().map(|range| (range.first, range.last)).collect(),
            },
            &StoredBody::Sliced { len, size } => BodyLayout::Sliced { length: len, size },
            _ => BodyLayout::Whole,
        };
        Self {
            has_more: false,
            layout,
            is_hot_copy: head.is_hot_copy,
            is_unconfirmed: false,
            status: head.status.as_u16(),
            headers: Lines::from_map(&headers),
            selecting: [Lines::from_map(&request), Lines::from_map(&response)],
            memory_only: !head.may_go_to_disk(),
            labels: site.rules.hash_labels(stored.key()),
            initial_age: head.initial_age.get(),
            resident: now.mono.saturating_duration_since(head.arrived),
            lifetime: head.lifetime.get(),
            stale_while_revalidate: head.stale_while_revalidate.get(),
            stale_if_error: head.stale_if_error.get(),
            stale_if_disconnected: head.stale_if_disconnected.get(),
            no_cache: head.no_cache,
            may_be_last_resort: head.may_be_last_resort(),
            audience: flags.audience,
            is_superseded: flags.is_superseded,
            has_user_headers: flags.has_user_headers,
            for_outage: head.is_outage_copy().then(|| head.last_resort_limit()),
        }
    }

    /// The head to cache under `key`, and request headers that select it. `None`: `site` does not
    /// allow that.
    pub(super) fn judge(
        &self,
        site: &Site,
        key: &str,
        source: Source<'_>,
        times: &ExchangeTimes,
    ) -> Option<(Storable, HeaderMap)> {
        if self.labels != site.rules.hash_labels(key)
            || self.is_unconfirmed && may_fail_closed(site)
        {
            return None;
        }
        let [request, varying] = &self.selecting;
        let request = request.to_map()?;
        let mut headers = self.headers.to_map()?;
        headers.insert(header::AGE, self.initial_age.as_secs().saturating_add(1).into());
        let response =
            ResponseView { status: StatusCode::from_u16(self.status).ok()?, headers: &headers };
        let matched = site.rules.match_cached(key);
        let identity = &ClientIdentity::default(); // personal responses do not move
        let asking = SiteRequest { site, matched, headers: &request, identity, options: None };
        let is_proven = self.audience == Audience::Anyone;
        let source =
            if is_proven && matches!(source, Source::Get) { Source::Proven } else { source };
        let source = self.for_outage.map_or(source, Source::OutageCopy);
        let verdict = asking.judge(source, &response, times);
        let mut head = match verdict.new {
            Ok(draft) => draft.finish(|| headers.clone()),
            Err(_) => *verdict.last_resort?,
        };
        // The `Vary` header also names what only selects the edge's own compression.
        head.set_vary(Vary::from_headers(&request, &varying.to_map()?, site.policy.language).ok()?);
        head.set_arrival(times.sent.mono.checked_sub(self.resident)?, self.initial_age);
        self.limit_use(&mut head);
        Some((head, request))
    }

    fn limit_use(&self, head: &mut Storable) {
        let mut lifetime = self.lifetime;
        let mut stale_use = StaleUse {
            while_revalidate: self.stale_while_revalidate,
            if_error: self.stale_if_error,
            if_disconnected: self.stale_if_disconnected,
        };
        // These may only replace a failure, because the origin may have a newer response.
        if self.is_hot_copy || self.is_unconfirmed {
            lifetime = lifetime.min(self.initial_age.saturating_add(self.resident));
            stale_use.while_revalidate = Duration::ZERO;
        }
        head.limit_lifetime(lifetime);
        head.limit_stale_use(stale_use);
        head.limit_audience(self.audience);
        if self.no_cache {
            head.require_validation();
        }
        // Keep the decision of the first edge: only it knows whether its client was anonymous.
        if !self.may_be_last_resort {
            head.forbid_last_resort();
        }
        if self.has_user_headers {
            head.mark_user_headers();
        }
        if self.is_superseded {
            head.mark_superseded();
        }
        if self.is_hot_copy {
            head.mark_hot_copy();
        }
        if self.memory_only || self.is_hot_copy {
            head.keep_in_memory();
        }
    }
}

/// Whether some requests of `site` must not get a response that may have missed a purge.
fn may_fail_closed(site: &Site) -> bool {
    let of_rules = site.config.rule.iter().filter_map(|rule| rule.control_loss);
    of_rules.chain([site.config.control_loss]).any(|loss| loss == ControlLoss::FailClosed)
}
