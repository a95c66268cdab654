//! How a request shares fetches: it joins a running one or leads a new one, waits for the result,
//! and tries the next if the response does not match.

use std::future::ready;

use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};

/// Result of a cache lookup.
#[derive(Debug)]
pub(crate) enum LookupResult<A> {
    Hit(A),
    /// The result is already out of date: repeat the lookup.
    Outdated,
    Miss,
}

impl<A> LookupResult<A> {
    pub(crate) fn map<B>(self, convert: impl FnOnce(A) -> B) -> LookupResult<B> {
        match self {
            Self::Hit(response) => LookupResult::Hit(convert(response)),
            Self::Outdated => LookupResult::Outdated,
            Self::Miss => LookupResult::Miss,
        }
    }
}

/// A request that can share fetches with others.
pub(crate) trait SharedFetch {
    type Output: Send;

    /// Max fetches that a request waits for, as each adds latency.
    const MAX_FETCHES: usize = 3;

    /// Looks up the cache before joining or starting a fetch, unless that was done already.
    fn lookup(&mut self) -> impl Future<Output = LookupResult<Self::Output>> + Send {
        ready(LookupResult::Miss)
    }

    /// Joins a fetch that passes `filter`, or starts one. `None` if the request must not share.
    fn join(&self, filter: JoinFilter<'_>) -> Option<CollapseRole>;

    /// Repeats the cache lookup before leading a fetch.
    fn lookup_again(&mut self) -> LookupResult<Self::Output>;

    /// Starts the task of the fetch.
    fn start(&mut self, leader: LeaderGuard);

    /// Waits for the fetch. `None` if its response does not match this request.
    fn wait_for_response(
        &mut self,
        guard: WaiterGuard,
        is_leader: bool,
    ) -> impl Future<Output = Option<Self::Output>> + Send;
}

/// Serves a request from the cache or from a shared fetch. `None` if the request needs its own
/// upstream request.
pub(crate) async fn join_or_lead<F: SharedFetch>(request: &mut F) -> Option<F::Output> {
    let mut tried = Vec::new();
    let mut needs_own_fetch = false;
    for _ in 0..F::MAX_FETCHES {
        match request.lookup().await {
            LookupResult::Hit(response) => return Some(response),
            LookupResult::Outdated => continue,
            LookupResult::Miss => {}
        }
        let (guard, is_leader) =
            match request.join(JoinFilter { tried: &tried, needs_own_fetch })? {
                CollapseRole::Follower(guard) => (guard, false),
                CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => {
                    // Another fetch may have ended since the last lookup.
                    let found = request.lookup_again();
                    if !matches!(found, LookupResult::Miss) {
                        // Followers may have joined already, and a dropped leader would fail them.
                        leader.flight.complete(FetchResult::AlreadyCached);
                    }
                    match found {
                        LookupResult::Hit(response) => return Some(response),
                        LookupResult::Outdated => continue,
                        LookupResult::Miss => {}
                    }
                    // Before the start, or the fetch could see no client and give up.
                    let guard = leader.add_waiter();
                    request.start(leader);
                    (guard, true)
                }
            };
        let id = guard.id();
        let followed = (!is_leader).then(|| guard.share_flight());
        if let Some(response) = request.wait_for_response(guard, is_leader).await {
            return Some(response);
        }
        // The response was private, without a TTL, another variant, or purged meanwhile.
        tried.push(id);
        needs_own_fetch |= followed.is_some_and(|flight| flight.needs_own_fetch());
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use http::HeaderMap;
    use meridian_edge_cache::purge::epochs::{EpochLimits, Epochs};
    use meridian_edge_cache::store::key::CacheKey;

    use super::*;
    use crate::collapse::Collapser;

    /// A request whose fetches never bring an answer.
    struct Request {
        collapse: Arc<Collapser>,
        stored: LookupResult<()>,
        started: usize,
        waited_for: Vec<u64>,
    }

    impl Request {
        fn new(collapse: &Arc<Collapser>, stored: LookupResult<()>) -> Self {
            Self { collapse: Arc::clone(collapse), stored, started: 0, waited_for: Vec::new() }
        }
    }

    impl SharedFetch for Request {
        type Output = ();

        #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
        fn join(&self, filter: JoinFilter<'_>) -> Option<CollapseRole> {
            let key = CacheKey::from("s http  /k");
            let demand = self.collapse.epochs.required_epoch();
            let hop = crate::collapse::flight::Hop::Direct;
            Some(self.collapse.join(&key, &HeaderMap::new(), filter, demand, hop, Instant::now()))
        }

        fn lookup_again(&mut self) -> LookupResult<()> {
            std::mem::replace(&mut self.stored, LookupResult::Miss)
        }

        fn start(&mut self, lead: LeaderGuard) {
            self.started += 1;
            drop(lead);
        }

        async fn wait_for_response(&mut self, guard: WaiterGuard, _leads: bool) -> Option<()> {
            self.waited_for.push(guard.id());
            None
        }
    }

    fn collapse() -> Arc<Collapser> {
        let epochs = Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 0);
        Collapser::new(epochs, Duration::from_secs(30))
    }

    #[tokio::test]
    async fn leaders_check_the_store_before_fetching() {
        let collapse = collapse();
        let mut request = Request::new(&collapse, LookupResult::Hit(()));
        assert_eq!(join_or_lead(&mut request).await, Some(()));
        assert_eq!((request.started, collapse.flight_count()), (0, 0));
    }

    #[tokio::test]
    async fn requests_give_up_after_three_fetches() {
        let collapse = collapse();
        let mut request = Request::new(&collapse, LookupResult::Miss);
        let Some(CollapseRole::Leader(other)) = request.join(JoinFilter::ANY) else {
            panic!("nothing is under way")
        };
        assert_eq!(join_or_lead(&mut request).await, None);
        assert_eq!((request.started, request.waited_for[0]), (2, other.flight.id()));
        assert!(request.waited_for.is_sorted_by(|one, next| one < next), "each once");
        assert_eq!(request.waited_for.len(), 3);
    }
}
