//! Takes the steps of a case, with a client running.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use meridian_tests::client::Client;
use meridian_tests::control::Control;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::wait_for_exits;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled};
use serde_json::json;

use crate::outage_steps::case::{Case, Id, Setup, Step};
use crate::outage_steps::nodes::{DOWNLOAD_HOST, MAX_SELECTORS, Nodes};
use crate::outage_steps::pages::{HOST, Kind, Page, Pages, RULES, State};

/// An edge copies one in ten of the owners' hits.
pub(super) const REQUESTS_FOR_A_COPY: usize = 10;

/// The client's pause between requests, which leaves the CPU to the step.
const THINK_TIME: Duration = Duration::from_millis(20);

const BOT_RULE: &str = "
[[rule]]
when.header = [{ name = 'user-agent', regex = 'BadBot' }]
respond = { status = 403 }
";

const MAINTENANCE_RULE: &str = "
[[rule]]
name = 'maintenance'
unless.network = ['10.0.0.0/8']
respond = { status = 503, content_type = 'text/html', body = 'Back at noon' }
response_set = ['Retry-After: 3600', 'Cache-Control: no-store']
";

const API_RULE: &str = "
[[rule]]
when.path = ['/api/*']
request_set = ['X-Version: 2']
";

/// Fails with a report on the first step that has a violation.
pub(super) async fn play_case(case: &Case) -> Result<(), String> {
    eprintln!("MERIDIAN_OUTAGE_CASE='{}'", serde_json::to_string(case).unwrap());
    let mut player = Player::new(case.setup).await;
    player.begin_outage(case.setup).await;
    assert_eq!(player.report_violations("before the outage"), Ok(()));
    for (number, step) in (1..).zip(&case.steps) {
        player.take_step_with_client(*step).await;
        player.report_violations(&format!("during step {number}, {step:?}"))?;
        player.share_visit(number, Page::is_busy).await;
        player.report_violations(&format!("after step {number}, {step:?}"))?;
    }
    if case.setup.shields > 0 {
        player.take_step(Step::Start(Id::Remote(1))).await;
    }
    player.share_visit(0, |_| true).await;
    player.report_violations("at the end")
}

pub(super) struct Player {
    pub(super) nodes: Nodes,
    pub(super) pages: Rc<Pages>,
    pub(super) origin: Option<ScriptedOrigin>,
    rules: String,
}

impl Player {
    pub(super) async fn new(setup: Setup) -> Self {
        Self::with_pages(setup, |_| true).await
    }

    /// The site has only the selected pages.
    pub(super) async fn with_pages(setup: Setup, select: impl Fn(&Page) -> bool) -> Self {
        let origin = ScriptedOrigin::start().await;
        let mut pages = Pages::publish(&origin, setup.count_groups());
        pages.all.retain(select);
        Self {
            nodes: Nodes::start(setup, &origin).await,
            pages: Rc::new(pages),
            origin: Some(origin),
            rules: RULES.to_owned(),
        }
    }

    /// Starts the edges, fills their caches, and makes the origin fail.
    pub(super) async fn begin_outage(&mut self, setup: Setup) {
        for id in (1..=setup.shields).map(Id::Shield).chain((1..=setup.edges).map(Id::Edge)) {
            self.nodes.start_edge(id).await;
        }
        self.nodes.wait_for_membership().await;
        if setup.has_full_memory {
            self.nodes.fill_memory().await;
        }
        self.visit_edge(Id::Edge(1), |_| true).await;
        let is_hot = |page: &&Page| page.is_busy() && page.kind == Kind::Fresh;
        for page in self.pages.all.iter().filter(is_hot) {
            for _ in 0..REQUESTS_FOR_A_COPY {
                self.visit_edges(|other| other.path == page.path).await;
            }
        }
        for page in &self.pages.all {
            self.origin.as_ref().unwrap().script(&page.path, status(500));
        }
    }

    pub(super) async fn visit_edge(&self, id: Id, select: impl Fn(&Page) -> bool) {
        self.pages.visit(&id.name(), &self.nodes.edges[&id].url, select).await;
    }

    pub(super) async fn visit_edges(&self, select: impl Fn(&Page) -> bool) {
        for (id, _) in self.nodes.list_entrances() {
            self.visit_edge(id, &select).await;
        }
    }

    /// Requests the removed pages at every edge. In a small run, the edges of the first region
    /// share the selected pages, differently in each `round`.
    async fn share_visit(&self, round: usize, select: impl Fn(&Page) -> bool) {
        let entrances = self.nodes.list_entrances();
        let sharing = entrances.iter().filter(|(id, _)| matches!(id, Id::Edge(_))).count();
        for (position, (id, _)) in entrances.iter().enumerate() {
            let gets_all = choose_size(matches!(id, Id::Remote(_)), true);
            let is_assigned = |page: &Page| {
                gets_all || (round + page.group + page.kind as usize) % sharing == position
            };
            self.visit_edge(*id, |page| !page.is_available() || select(page) && is_assigned(page))
                .await;
        }
    }

    pub(super) fn report_violations(&self, when: &str) -> Result<(), String> {
        let result = self.pages.report_violations();
        result.map_err(|report| format!("{when}:\n{report}{}", self.nodes.format_handovers()))
    }

    async fn take_step_with_client(&mut self, step: Step) {
        let mut entrances = self.nodes.list_entrances();
        match step {
            // As a load balancer does.
            Step::Stop(id) | Step::StopDuringPurge(id, _) => entrances.retain(|one| one.0 != id),
            Step::ShowMaintenance => entrances.clear(),
            _ => {}
        }
        let pages = Rc::clone(&self.pages);
        let is_done = Cell::new(false);
        let client = async {
            let busy = pages.all.iter().filter(|page| page.is_busy() || !page.is_available());
            let requests = busy.cycle().zip(entrances.iter().cycle());
            for (page, (id, url)) in requests.take_while(|_| !is_done.get()) {
                pages.check_page(page, &id.name(), url).await;
                pause(scaled(THINK_TIME)).await;
            }
        };
        tokio::join!(client, async {
            Box::pin(self.take_step(step)).await;
            is_done.set(true);
        });
    }

    pub(super) async fn take_step(&mut self, step: Step) {
        let control = self.nodes.replica.control();
        match step {
            Step::StopOrigin => self.origin = None,
            Step::Start(id) => self.nodes.start_edge(id).await,
            Step::Stop(id) => self.nodes.edge_mut(id).stop().await,
            Step::StopDuringPurge(id, group) => {
                let purge = purge_group(&control, &self.pages, group);
                tokio::join!(self.nodes.edge_mut(id).stop(), purge);
            }
            Step::Drain(id) => self.set_drained(id, true).await,
            Step::Undrain(id) => self.set_drained(id, false).await,
            Step::Upgrade(id) => self.upgrade_during_download(id).await,
            Step::Restore => self.nodes.restore_replica().await,
            Step::RaiseLastResort => {
                self.rules = self.rules.replace("'1d'", "'2d'");
                self.nodes.put_site(&self.rules).await;
            }
            Step::ToggleBotRule => self.toggle_rule(BOT_RULE).await,
            Step::ChangeOtherPaths => self.toggle_rule(API_RULE).await,
            Step::ShowMaintenance => {
                self.toggle_rule(MAINTENANCE_RULE).await;
                for (_, url) in self.nodes.list_entrances() {
                    let reply = self.pages.all[0].request(&url).await.unwrap();
                    assert_eq!(reply.text(), "Back at noon");
                }
                self.toggle_rule(MAINTENANCE_RULE).await;
            }
            Step::Purge(group) => purge_group(&control, &self.pages, group).await,
            Step::SoftPurge => {
                control.purge_everywhere(&json!({"prefix": "/", "soft": true})).await;
            }
            Step::Withdraw(id, group) => self.withdraw_group(id, group).await,
            Step::Delete(id, group) => self.delete_group(id, group).await,
            Step::FloodWithPosts(id) => {
                send_posts(self.origin.as_ref().unwrap(), &self.nodes.edges[&id].url).await;
            }
            Step::Visit(id) => self.visit_edge(id, |_| true).await,
        }
        self.nodes.wait_for_membership().await;
    }

    pub(super) async fn set_drained(&mut self, id: Id, is_drained: bool) {
        let action = if is_drained { "drain" } else { "undrain" };
        self.nodes.replica.run(&["node", action, &id.name()]).await;
        self.nodes.edge_mut(id).is_drained = is_drained;
    }

    /// A new rule comes first, so that the positions of all others change.
    async fn toggle_rule(&mut self, rule: &str) {
        if self.rules.contains(rule) {
            self.rules = self.rules.replace(rule, "");
        } else {
            self.rules.insert_str(0, rule);
        }
        self.nodes.put_site(&self.rules).await;
    }

    async fn upgrade_during_download(&mut self, id: Id) {
        let gate = Gate::closed();
        let script = ok("start, ").header("cache-control", "no-store").then_wait_for(&gate, "end");
        self.nodes.downloads.script_default(script);
        let mut client = Client::http1(&self.nodes.edges[&id].url).await.unwrap();
        let request = Request::get("/").header("host", DOWNLOAD_HOST).body(Bytes::new()).unwrap();
        let download = client.send_streaming(request).await.unwrap();
        let old = self.nodes.edge_mut(id).upgrade().await;
        self.visit_edges(Page::is_busy).await;
        gate.open();
        assert_eq!(download.into_body().collect().await.unwrap().to_bytes(), "start, end");
        drop(client);
        wait_for_exits(&[old]).await;
    }

    /// Returns the available pages of `group` whose requests now go to the origin.
    async fn expire_group(&self, group: usize) -> Vec<&Page> {
        // Fresh pages have copies at other members, but must expire to reach the origin.
        let expire = json!({"url": format!("{HOST}/Fresh/{group}"), "soft": true});
        self.nodes.replica.control().purge_everywhere(&expire).await;
        let pages = self.pages.all.iter().filter(|page| page.group == group && page.is_available());
        pages.filter(|page| page.is_expired() || page.kind == Kind::Fresh).collect()
    }

    async fn delete_group(&self, id: Id, group: usize) {
        let origin = self.origin.as_ref().unwrap();
        let mut client = Client::http1(&self.nodes.edges[&id].url).await.unwrap();
        for page in self.expire_group(group).await {
            page.state.set(State::Leaving);
            origin.script_fn(&page.path, |request| {
                status(if request.method == "DELETE" { 204 } else { 500 })
            });
            let request = Request::delete(&page.path).header("host", HOST);
            let reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
            assert_eq!(reply.status, 204, "{reply:?}");
            // An edge that remembers a failure does not ask the owner, whose notice is on its way.
            for (_, url) in self.nodes.list_entrances().into_iter().filter(|_| page.is_busy()) {
                eventually(format!("{} is gone", page.path), WAIT_TIMEOUT, async || {
                    page.request(&url).await.ok().filter(|reply| reply.status != 200)
                })
                .await;
            }
            page.state.set(State::Withdrawn);
        }
    }

    async fn withdraw_group(&self, id: Id, group: usize) {
        let origin = self.origin.as_ref().unwrap();
        let url = &self.nodes.edges[&id].url;
        let refusal = [403, 404, 410][group % 3];
        for page in self.expire_group(group).await {
            page.state.set(State::Leaving);
            origin.script(&page.path, status(refusal));
            // An edge remembers the last failure for `failure_ttl`.
            eventually(format!("{} is refused", page.path), WAIT_TIMEOUT, async || {
                page.request_as_outsider(url).await.ok().filter(|reply| reply.status == refusal)
            })
            .await;
            origin.script(&page.path, status(500));
            page.state.set(State::Withdrawn);
        }
    }
}

async fn purge_group(control: &Control, pages: &Pages, group: usize) {
    let members = || pages.all.iter().filter(|page| page.group == group);
    members().filter(|page| page.is_available()).for_each(|page| page.state.set(State::Leaving));
    control.purge_everywhere(&json!({"tag": format!("group-{group}")})).await;
    members().for_each(|page| page.state.set(State::Purged));
}

/// Each POST invalidates three URLs.
async fn send_posts(origin: &ScriptedOrigin, edge: &str) {
    let mut client = Client::http1(edge).await.unwrap();
    for number in 0..MAX_SELECTORS / 3 + 10 {
        let path = format!("/comments/{number}");
        let script = status(204).header("location", &format!("{path}/thanks"));
        origin.script(&path, script.header("content-location", &format!("{path}/text")));
        let request = Request::post(path).header("host", HOST);
        let reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
        assert_eq!(reply.status, 204, "{reply:?}");
    }
}
