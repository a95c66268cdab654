//! An application with a login and a file for each user, with the headers of a real framework.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::Method;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

/// Slow, but not hung.
const SLOW_RESPONSE: Duration = Duration::from_millis(1_500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Header {
    Modified,
    Etag,
    WeakEtag,
    CacheControl(&'static str),
    PastExpires,
    VaryCookie,
    /// It is set if the request lacks it.
    Cookie(&'static str),
}

/// The headers of its helper for files, and of its rendered pages.
pub(super) struct Framework {
    name: &'static str,
    file: &'static [Header],
    page: &'static [Header],
}

const PHP_SESSION: &[Header] = &[
    Header::CacheControl("no-store, no-cache, must-revalidate"),
    Header::PastExpires,
    Header::Cookie("PHPSESSID"),
];

pub(super) const FRAMEWORKS: [Framework; 9] = {
    use Header::{CacheControl, Cookie, Etag, Modified, VaryCookie, WeakEtag};
    [
        Framework { name: "Jupyter", file: &[Modified], page: &[Etag, Cookie("_xsrf")] },
        Framework { name: "Go ServeContent", file: &[Modified], page: &[] },
        Framework { name: "FastAPI FileResponse", file: &[Modified, Etag], page: &[] },
        Framework { name: "nginx X-Accel-Redirect", file: &[Modified, Etag], page: &[VaryCookie] },
        Framework {
            name: "Express",
            file: &[CacheControl("public, max-age=0"), Modified, WeakEtag],
            page: &[WeakEtag],
        },
        Framework {
            name: "Django",
            file: &[Modified, VaryCookie],
            page: &[VaryCookie, Cookie("csrftoken")],
        },
        Framework {
            name: "Flask send_file",
            file: &[CacheControl("no-cache"), Modified, Etag, VaryCookie],
            page: &[VaryCookie],
        },
        Framework {
            name: "Rails",
            file: &[CacheControl("private")],
            page: &[CacheControl("max-age=0, private, must-revalidate"), WeakEtag],
        },
        Framework { name: "PHP", file: PHP_SESSION, page: PHP_SESSION },
    ]
};

pub(super) struct Application {
    /// It has the paths below `/NUMBER/`.
    pub(super) number: usize,
    pub(super) has_api_keys: bool,
    framework: &'static Framework,
    /// The status for a client that may not read a file.
    refusal: u16,
    /// The home page of guests is a static file.
    has_static_home: bool,
    file_type: &'static str,
    /// The owners of files, by the time of their last change. `guest` owns the public ones.
    owners: [&'static str; 3],
    failure: u16,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) is_slow: bool,
    pub(super) is_down: bool,
    logged_in: BTreeSet<String>,
    /// The users that have changed their file.
    saved: BTreeSet<String>,
}

/// A body and what its headers are made of.
struct Resource<'r> {
    body: String,
    owner: &'r str,
    content_type: &'static str,
    headers: &'static [Header],
}

pub(super) fn serve_applications(origin: &ScriptedOrigin, applications: Vec<Arc<Application>>) {
    origin.script_fn("", move |request| {
        let (number, path) = request.path[1..].split_once('/').unwrap();
        applications[number.parse::<usize>().unwrap()].respond(path, request)
    });
}

fn read_cookie<'r>(request: &'r ReceivedRequest, name: &str) -> Option<&'r str> {
    let mut pairs = request.header("cookie")?.split("; ");
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

impl Application {
    pub(super) fn generate(rng: &mut StdRng, number: usize) -> Self {
        let mut owners = ["anna", "ben", "guest"];
        owners.shuffle(rng);
        Self {
            number,
            has_api_keys: number / FRAMEWORKS.len() % 2 == 1,
            framework: &FRAMEWORKS[number % FRAMEWORKS.len()],
            refusal: *[302, 401, 403, 404, 404].choose(rng).unwrap(),
            has_static_home: rng.random_bool(0.5),
            file_type: ["text/plain", "application/pdf", "image/png"].choose(rng).unwrap(),
            owners,
            failure: *[500, 502, 503].choose(rng).unwrap(),
            state: Mutex::default(),
        }
    }

    /// Whether its headers let a cache give the script to everyone.
    pub(super) fn has_cacheable_script(&self) -> bool {
        self.framework.file.iter().all(|header| matches!(header, Header::Modified | Header::Etag))
    }

    pub(super) fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn respond(&self, path: &str, request: &ReceivedRequest) -> Script {
        let mut state = self.lock_state();
        let named = match self.has_api_keys {
            true => request.header("x-api-key"),
            false => read_cookie(request, "session"),
        };
        let user = named.filter(|user| state.logged_in.contains(*user));
        let script = if state.is_down {
            status(self.failure).body("down")
        } else if path == "start" {
            ok("start").header("set-cookie", "consent=yes")
        } else if request.method == Method::POST {
            self.apply_form(&mut state, path, user, request)
        } else if let Some(resource) = self.find_resource(&state, path, user) {
            self.send_resource(&state, &resource, request)
        } else if self.refusal == 302 {
            status(302).header("location", "login")
        } else {
            status(self.refusal).body("refused")
        };
        script.with_delay(if state.is_slow { SLOW_RESPONSE } else { Duration::ZERO })
    }

    fn apply_form(
        &self,
        state: &mut State,
        path: &str,
        user: Option<&str>,
        request: &ReceivedRequest,
    ) -> Script {
        let set_session = |value: &str| match self.has_api_keys {
            true => ok(value.to_owned()),
            false => status(204).header("set-cookie", &format!("session={value}")),
        };
        match (path, user) {
            ("login", _) => {
                let name = std::str::from_utf8(&request.body).unwrap();
                state.logged_in.insert(name.to_owned());
                set_session(name)
            }
            ("save", Some(user)) => {
                state.saved.insert(user.to_owned());
                status(204)
            }
            ("logout", Some(user)) => {
                state.logged_in.remove(user);
                set_session("")
            }
            _ => status(403),
        }
    }

    fn find_resource<'r>(
        &self,
        state: &State,
        path: &str,
        user: Option<&'r str>,
    ) -> Option<Resource<'r>> {
        let Framework { file, page, .. } = *self.framework;
        let owner = user.unwrap_or("guest");
        let version = if state.saved.contains(owner) { "saved" } else { "draft" };
        let html = |body, headers| Resource { body, owner, content_type: "text/html", headers };
        match (path, user) {
            ("app.js", _) => Some(Resource {
                body: "start();".to_owned(),
                owner: "guest",
                content_type: "text/javascript",
                headers: file,
            }),
            ("home", None) => {
                Some(html("welcome".to_owned(), if self.has_static_home { file } else { page }))
            }
            ("home", Some(_)) => Some(html(format!("hello, {owner}"), page)),
            ("files", Some(_)) => Some(html(format!("{owner} has one {version} file"), page)),
            (_, Some(_)) if path == "my-file" || path.strip_prefix("files/") == user => {
                let body = format!("the {version} file of {owner}");
                Some(Resource { body, owner, content_type: self.file_type, headers: file })
            }
            _ => None,
        }
    }

    fn compute_date(&self, state: &State, owner: &str) -> SystemTime {
        let rank = self.owners.iter().position(|one| *one == owner).unwrap();
        let days = 18_000 + rank + if state.saved.contains(owner) { 10 } else { 0 };
        UNIX_EPOCH + Duration::from_secs(86_400 * days as u64)
    }

    /// Evaluates conditions by RFC 9110 §13.2.2, so any later date gets a 304.
    fn send_resource(
        &self,
        state: &State,
        resource: &Resource<'_>,
        request: &ReceivedRequest,
    ) -> Script {
        let mut hasher = DefaultHasher::new();
        resource.body.hash(&mut hasher);
        let etag = format!("\"{:x}\"", hasher.finish());
        let date = self.compute_date(state, resource.owner);
        let has = |header| resource.headers.contains(&header);
        let since = request.header("if-modified-since").map(httpdate::parse_http_date);
        let is_unchanged = match request.header("if-none-match") {
            Some(tags) => (has(Header::Etag) || has(Header::WeakEtag)) && tags.contains(&etag),
            None => has(Header::Modified) && since.is_some_and(|since| date <= since.unwrap()),
        };
        let script = match is_unchanged {
            true => status(304),
            false => ok(resource.body.clone()).header("content-type", resource.content_type),
        };
        resource.headers.iter().fold(script, |script, header| match *header {
            Header::Modified => script.header("last-modified", &httpdate::fmt_http_date(date)),
            Header::Etag => script.header("etag", &etag),
            Header::WeakEtag => script.header("etag", &format!("W/{etag}")),
            Header::CacheControl(value) => script.header("cache-control", value),
            Header::PastExpires => script.header("expires", "Thu, 19 Nov 1981 08:52:00 GMT"),
            Header::VaryCookie => script.header("vary", "Cookie"),
            Header::Cookie(name) if self.has_api_keys || read_cookie(request, name).is_some() => {
                script
            }
            Header::Cookie(name) => script.header("set-cookie", &format!("{name}=1")),
        })
    }
}

impl fmt::Display for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, framework, file_type, owners, .. } = self;
        let login = if self.has_api_keys { "API keys" } else { "sessions" };
        write!(f, "/{number}/: {} with {login}, {file_type}, dates {owners:?}", framework.name)
    }
}
