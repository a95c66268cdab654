//! How a request shares fetches: it joins a running one or leads a new one, waits for the result,
//! and tries the next if the answer does not match.

use std::future::ready;

use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::{Lead, Role};

/// What the store holds for a request.
#[derive(Debug)]
pub(crate) enum Found<A> {
    Answer(A),
    /// Out of date by now: look again.
    Outdated,
    Nothing,
}

impl<A> Found<A> {
    pub(crate) fn map<B>(self, with: impl FnOnce(A) -> B) -> Found<B> {
        match self {
            Self::Answer(answer) => Found::Answer(with(answer)),
            Self::Outdated => Found::Outdated,
            Self::Nothing => Found::Nothing,
        }
    }
}

/// A request that can share fetches, and what it fetches.
pub(crate) trait SharedFetch {
    type Answer: Send;

    /// Limit of fetches that a request waits for, as each takes time from its client.
    const MAX_FETCHES: usize = 3;

    /// Looks for an answer before joining or starting a fetch, unless that was done already.
    fn look(&mut self) -> impl Future<Output = Found<Self::Answer>> + Send {
        ready(Found::Nothing)
    }

    /// Joins a fetch that is not in `tried`, or starts one. `None` if the request must not share.
    fn join(&self, tried: &[u64]) -> Option<Role>;

    /// Looks into the store again before leading a fetch.
    fn look_again(&mut self) -> Found<Self::Answer>;

    /// Starts the task of the fetch.
    fn start(&mut self, lead: Lead);

    /// Waits for the fetch. `None` if its answer does not match this request.
    fn take(
        &mut self,
        guard: WaiterGuard,
        leads: bool,
    ) -> impl Future<Output = Option<Self::Answer>> + Send;
}

/// Answers a request from the store or from a shared fetch. `None` if the request needs its own
/// upstream request.
pub(crate) async fn join_or_lead<F: SharedFetch>(request: &mut F) -> Option<F::Answer> {
    let mut tried = Vec::new();
    for _ in 0..F::MAX_FETCHES {
        match request.look().await {
            Found::Answer(answer) => return Some(answer),
            Found::Outdated => continue,
            Found::Nothing => {}
        }
        let (guard, leads) = match request.join(&tried)? {
            Role::Follower(guard) => (guard, false),
            Role::Leader(lead) | Role::Apart(lead) => {
                // Another fetch may have ended since the last look.
                let found = request.look_again();
                if !matches!(found, Found::Nothing) {
                    lead.flight.land(FetchResult::Stored);
                }
                match found {
                    Found::Answer(answer) => return Some(answer),
                    Found::Outdated => continue,
                    Found::Nothing => {}
                }
                let guard = lead.add_waiter();
                request.start(lead);
                (guard, true)
            }
        };
        let number = guard.number();
        if let Some(answer) = request.take(guard, leads).await {
            return Some(answer);
        }
        tried.push(number);
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use http::HeaderMap;

    use super::*;
    use crate::collapse::Collapse;
    use crate::purge::epochs::{Epochs, Limits};
    use crate::store::key::CacheKey;

    /// A request whose fetches never bring an answer.
    struct Request {
        collapse: Arc<Collapse>,
        stored: Found<()>,
        started: usize,
        waited_for: Vec<u64>,
    }

    impl Request {
        fn new(collapse: &Arc<Collapse>, stored: Found<()>) -> Self {
            Self { collapse: Arc::clone(collapse), stored, started: 0, waited_for: Vec::new() }
        }
    }

    impl SharedFetch for Request {
        type Answer = ();

        #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
        fn join(&self, tried: &[u64]) -> Option<Role> {
            let key = CacheKey::from("s http  /k");
            let demand = self.collapse.epochs.demand();
            Some(self.collapse.join(&key, &HeaderMap::new(), tried, demand, Instant::now()))
        }

        fn look_again(&mut self) -> Found<()> {
            std::mem::replace(&mut self.stored, Found::Nothing)
        }

        fn start(&mut self, lead: Lead) {
            self.started += 1;
            drop(lead);
        }

        async fn take(&mut self, guard: WaiterGuard, _leads: bool) -> Option<()> {
            self.waited_for.push(guard.number());
            None
        }
    }

    fn collapse() -> Arc<Collapse> {
        let epochs = Epochs::new(Limits { selectors: 100, shards: 1 }, 0);
        Collapse::new(epochs, Duration::from_secs(30))
    }

    #[tokio::test]
    async fn leaders_check_the_store_before_fetching() {
        let collapse = collapse();
        let mut request = Request::new(&collapse, Found::Answer(()));
        assert_eq!(join_or_lead(&mut request).await, Some(()));
        assert_eq!((request.started, collapse.flights()), (0, 0));
    }

    #[tokio::test]
    async fn requests_give_up_after_three_fetches() {
        let collapse = collapse();
        let mut request = Request::new(&collapse, Found::Nothing);
        let Some(Role::Leader(other)) = request.join(&[]) else { panic!("nothing is under way") };
        assert_eq!(join_or_lead(&mut request).await, None);
        assert_eq!((request.started, request.waited_for[0]), (2, other.flight.number()));
        assert!(request.waited_for.is_sorted_by(|one, next| one < next), "each once");
        assert_eq!(request.waited_for.len(), 3);
    }
}
