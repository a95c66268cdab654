//! The cookies and parameters of analytics and advertising services, as the presets list them.
//! Scripts in the browser read those, not the origin. Also the opposite: cookies that origins need.

use std::sync::LazyLock;

use serde::Deserialize;

use crate::pattern::glob_match;
use crate::preset::COMMON;
use crate::query::Query;
use crate::site_rule::SiteRule;

struct Lists {
    /// The patterns of cookies, sorted by their [packed](pack_start) text before the star.
    sorted_cookies: Vec<(u128, String)>,
    parameters: Vec<String>,
}

#[derive(Deserialize)]
struct CommonPreset {
    query: Query,
    rule: Vec<SiteRule>,
}

static LISTS: LazyLock<Lists> = LazyLock::new(|| {
    let preset: CommonPreset = toml::from_str(COMMON).expect("a test reads every preset");
    let filters = preset.rule.into_iter().filter_map(|rule| rule.cookies);
    let cookies: Vec<_> = filters.flat_map(|filter| filter.remove).collect();
    let add_start =
        |pattern: &String| (pack_start(pattern.trim_end_matches('*').as_bytes()), pattern.clone());
    let mut sorted_cookies: Vec<_> = cookies.iter().map(add_start).collect();
    sorted_cookies.sort();
    Lists { sorted_cookies, parameters: preset.query.drop }
});

/// Whether the cookie with this name belongs to such a service.
#[inline]
pub fn is_tracking_cookie(name: impl AsRef<[u8]>) -> bool {
    // This runs for each cookie of each request. No two patterns overlap, so only one can match.
    let name = name.as_ref();
    let (sorted, start) = (&LISTS.sorted_cookies, pack_start(name));
    let last = sorted.partition_point(|(other, _)| *other <= start).checked_sub(1);
    let Some((_, pattern)) = last.and_then(|index| sorted.get(index)) else { return false };
    match pattern.as_bytes() {
        [prefix @ .., b'*'] => name.starts_with(prefix),
        whole => name == whole,
    }
}

/// The first 16 bytes, as a number that sorts like them.
#[inline]
fn pack_start(text: &[u8]) -> u128 {
    let mut bytes = [0; 16];
    let text = text.get(..bytes.len()).unwrap_or(text);
    bytes.get_mut(..text.len()).unwrap_or_default().copy_from_slice(text);
    u128::from_be_bytes(bytes)
}

/// Whether the query parameter with this name belongs to such a service.
pub fn is_tracking_parameter(name: &str) -> bool {
    LISTS.parameters.iter().any(|pattern| glob_match(pattern, name))
}

/// Whether the name suggests a session, a login or a CSRF token.
#[inline]
pub fn is_session_cookie(name: impl AsRef<[u8]>) -> bool {
    const PARTS: [&str; 9] =
        ["sess", "csrf", "xsrf", "forgery", "token", "nonce", "auth", "login", "logged"];
    if is_tracking_cookie(&name) {
        return false;
    }
    let lower = String::from_utf8_lossy(name.as_ref()).to_ascii_lowercase();
    lower.ends_with("sid") || PARTS.iter().any(|part| lower.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_what_any_pattern_matches() {
        let patterns = Vec::from_iter(LISTS.sorted_cookies.iter().map(|(_, pattern)| pattern));
        let mut names = vec![String::new(), "sessionid".to_owned()];
        for pattern in &patterns {
            names.extend(["", "0", "~"].map(|filler| pattern.replace('*', filler)));
            for length in 1..=pattern.len() {
                let start = pattern.get(..length).unwrap();
                names.extend(["", "!", "~"].map(|end| format!("{start}{end}")));
            }
        }
        for name in names {
            let is_listed = patterns.iter().any(|pattern| glob_match(pattern, &name));
            assert_eq!(is_tracking_cookie(&name), is_listed, "{name}");
        }
    }
}
