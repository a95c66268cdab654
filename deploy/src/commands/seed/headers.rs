//! The request headers of a seed: which it may have, and whether browsers will match them.

use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use http::header::COOKIE;
use meridian_control_wire::explain::Explanation;
use meridian_control_wire::outage::{MAX_URLS, OutageQuery};
use meridian_control_wire::seed::SeedUrl;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::header_line::is_seed_header;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_report::client::encode_query;
use meridian_report::outage::EdgeApi as _;
use meridian_support::error::CommandError;
use meridian_support::numbers::format_count;

use crate::commands::seed::target::SeededEdge;

/// Browsers differ in these, so a seed cannot guess them.
const PERSONAL_HEADERS: [(&str, &str); 2] =
    [("accept-language", "Accept-Language"), ("user-agent", "User-Agent")];

/// Calls to an edge at a time.
const MAX_CALLS: usize = 16;

const STORED: &str = "a seed is stored, so it takes no credentials";

/// Refuses what no site allows in a seed.
pub(super) fn check_names(headers: &HeaderMap) -> Result<(), CommandError> {
    for name in headers.keys() {
        if is_credential_header(name) && *name != COOKIE {
            return Err(CommandError::Usage(format!("--header {name}: {STORED}")));
        }
        if !is_seed_header(name) {
            return Err(CommandError::Usage(format!(
                "--header {name}: the edges set it themselves"
            )));
        }
    }
    Ok(())
}

/// Leaves out the cookies of `headers` at each URL where the site takes them for a login, as it does
/// with a keyed cookie outside its rule. Refuses a cookie that is a login everywhere.
pub(super) async fn limit_cookies(
    edges: &[SeededEdge],
    urls: &mut [SeedUrl],
    headers: &HeaderMap,
) -> Result<(), CommandError> {
    let (Some(edge), false) = (edges.first(), urls.is_empty()) else { return Ok(()) };
    let mut cookies = BTreeMap::new();
    for cookie in list_cookies(headers) {
        if cookie.value.is_none() {
            return Err(CommandError::Usage("--header: each cookie must be name=value".to_owned()));
        }
        let [name, text] = [cookie.name, cookie.text].map(String::from_utf8_lossy);
        cookies.insert(name, text);
    }
    // The edge needs only the names.
    let names = Vec::from_iter(cookies.keys().map(|name| format!("{name}=1"))).join("; ");
    let header = encode_query(&format!("Cookie: {names}"));
    let explain = |url: &SeedUrl| {
        let target = format!("/v1/explain?url={}&header={header}", encode_query(&url.url));
        async move { edge.admin.get::<Explanation>(&target).await.map(|it| it.next.credentials) }
    };
    let calls = stream::iter(urls.iter().map(explain)).buffered(MAX_CALLS);
    let logins: Vec<Vec<String>> = calls.try_collect().await?;
    let is_login = |name: &str, logins: &[String]| logins.contains(&format!("cookie {name}"));
    if let Some(name) =
        cookies.keys().find(|name| logins.iter().all(|at_url| is_login(name, at_url)))
    {
        return Err(CommandError::Usage(format!(
            "--header: the cookie {name} may be a login, and {STORED}. If it is none, list it in \
             harmless_cookies or key_cookies"
        )));
    }
    for (url, at_url) in urls.iter_mut().zip(&logins) {
        let allowed = cookies.iter().filter(|(name, _)| !is_login(name, at_url));
        let line = Vec::from_iter(allowed.map(|(_, text)| text.as_ref())).join("; ");
        url.headers.retain(|line| !line.starts_with("cookie:"));
        url.headers.extend((!line.is_empty()).then(|| format!("cookie: {line}")));
    }
    Ok(())
}

/// A sentence for each header by which some of the first `urls` vary. Empty if `edge` does not answer.
pub(super) async fn describe_variants(edge: &SeededEdge, urls: &[SeedUrl]) -> Vec<String> {
    let sample =
        BTreeMap::from_iter(urls.iter().take(MAX_URLS).map(|url| (&url.url, &url.headers)));
    let query =
        OutageQuery { urls: sample.keys().copied().cloned().collect(), ..OutageQuery::default() };
    let verdicts =
        edge.admin.post_query(&query).await.map(|answer| answer.urls).unwrap_or_default();
    let describe = |(name, title): (&str, &str)| {
        let varying =
            verdicts.iter().filter(|verdict| verdict.varies_by.iter().any(|it| it == name));
        let first = varying.clone().next()?;
        let subject = format!("{} with Vary: {title}", format_count(varying.count() as u64, "URL"));
        let is_named =
            sample.get(&first.url)?.iter().any(|line| line.starts_with(&format!("{name}:")));
        Some(if is_named {
            format!(
                "only browsers that send the same value get hits for {subject}, such as {}",
                first.url
            )
        } else {
            format!(
                "browsers will miss {subject}, such as {}: the seed has not sent their value. Repeat \
                 it with --visit, or with --header '{title}: ...'",
                first.url
            )
        })
    };
    PERSONAL_HEADERS.into_iter().filter_map(describe).collect()
}
