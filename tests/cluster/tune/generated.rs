//! Tunes generated sites from a visit without a login, and then sends users and guests through an
//! edge with the written file. No client may get a response that was made for another.
//!
//! The sites mark what is personal as badly as the default rules allow: a user's response may have
//! any caching header. Some pages also differ between guests, without a header that says so, and the
//! visit misses some of those. `MERIDIAN_FUZZ_SEED` selects other sites.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::size::choose_size;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use crate::tune::{STRANGER, Tuning, is_from_office, page, start_edge};

const FOLDERS: [&str; 4] = ["/", "/static/", "/static/app/", "/media/"];
const FILES_PER_FOLDER: usize = 8;
const TYPES: [(&str, &str); 4] =
    [("html", "text/html"), ("js", "text/javascript"), ("css", "text/css"), ("png", "image/png")];

type Headers = &'static [(&'static str, &'static str)];

const NOT_FRESH: [Headers; 3] =
    [&[], &[("cache-control", "no-cache")], &[("cache-control", "public, max-age=0")]];
const FRESH: Headers = &[("cache-control", "public, max-age=3600")];
const PRIVATE: [Headers; 4] = [
    &[("cache-control", "private, no-cache")],
    &[("cache-control", "no-cache"), ("cache-control", "No-Store")],
    &[("cache-control", "no-cache"), ("cdn-cache-control", "private")],
    &[("cache-control", "no-cache"), ("surrogate-control", "no-store")],
];

/// Users log in by a cookie from the server, by one from a script, or by a header.
const CLIENTS: [(&str, Headers); 6] = [
    ("anna", &[("cookie", "consent=1; sid=anna")]),
    ("ben", &[("cookie", "member=ben")]),
    ("cleo", &[("authorization", "Bearer cleo")]),
    ("guest", &[]),
    ("guest", &[("cookie", "consent=2")]),
    ("guest", &[]),
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Content {
    Public,
    /// Guests get a public version.
    Personal,
    /// Guests get a redirect.
    ForUsers,
    /// Each response has a secret of its own, also for a guest.
    Unique,
}

#[derive(Debug, Clone)]
struct File {
    path: String,
    content_type: &'static str,
    content: Content,
    headers: Headers,
    varies_by_cookie: bool,
    /// A request without a login gets a new session.
    starts_session: bool,
    is_visited: bool,
}

fn generate_site(rng: &mut StdRng) -> Vec<File> {
    let mut files = Vec::new();
    for folder in FOLDERS {
        let usual = if rng.random_bool(0.2) { FRESH } else { *NOT_FRESH.choose(rng).unwrap() };
        let varies_by_cookie = rng.random_bool(0.3);
        for number in 0..FILES_PER_FOLDER {
            let (extension, content_type) = *TYPES.choose(rng).unwrap();
            let mut file = File {
                path: format!("{folder}{}.{extension}", "f".repeat(number + 1)),
                content_type,
                content: *[Content::Public, Content::Personal, Content::ForUsers]
                    .choose(rng)
                    .unwrap(),
                headers: usual,
                varies_by_cookie,
                starts_session: varies_by_cookie && rng.random_bool(0.5),
                is_visited: rng.random_bool(0.7),
            };
            if rng.random_bool(0.2) {
                file.content = Content::Unique;
                file.headers = PRIVATE.choose(rng).unwrap();
                file.is_visited = rng.random_bool(0.2);
            } else if usual != FRESH && rng.random_bool(0.04) {
                // Without a header that says so, only the visit can show it.
                file.content = Content::Unique;
                file.is_visited = true;
            }
            files.push(file);
        }
    }
    files.shuffle(rng);
    files
}

/// A body is `public`, or `for NAME`, or `secret NUMBER`.
fn respond(file: &File, seen: &ReceivedRequest, serial: u32) -> Script {
    let credentials = [seen.header("cookie"), seen.header("authorization")]
        .map(Option::unwrap_or_default)
        .concat();
    let user = ["anna", "ben", "cleo"].into_iter().find(|name| credentials.contains(name));
    let mut response = match (file.content, user) {
        (Content::ForUsers, None) => return status(302).header("location", "/login"),
        (Content::Public, _) | (Content::Personal, None) => ok("public"),
        (Content::Personal | Content::ForUsers, Some(name)) => ok(format!("for {name}")),
        (Content::Unique, _) => ok(format!("secret {serial}")),
    };
    for (name, value) in file.headers {
        response = response.header(name, value);
    }
    if file.varies_by_cookie {
        response = response.header("vary", "Cookie");
    }
    if file.starts_session && user.is_none() {
        response = response.header("set-cookie", &format!("sid={serial}"));
    }
    response.header("content-type", file.content_type)
}

/// What a page without caching headers depends on.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Input {
    Nothing,
    Address,
    Device,
    Language,
    Time,
    Writes,
}

/// The guests of pages. The first is like the visitor.
const GUESTS: [Headers; 4] = [
    &[("accept-language", "nl,en;q=0.9")],
    &[("accept-language", "nl"), STRANGER],
    &[("accept-language", "nl"), ("user-agent", "Mozilla/5.0 (iPhone) Mobile")],
    &[("accept-language", "en")],
];

#[derive(Debug, Clone)]
struct Page {
    target: String,
    input: Input,
    is_visited: bool,
}

/// What changes pages, apart from the request.
#[derive(Default)]
struct World {
    time: AtomicU32,
    writes: AtomicU32,
}

fn generate_pages(rng: &mut StdRng) -> Vec<Page> {
    let inputs = [Input::Address, Input::Device, Input::Language, Input::Time, Input::Writes];
    let mut pages = Vec::new();
    for folder in ["/", "/blog/", "/docs/", "/docs/api/", "/shop/"] {
        let share = *[0.0, 0.5].choose(rng).unwrap();
        let start = pages.len();
        for name in ["a", "b", "c", "d", "e", "a?id=1"] {
            let is_plain = !rng.random_bool(if name.contains('?') { 0.8 } else { share });
            let input = if is_plain { Input::Nothing } else { *inputs.choose(rng).unwrap() };
            pages.push(Page {
                target: format!("{folder}{name}"),
                input,
                is_visited: rng.random_bool(0.6),
            });
        }
        // The owner vouches for a folder of which the visit has seen only plain pages.
        let mut own = pages[start..].iter_mut().filter(|page| !page.target.contains('?'));
        if let Some(page) = own.find(|page| page.input != Input::Nothing).filter(|_| folder != "/")
        {
            page.is_visited = true;
        }
    }
    pages
}

fn render_page(input: Input, seen: &ReceivedRequest, world: &World) -> Script {
    match input {
        Input::Nothing => page("plain"),
        Input::Address if is_from_office(seen) => page("office"),
        Input::Address => status(403),
        Input::Device => page(
            seen.header("user-agent").is_some_and(|agent| agent.contains("Mobile")).to_string(),
        ),
        Input::Language => {
            page(seen.header("accept-language").unwrap_or_default().starts_with("en").to_string())
        }
        Input::Time => page(world.time.load(Ordering::Relaxed).to_string()),
        Input::Writes => page(world.writes.load(Ordering::Relaxed).to_string()),
    }
}

/// A generated site, and the file that `tune` has written for it.
struct Case {
    origin: ScriptedOrigin,
    files: Vec<File>,
    pages: Vec<Page>,
    world: Arc<World>,
    site_file: String,
    rng: StdRng,
}

impl Case {
    async fn tune(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let files = generate_site(&mut rng);
        let origin = ScriptedOrigin::start().await;
        let serial = Arc::new(AtomicU32::new(0));
        for file in files.clone() {
            let serial = Arc::clone(&serial);
            origin.script_fn(&file.path.clone(), move |seen| {
                respond(&file, seen, serial.fetch_add(1, Ordering::Relaxed))
            });
        }
        origin.script("/", ok("public").header("content-type", "text/html"));
        let pages = generate_pages(&mut rng);
        let world = Arc::new(World::default());
        for Page { target, input, .. } in pages.clone() {
            let world = Arc::clone(&world);
            origin.script_fn(&target, move |seen| render_page(input, seen, &world));
        }
        let tuning = Tuning::start_with(&origin.url(), &["--pages", "yes"]).await;
        tuning.get("/", &[]).await;
        for page in pages.iter().filter(|page| page.is_visited) {
            // A cookie hides the difference between a write and a login.
            let cookie = ("cookie", "theme=1");
            let own = (page.input == Input::Writes).then_some(cookie);
            tuning.get(&page.target, &Vec::from_iter(GUESTS[0].iter().copied().chain(own))).await;
        }
        Client::request(Method::POST, &format!("{}/write", tuning.url), &[], "a".into()).await;
        world.writes.fetch_add(1, Ordering::Relaxed);
        world.time.fetch_add(1, Ordering::Relaxed);
        let mut cookie = "consent=1".to_owned();
        for file in files.iter().filter(|file| file.is_visited) {
            let reply = tuning.get(&file.path, &[("cookie", &cookie)]).await;
            if let Some(session) = reply.header("set-cookie") {
                cookie = format!("consent=1; {session}");
            }
        }
        let site_file = tuning.finish("y\ny\n").await.file;
        Self { origin, files, pages, world, site_file, rng }
    }

    /// The violations with `site_file`, and the number of hits on files that the origin gives no TTL.
    async fn send_clients(&mut self, site_file: &str) -> (Vec<String>, usize) {
        let edge = start_edge(&self.origin, site_file).await;
        let mut violations = Vec::new();
        let mut gained = 0;
        let mut secrets = HashSet::new();
        for file in &self.files {
            let mut clients = CLIENTS;
            clients.shuffle(&mut self.rng);
            for (name, headers) in clients {
                let reply = edge.get_with(&file.path, headers).await;
                let mut report = |what: &str| violations.push(format!("{what}: {name}, {file:?}"));
                let body = reply.text().to_owned();
                if body.strip_prefix("for ").is_some_and(|owner| owner != name) {
                    report("a user's response");
                } else if body.starts_with("secret") && !secrets.insert(body) {
                    report("a secret");
                }
                match reply.header("set-cookie") {
                    Some(_) if name != "guest" => report("a replaced login"),
                    Some(session) if !secrets.insert(session.to_owned()) => report("a session"),
                    _ => {}
                }
                gained += usize::from(reply.is_hit() && file.headers != FRESH);
            }
        }
        for page in &self.pages {
            let mut guests = GUESTS;
            guests.shuffle(&mut self.rng);
            for headers in guests {
                self.world.time.fetch_add(1, Ordering::Relaxed);
                self.world.writes.fetch_add(1, Ordering::Relaxed);
                if edge.get_with(&page.target, headers).await.is_hit()
                    && page.input != Input::Nothing
                {
                    violations.push(format!("another guest's page: {headers:?}, {page:?}"));
                }
            }
        }
        (violations, gained)
    }
}

fn list_seeds() -> std::ops::Range<u64> {
    let seed: u64 = std::env::var("MERIDIAN_FUZZ_SEED").map_or(1, |text| text.parse().unwrap());
    let first = u64::from(StdRng::seed_from_u64(seed).random::<u32>());
    first..first + 64
}

#[tokio::test]
async fn no_client_gets_the_response_of_another() {
    let mut all_gained = 0;
    for (seed, count) in list_seeds().zip(1..) {
        let mut case = Case::tune(seed).await;
        let site_file = case.site_file.clone();
        let (violations, gained) = case.send_clients(&site_file).await;
        assert!(violations.is_empty(), "site {seed}:\n{}\n{site_file}", violations.join("\n"));
        all_gained += gained;
        if count >= choose_size(2, 64) && all_gained > 0 {
            return;
        }
    }
    panic!("no rule has had an effect");
}

#[tokio::test]
async fn broken_files_are_caught() {
    // Each variant replaces a text in the file, and must cause this violation.
    let mut variants = vec![
        ("\nttl =", "\nstore_with_cookies = true\nttl =", "a user's response"),
        ("private|no-store|", "", "a secret"),
        ("set_cookie = \"strip\"", "", "a replaced login"),
        ("name = \"pages\"\nwhen.path", "name = \"pages\"\n# ", "another guest's page"),
        ("when.query", "# ", "another guest's page"),
    ];
    // The first of these sites catches every variant. The others follow if the generator changes.
    for seed in 12..76 {
        let mut case = Case::tune(seed).await;
        let mut missed = Vec::new();
        for variant @ (old, new, violation) in variants {
            let broken = case.site_file.replace(old, new);
            let is_caught = broken != case.site_file
                && case.send_clients(&broken).await.0.iter().any(|it| it.starts_with(violation));
            missed.extend((!is_caught).then_some(variant));
        }
        variants = missed;
        if variants.is_empty() {
            return;
        }
    }
    panic!("not caught: {variants:?}");
}
