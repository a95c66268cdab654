//! Plays the steps of a case against the nodes, and records the exchanges.
//!
//! The timers in here only decide which orders of events occur. The oracle judges by the steps in
//! which a request started and ended, so it is right at any speed.

use std::sync::Arc;
use std::time::Duration;

use meridian_tests::seed::run_seed;
use meridian_tests::wait::pause;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::privacy::case::{Seeding, Step};
use crate::privacy::client::Connections;
use crate::privacy::history::{Exchange, Fetch, History, Phase};
use crate::privacy::nodes::Addresses;
use crate::privacy::oracle::withdrawal::SETTLING_REQUESTS;
use crate::privacy::page::Page;
use crate::privacy::request::{CAUSE, Request};
use crate::privacy::response::Response;
use crate::privacy::site::Site;
use crate::privacy::world::{CaseState, Gate, World};

/// How long a gate stays closed for requests that may be waiting for it.
const GATE_TIME: Duration = Duration::from_millis(80);

/// The same if `serve_stale_after` is short, so that it also fires at a busy edge.
const SLOW_GATE_TIME: Duration = Duration::from_millis(300);

/// The time between reloads, in which the edge can finish its background work.
const RELOAD_INTERVAL: Duration = Duration::from_millis(15);

/// A layer between the edge and the clients. Only broken variants change a response.
pub(super) type Layer = fn(&History, &Request, &mut Response);

/// The clients of one site.
pub(super) struct Player<'s> {
    world: World,
    addresses: Addresses,
    phase: Phase,
    layer: Layer,
    connections: Arc<Connections>,
    site: &'s Site,
    rehearsal_mark: Option<String>,
    case: u64,
    /// The refusals of this case whose rechecks have ended.
    settled_refusals: usize,
}

/// Requests in flight, each with its first step.
type Pending = JoinSet<(Request, usize, Response)>;

impl<'s> Player<'s> {
    pub(super) fn new(
        world: World,
        addresses: Addresses,
        phase: Phase,
        layer: Layer,
        site: &'s Site,
    ) -> Self {
        let connections = Arc::default();
        Self {
            world,
            addresses,
            phase,
            layer,
            connections,
            site,
            rehearsal_mark: None,
            case: 0,
            settled_refusals: 0,
        }
    }

    fn with_state<T>(&self, apply: impl FnOnce(&mut CaseState) -> T) -> T {
        self.world.with_case(self.case, apply)
    }

    pub(super) async fn play_steps(&mut self, case: u64, steps: &[Step]) {
        (self.case, self.settled_refusals) = (case, 0);
        let mut steps = steps.iter();
        while let Some(step) = steps.next() {
            self.wait_for_rechecks(step).await;
            let mut pending = Pending::new();
            let gate = step.held_part.map(|part| Gate {
                request: String::new(),
                part,
                reached: CancellationToken::new(),
                opened: CancellationToken::new(),
            });
            self.start_step(step.page, &step.requests, gate.clone(), &mut pending).await;
            if let Some(gate) = gate {
                gate.reached.run_until_cancelled(self.collect_responses(&mut pending)).await;
                if let Some(next) = gate.reached.is_cancelled().then(|| steps.next()).flatten() {
                    self.wait_for_rechecks(next).await;
                    self.start_step(next.page, &next.requests, None, &mut pending).await;
                }
                let time = if self.site.serves_stale_early { SLOW_GATE_TIME } else { GATE_TIME };
                drop(timeout(time, self.collect_responses(&mut pending)).await);
                gate.opened.cancel();
            }
            self.collect_responses(&mut pending).await;
            self.reload_while_outdated().await;
        }
    }

    /// Follows [`Self::play_steps`].
    pub(super) async fn play_seeding(&mut self, Seeding { url, page, steps }: &Seeding) {
        self.with_state(|state| state.history.pages.push(*page));
        let order = json!({"urls": [url], "for_outage_seconds": 86_400});
        run_seed(&self.addresses.format_admin_url(), &order).await;
        self.play_steps(self.case, steps).await;
    }

    /// The gate is for the first request.
    async fn start_step(
        &mut self,
        page: Page,
        requests: &[Request],
        mut gate: Option<Gate>,
        pending: &mut Pending,
    ) {
        if self.rehearsal_mark.is_none() && requests.iter().any(|request| request.is_rehearsal) {
            self.rehearsal_mark =
                Some(self.addresses.create_rehearsal_mark(&self.site.host(false)).await);
        }
        let (step, etag) = self.with_state(|state| {
            state.history.pages.push(page);
            let mut responses = state.history.exchanges.iter().map(|one| &one.response);
            let last = responses.rfind(|response| response.etag.is_some());
            (state.history.pages.len() - 1, last.and_then(|response| response.etag.clone()))
        });
        for (index, request) in requests.iter().enumerate() {
            let (mut request, id) = (request.clone(), format!("{}.{step}.{index}", self.case));
            let mark = self.rehearsal_mark.as_deref().filter(|_| request.is_rehearsal);
            request.headers.set("meridian-outage", mark);
            request.headers.set("if-none-match", etag.as_deref().filter(|_| request.is_returning));
            request.headers.set("x-request", Some(&id));
            request.headers.set(CAUSE, Some(&id));
            request.entrance = self.addresses.select_entrance(request.entrance);
            if let Some(gate) = gate.take() {
                self.with_state(|state| state.gate = Some(Gate { request: id, ..gate }));
            }
            let (connections, address) =
                (Arc::clone(&self.connections), self.addresses.find(request.entrance).unwrap());
            pending.spawn(async move {
                let response = connections.send(address, &request).await;
                (request, step, response)
            });
        }
    }

    async fn collect_responses(&self, pending: &mut Pending) {
        while let Some(done) = pending.join_next().await {
            let (request, first_step, mut response) = done.unwrap();
            self.with_state(|CaseState { history, .. }| {
                (self.layer)(history, &request, &mut response);
                let (phase, last_step) = (self.phase, history.pages.len() - 1);
                history.exchanges.push(Exchange {
                    request,
                    response,
                    phase,
                    first_step,
                    last_step,
                });
            });
        }
    }

    /// Repeats the last request while the edge may be working on its page in the background.
    async fn reload_while_outdated(&mut self) {
        for round in 0..SETTLING_REQUESTS + 2 {
            let last = self.with_state(|CaseState { history, .. }| {
                let (last, page) = (history.exchanges.last()?, *history.pages.last()?);
                let is_refreshing = page.is_withdrawn()
                    && page.outage.is_none()
                    && last.response.status == 200
                    && last.response.reports("hit; ttl=-")
                    && !last.request.is_rehearsal;
                let is_compressing = round < 2 && last.response.delta_status == "pending";
                (is_refreshing || is_compressing).then(|| (page, last.request.clone()))
            });
            let Some((page, request)) = last else { return };
            pause(RELOAD_INTERVAL).await;
            let mut pending = Pending::new();
            self.start_step(page, &[request], None, &mut pending).await;
            self.collect_responses(&mut pending).await;
        }
    }

    /// After a refusal, an edge hides a page until it has asked the origin itself. That must end
    /// before an outage starts, or the page is rightly lost.
    async fn wait_for_rechecks(&mut self, next: &Step) {
        let is_outage =
            next.page.outage.is_some() || next.requests.iter().any(|one| one.is_rehearsal);
        // Reading metrics is slow, so this is limited to cases in which a page must survive.
        let refusals = self.with_state(|CaseState { history, .. }| {
            let is_public = !history.pages.iter().any(Page::is_withdrawn)
                && history.fetches.iter().any(Fetch::has_page);
            history.fetches.iter().filter(|fetch| is_public && fetch.is_refusal()).count()
        });
        let is_checked = self.phase == Phase::Normal && self.site.function.is_none();
        if is_checked && is_outage && refusals > self.settled_refusals {
            self.addresses.wait_for_rechecks(self.site.shielded).await;
            self.settled_refusals = refusals;
        }
    }
}
