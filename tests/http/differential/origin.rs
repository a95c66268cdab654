//! The two origin servers of one deployment, which are also its auth service.
//!
//! Records and pages have the servers' names in place of their addresses, which differ between
//! deployments.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};

use crate::differential::message::Message;
use crate::differential::page::{Page, State};

pub(super) const ERROR_PAGE: &str = "the error page";

/// All clients send this header, and no wildcard removes it. The edge's own requests lack it.
pub(super) const CLIENT_MARK: &str = "cache-client";

pub(super) struct Origins {
    servers: Vec<(&'static str, ScriptedOrigin)>,
    pages: Arc<Pages>,
}

type Pages = Mutex<HashMap<String, ServedPage>>;

struct ServedPage {
    page: Page,
    state: State,
    requests: Vec<Message>,
    last_etag: String,
}

impl Origins {
    pub(super) async fn start() -> Self {
        let pages = Arc::new(Pages::default());
        let mut servers = Vec::new();
        for name in ["main", "api"] {
            let server = ScriptedOrigin::start().await;
            let address = server.address();
            let pages = Arc::clone(&pages);
            server.script_fn("", move |request| {
                respond(&pages, read_request(name, &address, request))
            });
            servers.push((name, server));
        }
        Self { servers, pages }
    }

    pub(super) fn insert_addresses(&self, config: &str) -> String {
        self.servers.iter().fold(config.to_owned(), |config, (name, server)| {
            config.replace(&format!("{name}.origin"), &server.address())
        })
    }

    /// Returns the last `ETag` that the page had.
    pub(super) fn set_state(&self, page: &Page, state: State) -> String {
        let mut pages = self.pages.lock().unwrap();
        let served = pages.entry(page.id.clone()).or_insert_with(|| ServedPage {
            page: page.clone(),
            state,
            requests: Vec::new(),
            last_etag: "\"none\"".to_owned(),
        });
        served.state = state;
        served.last_etag.clone()
    }

    pub(super) fn take_requests(&self, page: &Page) -> Vec<Message> {
        std::mem::take(&mut self.pages.lock().unwrap().get_mut(&page.id).unwrap().requests)
    }
}

fn read_request(server: &str, address: &str, request: &ReceivedRequest) -> Message {
    let mut message = Message::from_headers(&request.headers);
    for value in message.0.values_mut().filter(|value| value.contains(address)) {
        *value = value.replace(address, &format!("{server}.origin"));
    }
    let own_port = address.rsplit(':').next().unwrap();
    message.edit("header x-forwarded-port", |port| port.replace(own_port, "its own"));
    message.add("server", server);
    message.add("method", request.method.as_str());
    message.add("target", &request.path);
    message.add_body(&String::from_utf8_lossy(&request.body));
    message
}

fn respond(pages: &Pages, request: Message) -> Script {
    let is_auth = request.get("target") == "/auth";
    let target = if is_auth { request.header("x-forwarded-uri") } else { request.get("target") };
    let mut pages = pages.lock().unwrap();
    let Some(id) = target.split(['/', '.']).find(|id| pages.contains_key(*id)) else {
        let body = if target.ends_with("/error.html") { ERROR_PAGE } else { "another page" };
        return ok(body).header("cache-control", "max-age=3600");
    };
    // A recheck that fails changes nothing, so it does not matter when it ends.
    let is_bucket = !request.header("x-amz-date").is_empty();
    let served = pages.get_mut(id).unwrap();
    let is_guest = served.page.serves_guests && request.header("user-agent") != "meridian-recheck";
    if request.header(CLIENT_MARK).is_empty() && !is_bucket && !is_guest {
        return status(429);
    }
    let script = if !is_auth {
        served.last_etag = served.page.format_etag(served.state, &request);
        served.page.respond(served.state, &request)
    } else if request.header("cookie").contains("ben") {
        status(401)
    } else {
        let is_user = request.header("cookie").contains("anna");
        status(200).header("x-tenant", if is_user { "staff" } else { "guest" })
    };
    served.requests.push(request);
    script
}
