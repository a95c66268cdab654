//! Inspects the home page of a web server: suggests a preset, and warns if visitors are redirected
//! out of the CDN.

use std::net::SocketAddr;

use bytes::Bytes;
use http::header::{ACCEPT, LOCATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Uri};
use meridian_config::preset::Preset;

use crate::client::Client;
use crate::commands::start::up::options::Options;
use crate::commands::start::up::report;
use crate::commands::start::up::web_server::WebServer;
use crate::reachable::reachable_addr;

/// Lowercase patterns to find in the headers or the body. The first preset with a match is
/// suggested.
const SIGNATURES: [(Preset, &str, &[&str]); 5] = [
    (Preset::Wordpress, "WordPress", &["api.w.org", "x-redirect-by: wordpress", "/wp-includes/"]),
    (Preset::Drupal, "Drupal", &["x-generator: drupal", "x-drupal-cache: ", "data-drupal-"]),
    (Preset::Nextjs, "Next.js", &["x-powered-by: next.js", "x-nextjs-cache: ", "/_next/static/"]),
    (
        Preset::Django,
        "Django",
        &["set-cookie: csrftoken=", "csrfmiddlewaretoken", "server: wsgiserver/"],
    ),
    (
        Preset::Spa,
        "a single-page app",
        &["<div id=\"root\"></div>", "<div id=\"app\"></div>", "<app-root>"],
    ),
];

/// Whether these are the headers of a public page that HTTP does not allow to be served stale on
/// errors.
fn needs_last_resort(headers: &HeaderMap) -> bool {
    let has = |name: &str, texts: &[&str]| {
        let mut lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
        lines.any(|line| texts.iter().any(|text| line.to_ascii_lowercase().contains(text)))
    };
    let has_none = |names: &[&str]| !names.iter().any(|name| headers.contains_key(*name));
    has("content-type", &["text/html"])
        && has_none(&["set-cookie", "location", "cdn-cache-control"])
        && !has("cache-control", &["private", "no-store", "stale-if-error"])
        && (has("cache-control", &["no-cache", "must-revalidate", "s-maxage"])
            || has_none(&["cache-control", "expires", "etag", "last-modified"]))
}

pub(super) struct Advisor {
    server: WebServer,
    /// The address that visitors use.
    site: String,
    /// Whether the server gets that address as `Host`.
    preserves_host: bool,
    suggests_preset: bool,
}

impl Advisor {
    pub(super) fn new(server: &WebServer, options: &Options, site: SocketAddr) -> Self {
        Self {
            server: server.clone(),
            site: reachable_addr(site).to_string(),
            preserves_host: options.preserve_host,
            suggests_preset: options.preset.is_none() && options.site_file.is_none(),
        }
    }

    pub(super) async fn print_advice(self) {
        let Some((headers, body)) = self.fetch_home().await else { return };
        self.list_advice(&headers, &body).iter().for_each(|line| report::print_event("up", line));
    }

    async fn fetch_home(&self) -> Option<(HeaderMap, Bytes)> {
        let roots = self.server.tls.as_ref().and_then(|tls| tls.roots_file());
        let client = Client::for_site(&self.server.to_string(), roots).ok()?;
        let client = if self.preserves_host { client.with_host(&self.site) } else { client };
        let headers = [(USER_AGENT, "Meridian-probe"), (ACCEPT, "text/html")];
        let headers = headers
            .into_iter()
            .map(|(name, value)| (name, HeaderValue::from_static(value)))
            .collect();
        let (_, headers, body) =
            client.exchange(Method::GET, "/", &headers, Bytes::new()).await.ok()?;
        Some((headers, body))
    }

    fn list_advice(&self, headers: &HeaderMap, body: &[u8]) -> Vec<String> {
        let lines = headers
            .iter()
            .flat_map(|(name, value)| [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\n"]);
        let text = String::from_utf8_lossy(&lines.chain([body]).collect::<Vec<_>>().concat())
            .to_lowercase();
        let found = SIGNATURES
            .iter()
            .find(|(_, _, patterns)| patterns.iter().any(|pattern| text.contains(pattern)));
        let preset = found.filter(|_| self.suggests_preset).map(|(preset, name, _)| {
            format!("this looks like {name}: --preset {} caches its public pages, and keeps personal ones private", preset.name())
        });
        let target = headers.get(LOCATION).and_then(|to| Uri::try_from(to.as_bytes()).ok());
        // Edges map redirects to the server's own address back to theirs.
        let own = [self.site.as_str(), self.server.address.as_str()];
        let is_own = |host: &str| {
            own.iter()
                .any(|own| [host, &format!("{host}:80"), &format!("{host}:443")].contains(own))
        };
        let elsewhere =
            target.as_ref().and_then(Uri::authority).filter(|host| !is_own(host.as_str()));
        let redirect = elsewhere.map(|host| {
            format!(
                "warning: {} redirects / to {host}, so visitors leave the CDN: set the application's address to http://{}",
                self.server, self.site
            )
        });
        let needs_rule = self.suggests_preset && preset.is_none() && needs_last_resort(headers);
        let hint = "/ would fail in an origin outage: last_resort = \"1d\" in a rule keeps it, \
                    see `meridian help outages`";
        let outage = needs_rule.then(|| hint.to_owned());
        preset.into_iter().chain(outage).chain(redirect).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_last_resort_only_where_it_helps() {
        for (name, value, helps) in [
            ("server", "a", true),
            ("cache-control", "S-Maxage=60", true),
            ("cache-control", "max-age=60", false),
            ("cache-control", "no-cache, private", false),
            ("set-cookie", "a=1", false),
        ] {
            let lines = [("content-type", "text/html"), (name, value)];
            let headers = lines
                .into_iter()
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            assert_eq!(needs_last_resort(&headers.collect()), helps, "{name}: {value}");
        }
    }
}
