//! The body of a response that is made of slices: gets each slice, and joins them.
//!
//! # Invariants
//! - All slices of a response belong to one representation, that of the object's head. Otherwise
//!   the body is cut off before its announced end.
//! - A client never waits for a slice longer than for an answer.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use meridian_edge_rules::decide::Lookup;
use meridian_edge_rules::partial::may_combine;
use meridian_edge_rules::ranges::{ByteRange, Piece};
use tokio::time::{Sleep, sleep};

use crate::collapse::arriving_body::Reader;
use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::shared_fetch::{Found, SharedFetch, join_or_lead};
use crate::collapse::{Lead, Role};
use crate::downstream::body::{Segment, Segments};
use crate::downstream::from_disk::FromDisk;
use crate::error::{BodyError, FetchError};
use crate::fetch::recall;
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::in_time;
use crate::purge::epochs::Demand;
use crate::range::slice_fetch::{SliceFetch, Slicing};
use crate::respond::from_store::missing;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::key::CacheKey;

/// How many slices are looked up to decide whether the store has the answer.
const MAX_LOOKED_FOR: u64 = 256;

/// An object in slices, for one response.
#[derive(Clone)]
pub(crate) struct Object {
    pub(crate) context: RequestContext,
    pub(crate) key: CacheKey,
    /// Its head.
    pub(crate) stored: Stored,
    /// Size of a slice.
    pub(crate) size: u64,
    pub(crate) demand: Demand,
}

/// One slice.
pub(crate) enum Slice {
    There(StoredBody),
    Arriving(Reader),
}

/// Why a slice is missing.
pub(crate) enum Broken {
    /// The origin has another representation by now.
    Changed,
    Failed(Arc<FetchError>),
}

impl Object {
    /// Whether the store has every slice of these ranges.
    pub(crate) fn holds(&self, ranges: &[ByteRange]) -> bool {
        ranges.iter().all(|range| {
            let (first, last) = (range.first / self.size, range.last / self.size);
            let last = last.min(first.saturating_add(MAX_LOOKED_FOR));
            (first..=last).all(|index| self.stored(index).is_some() || self.is_on_disk(index))
        })
    }

    fn slicing(&self, index: u64) -> Slicing {
        Slicing { size: self.size, index, of: Some(self.stored.clone()) }
    }

    /// A slice of this representation, if the store has it.
    fn stored(&self, index: u64) -> Option<StoredBody> {
        let key = self.slicing(index).key(&self.key);
        let RequestContext { core, client, .. } = &self.context;
        self.ours(core.edge.store.lookup(key.as_str(), &client.headers, core.now()))
    }

    /// Whether the disk probably has a slice.
    fn is_on_disk(&self, index: u64) -> bool {
        let RequestContext { core, site, .. } = &self.context;
        recall::source(core, site, self.slicing(index).key(&self.key).as_str()).is_some()
    }

    /// The body of a slice, if it is of this representation.
    fn ours(&self, found: Lookup<Stored>) -> Option<StoredBody> {
        let Lookup::Found(slice) = found else { return None };
        let is_ours = may_combine(&slice.head().validators, &self.stored.head().validators);
        is_ours.then(|| slice.body().clone())
    }

    /// The first slice of an answer, awaited before its head is sent.
    pub(crate) async fn first_slice(&self, index: u64) -> Result<Slice, Broken> {
        in_time(&self.context, self.slice(index))
            .await
            .unwrap_or_else(|error| Err(Broken::Failed(Arc::new(error))))
    }

    /// How long a client waits for each later slice: as long as for an answer.
    fn patience(&self) -> Duration {
        let RequestContext { site, client, .. } = &self.context;
        let origin = site.origins_for(client.matched).first();
        let total = site.resilience.total;
        origin.map_or(total, |origin| origin.limits.total.min(total))
    }

    /// Gets a slice from the store, from a running fetch or from a new one. If several fetches do
    /// not bring it, the object is considered changed.
    async fn slice(&self, index: u64) -> Result<Slice, Broken> {
        let slicing = self.slicing(index);
        let key = slicing.key(&self.key);
        let mut request = SliceRequest { object: self, slicing, key };
        join_or_lead(&mut request).await.unwrap_or(Err(Broken::Changed))
    }
}

/// The fetch of one slice, for one response.
struct SliceRequest<'a> {
    object: &'a Object,
    slicing: Slicing,
    /// Key of the slice.
    key: CacheKey,
}

impl SharedFetch for SliceRequest<'_> {
    type Answer = Result<Slice, Broken>;
    const MAX_FETCHES: usize = 4;

    async fn look(&mut self) -> Found<Self::Answer> {
        let found = self.look_again();
        let RequestContext { core, site, client, .. } = &self.object.context;
        if !matches!(found, Found::Nothing)
            || recall::source(core, site, self.key.as_str()).is_none()
        {
            return found;
        }
        let Some(back) = recall::recall(core, site, client.matched, &self.key).await else {
            return Found::Nothing;
        };
        let (key, fields) = (self.key.as_str(), &client.headers);
        let body = self.object.ours(core.edge.store.select(key, &back, fields, core.now()));
        body.map_or(Found::Nothing, |body| Found::Answer(Ok(Slice::There(body))))
    }

    fn join(&self, tried: &[u64]) -> Option<Role> {
        Some(self.object.context.join_fetch(&self.key, tried, self.object.demand))
    }

    fn look_again(&mut self) -> Found<Self::Answer> {
        let body = self.object.stored(self.slicing.index);
        body.map_or(Found::Nothing, |body| Found::Answer(Ok(Slice::There(body))))
    }

    fn start(&mut self, lead: Lead) {
        let Object { context, key, .. } = self.object;
        let (forward, tasks) = (missing(None), &context.core.tasks);
        let task = Fetch { context: context.clone(), key: key.clone(), forward, lead };
        drop(tasks.spawn(SliceFetch(task).run(self.slicing.clone())));
    }

    async fn take(&mut self, guard: WaiterGuard, _leads: bool) -> Option<Self::Answer> {
        let Object { context, key, stored, demand, .. } = self.object;
        match guard.landed().await {
            FetchResult::Shared(partial) => {
                let epochs = &context.core.edge.epochs;
                let is_ours = partial.part.is_some()
                    && may_combine(&partial.head.validators, &stored.head().validators)
                    && epochs.may_share(*demand, guard.stamp(), &key.resource(), &partial.tags);
                let reader = partial.flow.read().filter(|_| is_ours);
                reader.map(|reader| Ok(Slice::Arriving(reader)))
            }
            FetchResult::Changed => Some(Err(Broken::Changed)),
            FetchResult::Failed(error) => Some(Err(Broken::Failed(error))),
            FetchResult::Refused { upstream, status } => {
                let upstream = upstream.to_string();
                let error = FetchError::SharedFailure { upstream, status };
                Some(Err(Broken::Failed(Arc::new(error))))
            }
            FetchResult::Complete(_)
            | FetchResult::Validated(_)
            | FetchResult::Stored
            | FetchResult::Private => None,
        }
    }
}

/// The next slice, requested while the current one is sent, so that the client does not wait a
/// round trip for each.
enum Coming {
    ClientRequest(Pin<Box<dyn Future<Output = Result<Slice, Broken>> + Send>>),
    Here(Option<Result<Slice, Broken>>),
}

impl Coming {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Slice, Broken>> {
        match self {
            Self::ClientRequest(client) => client.as_mut().poll(context),
            Self::Here(slice) => slice.take().map_or(Poll::Pending, Poll::Ready),
        }
    }
}

/// A body made of slices.
pub(crate) struct Assembly {
    object: Object,
    plan: VecDeque<Piece>,
    /// The rest of the current range.
    range: Option<ByteRange>,
    /// The first slice, which arrived before the head was sent.
    first: Option<Slice>,
    coming: Option<Coming>,
    /// Runs while the client waits for a slice.
    overdue: Option<Pin<Box<Sleep>>>,
}

impl fmt::Debug for Assembly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Assembly").field("plan", &self.plan).finish_non_exhaustive()
    }
}

impl Assembly {
    /// `first` is the first slice, if it was already fetched.
    pub(crate) fn new(object: Object, plan: Vec<Piece>, first: Option<Slice>) -> Self {
        Self { object, plan: plan.into(), range: None, first, coming: None, overdue: None }
    }

    /// Requests the slice with the next byte of the range.
    fn ask(&mut self, range: ByteRange) -> &mut Coming {
        let (object, index) = (&self.object, range.first / self.object.size);
        self.coming.get_or_insert_with(|| {
            let object = object.clone();
            Coming::ClientRequest(Box::pin(async move { object.slice(index).await }))
        })
    }

    /// Requests the next slice in advance.
    fn read_ahead(&mut self, context: &mut Context<'_>) {
        let Some(range) = self.range else { return };
        if let Poll::Ready(slice) = self.ask(range).poll(context) {
            self.coming = Some(Coming::Here(Some(slice)));
        }
    }

    /// Ready when the client has waited too long.
    fn poll_overdue(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let patience = self.object.patience();
        self.overdue.get_or_insert_with(|| Box::pin(sleep(patience))).as_mut().poll(context)
    }

    /// The part of `slice` that belongs to the current range.
    fn segment(&mut self, slice: Slice, range: ByteRange) -> Segment {
        let size = self.object.size;
        let start = range.first / size * size;
        let end = start.saturating_add(size - 1).min(range.last);
        self.range = (end < range.last).then(|| ByteRange { first: end + 1, last: range.last });
        let within = ByteRange { first: range.first - start, last: end - start };
        match slice {
            Slice::There(StoredBody::Disk(body)) => {
                let (length, mut parts) = FromDisk::new(&body, [Piece::Body(within)]);
                let object = self.object.clone();
                parts.go_on_with(Box::new(move |rest: Vec<Piece>| {
                    body.give_up(); // so that the slice is fetched again
                    let rest = rest.into_iter().map(|piece| match piece {
                        Piece::Body(ByteRange { first, last }) => {
                            Piece::Body(ByteRange { first: start + first, last: start + last })
                        }
                        text => text,
                    });
                    Box::new(Assembly::new(object, rest.collect(), None))
                }));
                Segment::Assembled(length, Box::new(parts))
            }
            Slice::There(body) => Segment::There(body.slice(within)),
            Slice::Arriving(reader) => Segment::Arriving(reader, within),
        }
    }
}

impl Segments for Assembly {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Segment, BodyError>>> {
        let range = match self.range {
            Some(range) => range,
            None => match self.plan.pop_front() {
                Some(Piece::Head(text) | Piece::Tail(text)) => {
                    let text = VecDeque::from([Bytes::from(text)]);
                    return Poll::Ready(Some(Ok(Segment::There(text))));
                }
                Some(Piece::Body(range)) => range,
                None => return Poll::Ready(None),
            },
        };
        self.range = Some(range);
        let slice = match self.first.take() {
            Some(first) => Ok(first),
            None => {
                let Poll::Ready(slice) = self.ask(range).poll(context) else {
                    ready!(self.poll_overdue(context));
                    return Poll::Ready(Some(Err(BodyError::Stalled(self.object.patience()))));
                };
                (self.coming, self.overdue) = (None, None);
                slice
            }
        };
        Poll::Ready(Some(match slice {
            Ok(slice) => {
                let segment = self.segment(slice, range);
                self.read_ahead(context);
                Ok(segment)
            }
            Err(Broken::Changed) => Err(BodyError::Changed),
            Err(Broken::Failed(_)) => Err(BodyError::Incomplete),
        }))
    }
}
