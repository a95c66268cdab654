//! A page of the origin. Its body lists the input that it was made from.

use std::hash::{DefaultHasher, Hash, Hasher};

use meridian_tests::origin::{Script, status};

use crate::differential::dice::Dice;
use crate::differential::message::Message;

const TAG_HEADERS: [&str; 6] =
    ["surrogate-key", "cache-tag", "xkey", "x-cache-tags", "x-drupal-cache-tags", "page-tags"];

const FRESH: &[(&str, &str)] = &[("cache-control", "max-age=3600")];
const IMMUTABLE: &[(&str, &str)] = &[("cache-control", "max-age=3600, immutable")];

const OTHER_CACHING: [&[(&str, &str)]; 12] = [
    &[],
    &[],
    &[("cache-control", "public, s-maxage=3600, max-age=0")],
    &[("cache-control", "max-age=3600, must-revalidate")],
    &[("cache-control", "s-maxage=3600, stale-if-error=86400")],
    &[("cache-control", "max-age=0")],
    &[("cache-control", "no-cache")],
    &[("cache-control", "no-store")],
    &[("cache-control", "private, max-age=3600")],
    &[("expires", "Fri, 01 Jan 2100 00:00:00 GMT")],
    &[("cache-control", "no-store"), ("cdn-cache-control", "max-age=3600")],
    &[("cache-control", "no-cache"), ("surrogate-control", "max-age=3600")],
];

/// More than one slice.
const PADDING: usize = 70_000;

#[derive(Debug, Clone)]
pub(super) struct Page {
    /// Unique in a run. It is in the path and is the page's tag.
    pub(super) id: String,
    pub(super) path: String,
    status: u16,
    caching: &'static [(&'static str, &'static str)],
    pub(super) vary: Option<&'static str>,
    pub(super) personal: Personal,
    has_etag: bool,
    has_date: bool,
    sets_cookie: bool,
    pub(super) is_large: bool,
    pub(super) tag_header: &'static str,
    /// The origin also answers what edges send as guests, and each step waits for that.
    pub(super) serves_guests: bool,
}

/// Whether a page depends on the session cookie, and how it says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Personal {
    No,
    Vary,
    Private,
    Unmarked,
}

/// What the origin does with a page at one step.
#[derive(Debug, Clone, Copy)]
pub(super) struct State {
    pub(super) version: u32,
    /// Responses have an `Age` beyond their TTL.
    pub(super) is_expired: bool,
    pub(super) error: Option<u16>,
}

impl State {
    pub(super) fn format_date(self) -> String {
        format!("Wed, 01 Jan 2020 00:{:02}:00 GMT", self.version)
    }
}

impl Page {
    pub(super) fn generate(dice: &mut Dice, id: String) -> Self {
        let is_personal = dice.chance(0.3) || dice.chance_for(&["cookie", "vary", "no_store"]);
        let mut marks = vec![Personal::Vary, Personal::Private, Personal::Unmarked];
        for (word, mark) in [("vary", Personal::Vary), ("_cookies", Personal::Unmarked)] {
            if dice.has_hint(word) {
                marks.extend([mark; 3]);
            }
        }
        let varied = ["accept-language", "accept", "x-device"];
        let is_error = dice.chance_for(&["404", "fallback", "try_files"]);
        let is_guessed = dice.chance_for(&["default_ttl", "heuristic_fraction", "serve_with"]);
        let fresh = if id.bytes().map(u32::from).sum::<u32>() % 3 == 0 { IMMUTABLE } else { FRESH };
        let caching = if dice.chance(0.6) { fresh } else { dice.pick(&OTHER_CACHING) };
        Self {
            path: format!("/{}/{id}.{}", dice.pick(&["a", "a", "b"]), dice.pick(&["html", "css"])),
            id,
            status: if is_error { dice.pick(&[404, 404, 301, 302, 400]) } else { 200 },
            caching: if is_guessed { &[] } else { caching },
            vary: dice.chance_for(&["language", "image", "device"]).then(|| dice.pick(&varied)),
            personal: if is_personal { dice.pick(&marks) } else { Personal::No },
            has_etag: dice.chance(0.7),
            has_date: dice.chance(if is_guessed { 0.8 } else { 0.3 }),
            sets_cookie: dice.chance_for(&["set_cookie", "set-cookie", "cookie_paths"]),
            is_large: dice.has_hint("slice") && dice.chance(0.5),
            tag_header: dice.pick_hinted(&TAG_HEADERS),
            serves_guests: false,
        }
    }

    /// Whether a purge with `except_immutable` may keep it. Errors and HTML only claim to be immutable.
    pub(super) fn is_immutable(&self) -> bool {
        self.caching == IMMUTABLE && self.status == 200 && self.path.ends_with(".css")
    }

    /// A style sheet whose plain `max-age` does not share the response to a cookie.
    pub(super) fn into_asset(self) -> Self {
        assert!(self.path.ends_with(".css"));
        Self { status: 200, caching: FRESH, is_large: false, serves_guests: true, ..self }
    }

    /// Whether a client gets the same content, whichever client has filled the cache.
    pub(super) fn declares_all_input(&self) -> bool {
        matches!(self.personal, Personal::No | Personal::Vary)
    }

    /// Whether the origin leaves the TTL to the edge.
    pub(super) fn has_guessed_ttl(&self) -> bool {
        self.caching.is_empty()
    }

    fn find_user<'r>(&self, request: &'r Message) -> Option<&'r str> {
        let mut cookies = request.header("cookie").split("; ");
        cookies
            .find_map(|one| one.strip_prefix("session="))
            .filter(|_| self.personal != Personal::No)
    }

    fn format_content(&self, request: &Message) -> String {
        // The origin gets the client's order of parameters, also with `query.sort`.
        let mut target: Vec<_> = request.get("target").split(['?', '&']).collect();
        target[1..].sort_unstable();
        format!(
            "server={}\nhost={}\ntarget={}\ntenant={}\nvariant={}\nuser={}\n",
            request.get("server"),
            request.header("host"),
            target.join(" "),
            request.header("x-tenant"),
            self.vary.map_or("", |name| request.header(name)),
            self.find_user(request).unwrap_or_default(),
        )
    }

    pub(super) fn format_etag(&self, state: State, request: &Message) -> String {
        let mut hasher = DefaultHasher::new();
        self.format_content(request).hash(&mut hasher);
        format!("\"@{:02}@{:04x}\"", state.version, hasher.finish() % 0x10000)
    }

    pub(super) fn respond(&self, state: State, request: &Message) -> Script {
        if let Some(error) = state.error {
            return status(error).body("error");
        }
        let path = request.get("target").split('?').next().unwrap();
        if !matches!(request.get("method"), "GET" | "HEAD") {
            let page = path.strip_suffix("/edit");
            return page.map_or_else(|| status(204), |page| status(303).header("location", page));
        }
        let etag = self.format_etag(state, request);
        let date = state.format_date();
        let is_unchanged = match request.header("if-none-match") {
            "" => self.has_date && request.header("if-modified-since") == date,
            tags => self.has_etag && tags.contains(&etag),
        };
        let mut body = format!("version=@{:02}@\n{}", state.version, self.format_content(request));
        body += &".".repeat(if self.is_large { PADDING } else { 0 });
        let allows_range = ["", etag.as_str(), date.as_str()].contains(&request.header("if-range"));
        let mut script = match self.status {
            200 if is_unchanged => status(304),
            200 if allows_range => select_range(body, request.header("range")),
            301 | 302 => status(self.status).header("location", &format!("{path}/new")).body(body),
            404 if request.get("server") == "api" || path.contains(".found") => {
                status(200).body(body)
            }
            other => status(other).body(body),
        };
        let cookie = format!("visit=1; Path={path}");
        let vary =
            self.vary.into_iter().chain((self.personal == Personal::Vary).then_some("cookie"));
        let is_private = self.personal == Personal::Private && self.find_user(request).is_some();
        let content_type = if self.path.ends_with(".css") { "text/css" } else { "text/html" };
        let mut headers = vec![("content-type", content_type), ("accept-ranges", "bytes")];
        headers.extend([("x-app", "shop"), (self.tag_header, self.id.as_str())]);
        headers.extend(if is_private { &[("cache-control", "private")][..] } else { self.caching });
        headers.extend(vary.map(|name| ("vary", name)));
        headers.extend(self.has_etag.then_some(("etag", etag.as_str())));
        headers.extend(self.has_date.then_some(("last-modified", date.as_str())));
        headers.extend(self.sets_cookie.then_some(("set-cookie", cookie.as_str())));
        headers.extend(state.is_expired.then_some(("age", "10800")));
        for (name, value) in headers {
            script = script.header(name, value);
        }
        script
    }
}

fn select_range(body: String, range: &str) -> Script {
    let Some((first, last)) = range.trim_start_matches("bytes=").split_once('-') else {
        return status(200).body(body);
    };
    let first: usize = first.parse().unwrap();
    let last = last.parse().unwrap_or(usize::MAX).min(body.len() - 1);
    let Some(part) = body.get(first..=last) else { return status(416) };
    let range = format!("bytes {first}-{last}/{}", body.len());
    status(206).header("content-range", &range).body(part.to_owned())
}
