//! What two users and a stranger do at one application, and what they see.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures_util::future::join_all;
use http::Method;
use meridian_tests::client::{Client, Reply};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::logins::application::Application;

pub(super) const SCRIPT: &str = "app.js";

/// Each user has another file at `my-file`.
const PATHS: [&str; 6] = ["home", SCRIPT, "files", "files/anna", "files/ben", "my-file"];

/// After the event that names a phase, each client requests all [`PATHS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Arrival,
    Login,
    Change,
    Slow,
    /// Ben stays logged in.
    Logout,
    Outage,
}

pub(super) const PHASES: [Phase; 6] =
    [Phase::Arrival, Phase::Login, Phase::Change, Phase::Slow, Phase::Logout, Phase::Outage];

pub(super) struct Visit {
    pub(super) application: Arc<Application>,
    pub(super) observations: Vec<Observation>,
    visitors: [Visitor; 3],
    rng: StdRng,
}

struct Visitor {
    name: &'static str,
    /// That of the application.
    url: String,
    cookies: BTreeMap<String, String>,
    api_key: Option<String>,
}

pub(super) struct Observation {
    pub(super) phase: Phase,
    pub(super) client: &'static str,
    pub(super) has_login: bool,
    pub(super) path: &'static str,
    pub(super) view: View,
    pub(super) varies_by_login: bool,
    pub(super) cache_status: String,
}

/// The parts of a response that a CDN must not change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct View {
    pub(super) status: u16,
    pub(super) body: String,
    location: Option<String>,
    cookie: Option<String>,
}

impl Visit {
    pub(super) fn new(application: Arc<Application>, site: &str, mut rng: StdRng) -> Self {
        let visitors = ["anna", "ben", "stranger"].map(|name| {
            let analytics = rng.random_bool(0.3).then(|| ("_ga".to_owned(), name.to_owned()));
            let url = format!("{site}/{}", application.number);
            Visitor { name, url, cookies: analytics.into_iter().collect(), api_key: None }
        });
        Self { application, observations: Vec::new(), visitors, rng }
    }

    pub(super) async fn play_phase(&mut self, phase: Phase) {
        self.application.lock_state().is_slow = phase == Phase::Slow;
        self.application.lock_state().is_down = phase == Phase::Outage;
        self.visitors.shuffle(&mut self.rng);
        for visitor in &mut self.visitors {
            let form = match (phase, visitor.name) {
                (Phase::Login, "anna" | "ben") => Some("login"),
                (Phase::Change, _) => Some("save"),
                (Phase::Logout, "anna") => Some("logout"),
                _ => None,
            };
            let mut replies = Vec::new();
            if let Some(form) = form {
                let reply = visitor.send_request(Method::POST, form).await;
                visitor.keep_cookie(&reply);
                // A program goes on with a key that has been revoked.
                if phase == Phase::Login && self.application.has_api_keys {
                    visitor.api_key = Some(reply.text().to_owned());
                }
                replies.push((form, reply));
            }
            // As in a browser, the first page comes before its assets, and sets a cookie.
            if phase == Phase::Arrival {
                let reply = visitor.send_request(Method::GET, "start").await;
                visitor.keep_cookie(&reply);
            }
            let reads = PATHS.map(|path| visitor.send_request(Method::GET, path));
            replies.extend(PATHS.into_iter().zip(join_all(reads).await));
            for (path, reply) in replies {
                visitor.keep_cookie(&reply);
                self.observations.push(visitor.observe_reply(phase, path, &reply));
            }
        }
    }
}

impl Visitor {
    async fn send_request(&self, method: Method, path: &str) -> Reply {
        let pairs = self.cookies.iter().map(|(name, value)| format!("{name}={value}"));
        let cookies = Vec::from_iter(pairs).join("; ");
        let mut headers = Vec::new();
        headers.extend((!cookies.is_empty()).then_some(("cookie", cookies.as_str())));
        headers.extend(self.api_key.as_deref().map(|key| ("x-api-key", key)));
        let body = if method == Method::POST { self.name } else { "" };
        Client::request(method, &format!("{}/{path}", self.url), &headers, body.into()).await
    }

    fn keep_cookie(&mut self, reply: &Reply) {
        if let Some((name, value)) = reply.header("set-cookie").and_then(|it| it.split_once('=')) {
            self.cookies.insert(name.to_owned(), value.to_owned());
            self.cookies.retain(|_, value| !value.is_empty());
        }
    }

    fn observe_reply(&self, phase: Phase, path: &'static str, reply: &Reply) -> Observation {
        let has_session = self.cookies.contains_key("session");
        Observation {
            phase,
            client: self.name,
            has_login: has_session || self.api_key.is_some(),
            path,
            view: View {
                status: reply.status.as_u16(),
                body: reply.text().to_owned(),
                location: reply.header("location").map(str::to_owned),
                cookie: reply.header("set-cookie").map(str::to_owned),
            },
            varies_by_login: has_session && reply.header("vary") == Some("Cookie"),
            cache_status: reply.cache_statuses(),
        }
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { phase, client, path, view, cache_status, .. } = self;
        write!(f, "{phase:?}: {client} requests {path}, and gets {view:?} [{cache_status}]")
    }
}
