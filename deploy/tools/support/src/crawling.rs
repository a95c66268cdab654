//! What the commands that crawl a site share.

use http::Uri;
use http::header::CONTENT_TYPE;
use meridian_edge::decode_bytes;
use meridian_load::crawl::{FetchResult, MAX_BODY, Response};
use meridian_origin_release::references::Syntax;

/// Default sitemap paths: the conventional one, that of Yoast and Rank Math, and that of WordPress.
pub const SITEMAPS: [&str; 3] = ["/sitemap.xml", "/sitemap_index.xml", "/wp-sitemap.xml"];

/// The paths of the sitemaps that a `robots.txt` names.
pub fn parse_robots(text: &str) -> Vec<String> {
    let parse_line = |line: &str| {
        let (name, url) = line.split_once(':')?;
        let url: Uri = url.split_whitespace().next()?.parse().ok()?;
        let path = url.path_and_query().filter(|_| name.trim().eq_ignore_ascii_case("sitemap"));
        path.map(ToString::to_string)
    };
    text.lines().filter_map(parse_line).collect()
}

/// Decodes a response with references. Some origins compress whatever the request accepts.
pub fn decode_response(mut response: Response) -> FetchResult {
    let content_type = response.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if content_type.and_then(Syntax::from_content_type).is_some() {
        response.body = decode_bytes(&response.body, &response.headers, MAX_BODY.to_usize())
            .map_err(|_invalid| format!("the response cannot be decoded within {MAX_BODY}"))?;
    }
    Ok(response)
}
