//! Fetches one slice, and checks that the answer is one.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_rules::exchange::{Exchange, ResponseView};
use meridian_edge_rules::partial::{ContentRange, if_range, may_combine, whole_fields};
use meridian_edge_rules::stored::StoredHead;
use tracing::debug;

use crate::collapse::arriving_body::Flow;
use crate::collapse::flight::{FetchResult, Partial};
use crate::fetch;
use crate::fetch::attempts::Answered;
use crate::fetch::body::{Ending, pump};
use crate::fetch::request_head::{Condition, Purpose, varies_by_edge};
use crate::fetch::task::Fetch;
use crate::purge::epochs::Mark;
use crate::purge::tags::labels;
use crate::site::evaluate;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::key::CacheKey;
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;
use crate::upstream::shield_response::Fill;

/// A slice to fetch.
#[derive(Clone)]
pub(crate) struct Slicing {
    pub(crate) size: u64,
    /// Counted from 0.
    pub(crate) index: u64,
    /// The head of its object; `None` accepts any representation.
    pub(crate) of: Option<Stored>,
}

impl Slicing {
    /// The key of the slice, for an object with the key `object`.
    pub(crate) fn key(&self, object: &CacheKey) -> CacheKey {
        object.within(format_args!("{}.{}", self.size, self.index))
    }

    fn first(&self) -> u64 {
        self.index.saturating_mul(self.size)
    }

    /// Its last byte, in an object of this length.
    fn last(&self, length: Option<u64>) -> u64 {
        let last = self.first().saturating_add(self.size - 1);
        length.map_or(last, |length| last.min(length.saturating_sub(1)))
    }
}

/// The task of one fetch, with the key of the object.
pub(crate) struct SliceFetch(pub(crate) Fetch);

impl SliceFetch {
    /// Requests the slice, lands the flight, reads the body and stores it.
    pub(crate) async fn run(self, slicing: Slicing) {
        let length = slicing.of.as_ref().map(|stored| stored.body().len());
        let text = format!("bytes={}-{}", slicing.first(), slicing.last(length));
        let Ok(range) = HeaderValue::from_str(&text) else { return };
        let received = self.0.send_request(|validated| {
            let condition = match (&slicing.of, validated) {
                (Some(of), _) => Condition::Same(&of.head().validators),
                (None, Some(stored)) => Condition::Other(&stored.head().validators),
                (None, None) => Condition::Always,
            };
            Purpose::Part(&range, condition)
        });
        let Some(received) = received.await else { return };
        let flight = &self.0.lead.flight;
        match (&slicing.of, received.answered.response.status()) {
            (_, StatusCode::PARTIAL_CONTENT) => {
                self.receive_and_store(&slicing, received.answered, &received.times).await;
            }
            (Some(_), status) if status.is_server_error() => {
                let upstream = Arc::from(received.answered.upstream.name.as_str());
                flight.land(FetchResult::Refused { upstream, status });
            }
            (Some(of), _) => self.changed(of),
            // The requested range begins beyond the end, or the object is empty.
            (None, StatusCode::RANGE_NOT_SATISFIABLE) => flight.land(FetchResult::Private),
            (None, _) => fetch::receive(&self.0, received).await,
        }
    }

    /// The origin no longer has this slice of the object.
    fn changed(&self, of: &Stored) {
        let Fetch { context, key, lead, .. } = &self.0;
        context.core.edge.store.forget_parts(key, of);
        lead.flight.land(FetchResult::Changed);
    }

    async fn receive_and_store(&self, slicing: &Slicing, answered: Answered, times: &Exchange) {
        let Fetch { context, key, lead, .. } = &self.0;
        let core = &context.core;
        let Answered { response, upstream } = answered;
        let fill = Fill::of(&response);
        if let Some(fill) = fill {
            lead.flight.fill(fill.stamp());
        }
        let Some((of, fields, mut head)) = self.judged(slicing, &response, times) else {
            return self.refuse(slicing, response);
        };
        if let Some(fill) = fill {
            fill.limit(&mut head);
        }
        let body = response.into_body();
        match &slicing.of {
            Some(stored) => {
                let is_same = may_combine(&stored.head().validators, &head.validators)
                    && stored.body().len() == of.complete_length;
                if !is_same {
                    return self.changed(stored);
                }
            }
            None if of.is_whole() => {
                self.0.store_body(&upstream, head, body, times).await;
                return;
            }
            None if if_range(&head.validators).is_none() || varies_by_edge(&fields) => {
                // Without a strong validator the next slice could belong to another representation.
                core.edge.collapse.keep_apart(key, times.received.mono);
                return lead.flight.land(FetchResult::Private);
            }
            None => {}
        }
        self.receive_slice(slicing, of, head, body, times, &upstream).await;
    }

    /// The received part, the fields and the head of the object, if the part is the requested one
    /// and may be stored.
    fn judged(
        &self,
        slicing: &Slicing,
        response: &Response<UpstreamBody>,
        times: &Exchange,
    ) -> Option<(ContentRange, HeaderMap, StoredHead)> {
        let of = ContentRange::of(response.headers())?;
        let wanted = (slicing.first(), slicing.last(Some(of.complete_length)));
        let length = response.body().size_hint().exact();
        let is_it = (of.range.first, of.range.last) == wanted
            && length.is_none_or(|length| length == of.range.length());
        let is_of_known_age = Fill::of(response).is_none_or(Fill::may_be_stored);
        (is_it && is_of_known_age).then_some(())?;
        let fields = whole_fields(response.headers(), of.complete_length);
        let RequestContext { site, client, .. } = &self.0.context;
        let (request, view) =
            (self.0.context.view(), ResponseView { status: StatusCode::OK, headers: &fields });
        let head = evaluate::stored_head(site, client.matched, &request, &view, times).ok()?;
        Some((of, fields, head))
    }

    /// Handles a 206 that is not the requested slice.
    fn refuse(&self, slicing: &Slicing, response: Response<UpstreamBody>) {
        drop(response);
        match &slicing.of {
            Some(of) => self.changed(of),
            None => {
                let Fetch { context: RequestContext { core, .. }, key, lead, .. } = &self.0;
                core.edge.collapse.keep_apart(key, core.mono());
                lead.flight.land(FetchResult::Private);
            }
        }
    }

    async fn receive_slice(
        &self,
        slicing: &Slicing,
        of: ContentRange,
        mut head: StoredHead,
        body: UpstreamBody,
        times: &Exchange,
        upstream: &Upstream,
    ) {
        let Fetch { context, key, lead, .. } = &self.0;
        let RequestContext { core, site, client, .. } = context;
        let edge = &core.edge;
        let surrogate = fetch::storing::prepare(site, &mut head, times);
        let tags = labels(&edge.epochs, &key.resource(), &surrogate, &head.headers);
        let mark = || Mark::new(lead.flight.filled(), tags.clone());
        let length = Some(of.range.length());
        let flow = Flow::new(&edge.memory, slicing.size, length);
        let _ending = Ending(&flow);
        // A slice is stored only with its validators; the other fields belong to the object.
        let mut slice_head = head.clone();
        slice_head.headers = HeaderMap::new();
        let partial = Partial {
            head: head.clone(),
            tags: tags.clone(),
            surrogate: surrogate.clone(),
            flow: Arc::clone(&flow),
            length,
            part: Some(of),
            has_forms: false,
            lines: None,
        };
        if slicing.of.is_none() {
            let (len, size) = (of.complete_length, slicing.size);
            let object = StoredBody::Sliced { len, size };
            let object = Stored::new(key, &head, &surrogate, object, mark());
            edge.store.insert(&object, &client.headers);
        }
        lead.flight.land(FetchResult::Shared(Arc::new(partial)));

        let ended = pump(core, lead, body, &flow, length, upstream).await;
        let ended = ended.and_then(|()| flow.is_of(of.range.length()));
        match (ended, flow.whole()) {
            (Ok(()), Some(chunks)) => {
                let body = StoredBody::compact(&chunks, &edge.memory).await;
                flow.hand_over(body.pieces());
                let stored = Stored::new(lead.key(), &slice_head, &HeaderMap::new(), body, mark());
                edge.store.insert(&stored, &client.headers);
            }
            (Ok(()), None) => {}
            (Err(error), _) => debug!(%error, key = %lead.key(), "slice incomplete"),
        }
        flow.end(ended);
    }
}
