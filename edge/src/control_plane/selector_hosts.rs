//! The host that decides which site a purge selector applies to.

use http::Uri;
use meridian_control_wire::selector::Selector;

use crate::http::host::without_port;

/// The host of `selector` as sites list it; empty for the default site. `None`: the selector means
/// the same whatever the sites are.
pub(super) fn find_host(selector: &Selector) -> Option<String> {
    let normalize = |authority: &str| {
        without_port(authority).unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
    };
    match selector {
        Selector::All | Selector::Tag(_) | Selector::Prefix { host: None, .. } => None,
        Selector::Host(host) | Selector::Prefix { host: Some(host), .. } => Some(normalize(host)),
        Selector::Url(url) => {
            let is_whole = url.starts_with('/') || url.contains("://");
            let uri = if is_whole { url.parse() } else { format!("http://{url}").parse::<Uri>() };
            let host = uri.ok().and_then(|uri| Some(normalize(uri.authority()?.as_str())));
            Some(host.unwrap_or_default())
        }
    }
}
