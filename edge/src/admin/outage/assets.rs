//! What a cached response needs from its own site: styles and scripts, or the target of a redirect.

use std::collections::BTreeSet;

use html5gum::{DefaultEmitter, Token, Tokenizer};
use http::Uri;
use meridian_control_node::sys;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::find_host;
use meridian_edge_cache::store::{CacheObject, MAX_LAST_RESORT_SIZE};
use meridian_edge_proxy::respond::decode::decode_bytes;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::origin_links::is_origin_host;
use url::{Position, Url};

const MAX_ASSETS: usize = 200;
const MAX_URL_LENGTH: usize = 2_048;

/// Lists the styles and scripts that `page` loads from its own site. Assets on the page's host are
/// absolute URLs if `target` is absolute, and paths otherwise.
pub(super) async fn list_assets(
    edge: &Edge,
    site: &Site,
    target: &Uri,
    page: CacheObject,
) -> Vec<String> {
    let Some(page_url) = find_page_url(target, page.key()) else { return Vec::new() };
    let base = page_url.clone();
    let parse = move || {
        let chunks = (page.body().len() <= MAX_LAST_RESORT_SIZE).then(|| page.body().load())??;
        let max = usize::try_from(MAX_LAST_RESORT_SIZE).ok()?;
        let html =
            decode_bytes(&chunks.concat().into(), &page.head().headers.to_map(), max).ok()?;
        Some(parse_assets(&html, base))
    };
    let urls = sys::blocking(parse).await.ok().flatten().unwrap_or_default();
    urls.iter().filter_map(|url| format_link(edge, site, target, &page_url, url)).collect()
}

/// The target of a redirect that is cached under `key`, in the form of an asset.
pub(super) fn resolve_location(
    edge: &Edge,
    site: &Site,
    target: &Uri,
    key: &str,
    location: &str,
) -> Option<String> {
    let page_url = find_page_url(target, key)?;
    let mut url =
        page_url.join(location).ok().filter(|url| url.as_str().len() <= MAX_URL_LENGTH)?;
    // Clients get the origin's links to itself as paths.
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    if site.origins.iter().any(|origin| is_origin_host(origin, authority)) {
        url = page_url.join(&url[Position::BeforePath..]).ok()?;
    }
    // A redirect to HTTPS has its own URL in this form.
    format_link(edge, site, target, &page_url, &url).filter(|link| *target != **link)
}

fn find_page_url(target: &Uri, key: &str) -> Option<Url> {
    // The host in the cache key includes the port, which `target` may lack.
    let authority = find_host(key).or(target.authority().map(|authority| authority.as_str()));
    let scheme = target.scheme_str().unwrap_or("http");
    Url::parse(&format!("{scheme}://{}{}", authority.unwrap_or("localhost"), target.path())).ok()
}

/// `None`: `url` belongs to another site.
fn format_link(edge: &Edge, site: &Site, target: &Uri, page: &Url, url: &Url) -> Option<String> {
    let path = &url[Position::BeforePath..Position::AfterQuery];
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    if url.host_str() == page.host_str() {
        let origin = if target.host().is_some() { &page[..Position::AfterPort] } else { "" };
        return Some(format!("{origin}{path}"));
    }
    let is_same_site =
        edge.is_configured_host(site, authority) || edge.site_host.as_deref() == Some(authority);
    is_same_site.then(|| format!("{}://{authority}{path}", url.scheme()))
}

fn parse_assets(html: &[u8], mut base: Url) -> BTreeSet<Url> {
    let mut emitter = DefaultEmitter::default();
    // Otherwise the content of `<script>` and `<style>` would be tokenized as markup.
    emitter.naively_switch_states(true);
    let mut urls = BTreeSet::new();
    let mut open_templates = 0_usize;
    for token in Tokenizer::new_with_emitter(html, emitter).flatten() {
        match &token {
            Token::StartTag(tag) if tag.name.as_slice() == b"template" => open_templates += 1,
            Token::EndTag(tag) if tag.name.as_slice() == b"template" => {
                open_templates = open_templates.saturating_sub(1);
            }
            _ => {}
        }
        let (Token::StartTag(tag), 0) = (token, open_templates) else { continue };
        let read = |name: &str| str::from_utf8(tag.attributes.get(name.as_bytes())?).ok();
        let resolve = |name| base.join(read(name).filter(|url| !url.is_empty())?).ok();
        let is_loaded = |rel: &str| {
            ["stylesheet", "modulepreload"]
                .iter()
                .any(|expected| rel.eq_ignore_ascii_case(expected))
        };
        let url = match tag.name.as_slice() {
            // No current browser loads a `nomodule` script, so it is never cached.
            b"script" if read("nomodule").is_none() => resolve("src"),
            b"link" if read("rel").is_some_and(|rels| rels.split_whitespace().any(is_loaded)) => {
                resolve("href")
            }
            b"base" => {
                base = resolve("href").unwrap_or(base);
                None
            }
            _ => None,
        };
        urls.extend(url.filter(|url| url.as_str().len() <= MAX_URL_LENGTH));
        if urls.len() == MAX_ASSETS {
            break;
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_a_browser_loads() {
        let html = br#"<LINK REL='Stylesheet' href=a.css?v=1&amp;w=2><link rel=icon href=/i.png>
            <!-- <script src=/old.js></script> --><script nomodule src=/legacy.js></script>
            <template><script src=/inert.js></script></template>
            <script>"<script src=/text.js>"</script><base href=/b/><script src=c.js></script>"#;
        let found = parse_assets(html, Url::parse("http://h/x/page").unwrap());
        let found: Vec<_> = found.iter().map(Url::as_str).collect();
        assert_eq!(found, ["http://h/b/c.js", "http://h/x/a.css?v=1&w=2"]);
    }
}
