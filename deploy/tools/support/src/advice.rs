//! Inspects the home page of a web server: reports why it is not cached, and warns if redirects or
//! links lead visitors out of the CDN.

use std::net::SocketAddr;
use std::path::PathBuf;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, LOCATION, SET_COOKIE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use meridian_config::edge::Site;
use meridian_config::loopback::is_address;
use meridian_config::preset::Preset;
use meridian_control_wire::traffic::LARGE_TEXT;
use meridian_edge::SiteModel;
use meridian_report::client::Client;
use meridian_report::text::quote_word;
use meridian_report::traffic::wording::{COMPRESSION_REMEDY, explain_reason};

use crate::local_site::name_new_file;
use crate::web_server::WebServer;

/// Max requests to follow the redirects from `/`.
const MAX_REQUESTS: usize = 4;

struct Application {
    name: &'static str,
    /// Lowercase patterns, one of which is in its headers or body.
    patterns: &'static [&'static str],
    preset: Option<Preset>,
    /// The file that sets its public address, and the line for it, with `{url}` as placeholder.
    address_setting: Option<(&'static str, &'static str)>,
}

const MEDIAWIKI: &str = "MediaWiki";

/// The first match counts. Single-page apps are absent: a server does its own routing, and the
/// preset would replace the 404s of its API.
const APPLICATIONS: [Application; 5] = [
    Application {
        name: "WordPress",
        patterns: &["api.w.org", "x-redirect-by: wordpress", "/wp-includes/"],
        preset: Some(Preset::Wordpress),
        address_setting: Some((
            "at the top of wp-config.php",
            "define('WP_HOME', '{url}'); define('WP_SITEURL', WP_HOME);",
        )),
    },
    Application {
        name: MEDIAWIKI,
        patterns: &["content=\"mediawiki "],
        preset: None,
        address_setting: Some(("at the end of LocalSettings.php", "$wgServer = '{url}';")),
    },
    Application {
        name: "Drupal",
        patterns: &["x-generator: drupal", "x-drupal-cache: ", "data-drupal-"],
        preset: Some(Preset::Drupal),
        address_setting: None,
    },
    Application {
        name: "Next.js",
        patterns: &["x-powered-by: next.js", "x-nextjs-cache: ", "/_next/static/"],
        preset: Some(Preset::Nextjs),
        address_setting: None,
    },
    Application {
        name: "Django",
        patterns: &["set-cookie: csrftoken=", "csrfmiddlewaretoken", "server: wsgiserver/"],
        preset: Some(Preset::Django),
        address_setting: None,
    },
];

/// The last response on the way from `/`.
struct Page {
    target: String,
    status: StatusCode,
    headers: HeaderMap,
    /// Its headers and body, in lower case.
    text: String,
}

impl Page {
    fn new(target: String, status: StatusCode, headers: HeaderMap, body: &[u8]) -> Self {
        let lines = headers
            .iter()
            .flat_map(|(name, value)| [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\n"]);
        let text = String::from_utf8_lossy(&lines.chain([body]).collect::<Vec<_>>().concat())
            .to_lowercase();
        Self { target, status, headers, text }
    }

    fn find_application(&self) -> Option<&'static Application> {
        APPLICATIONS
            .iter()
            .find(|known| known.patterns.iter().any(|pattern| self.text.contains(pattern)))
    }

    fn location(&self) -> Option<Uri> {
        Uri::try_from(self.headers.get(LOCATION)?.as_bytes()).ok()
    }
}

pub struct Advisor {
    pub server: WebServer,
    /// The address that visitors use.
    pub site: String,
    /// The `Host` that the server gets, unless that is its own address.
    pub host: Option<String>,
    /// The addresses of `origin_aliases`.
    pub aliases: Vec<String>,
    pub has_preset: bool,
    pub site_file: Option<PathBuf>,
    /// The `--dir` argument for suggested commands.
    pub dir_flag: String,
}

/// Warns if the application leads the visitors of `site` to another address, for `meridian tune`.
pub async fn find_address_warning(server: &WebServer, site: SocketAddr) -> Option<String> {
    let advisor = Advisor {
        server: server.clone(),
        site: site.to_string(),
        host: is_address(server.address.as_str()).then(|| site.to_string()),
        aliases: Vec::new(),
        has_preset: false,
        site_file: None,
        dir_flag: String::new(),
    };
    let page = advisor.fetch_home().await?;
    Some(advisor.describe_exit(&advisor.find_exit(&page)?, page.find_application()))
}

impl Advisor {
    /// Requests the home page, and returns a text for each problem.
    pub async fn list_advice(&self, site: &Site) -> Vec<String> {
        let Some(page) = self.fetch_home().await else { return Vec::new() };
        let application = page.find_application();
        let warning = self.find_exit(&page).map(|exit| match self.find_inner_port(&page) {
            Some(alias) if application.is_none_or(|known| known.address_setting.is_none()) => {
                let setting = self.format_setting(&format!("origin_aliases = [\"{alias}\"]"));
                format!(
                    "warning: the application {exit}, so visitors leave the CDN.\n  \
                     If that is its port inside a container, {setting}"
                )
            }
            _ => self.format_warning(&exit, application),
        });
        let caching = self.suggest_caching(&page, site, application);
        let compression = self.suggest_compression(&page).await;
        [warning, caching, compression].into_iter().flatten().collect()
    }

    /// A client for the web server, and the headers of its requests.
    fn prepare_probe(&self) -> Option<(Client, HeaderMap)> {
        let roots = self.server.tls.as_ref().and_then(|tls| tls.roots_file());
        let mut client = Client::for_site(&self.server.to_string(), roots).ok()?;
        if let Some(host) = &self.host {
            client = client.with_host(host);
        }
        let extra = [(USER_AGENT, "Meridian-probe"), (ACCEPT, "text/html")];
        let extra = extra
            .into_iter()
            .map(|(name, value)| (name, HeaderValue::from_static(value)))
            .collect();
        Some((client, extra))
    }

    /// Requests a large `page` again, as an edge does for a browser.
    async fn suggest_compression(&self, page: &Page) -> Option<String> {
        if (page.text.len() as u64) < LARGE_TEXT || !page.text.contains("content-type: text/") {
            return None;
        }
        let (client, mut extra) = self.prepare_probe()?;
        extra.insert(ACCEPT_ENCODING, HeaderValue::from_static("br, zstd, gzip"));
        let target = &page.target;
        let (status, headers, body) =
            client.exchange(Method::GET, target, &extra, Bytes::new()).await.ok()?;
        if !status.is_success() || headers.contains_key(CONTENT_ENCODING) {
            return None;
        }
        let size = body.len() / 1_000;
        Some(format!(
            "hint: the origin sends {target} uncompressed ({size} kB).\n{COMPRESSION_REMEDY}"
        ))
    }

    /// Requests `/`, and follows the redirects that keep visitors in the CDN.
    async fn fetch_home(&self) -> Option<Page> {
        let (client, extra) = self.prepare_probe()?;
        let mut target = "/".to_owned();
        let mut last = None;
        for _ in 0..MAX_REQUESTS {
            let response = client.exchange(Method::GET, &target, &extra, Bytes::new()).await;
            let Ok((status, headers, body)) = response else { break };
            let page = last.insert(Page::new(target, status, headers, &body));
            let location = page.location().filter(|to| self.stays_in_cdn(page, to));
            let next = location.and_then(|to| Some(to.path_and_query()?.to_string()));
            let Some(next) = next.filter(|next| *next != page.target) else { break };
            target = next;
        }
        last
    }

    /// Whether the redirect from `page` to `location` keeps visitors in the CDN.
    fn stays_in_cdn(&self, page: &Page, location: &Uri) -> bool {
        let Some(host) = location.authority().map(|host| host.as_str()) else { return true };
        let is_at =
            |own: &str| [host, &format!("{host}:80"), &format!("{host}:443")].contains(&own);
        let address = self.server.address.as_str();
        let is_own = |own: &str| {
            let sent = self.host.as_deref().unwrap_or(address);
            let names = sent.rsplit_once(':').zip(own.rsplit_once(':'));
            is_at(own)
                || names.is_some_and(|((host, _), (_, port))| is_at(&format!("{host}:{port}")))
        };
        let is_origin = self.host.as_deref().is_some_and(is_at)
            || self.aliases.iter().map(String::as_str).chain([address]).any(is_own);
        // Edges map a redirect to the origin back to their own address, unless that would loop.
        let would_loop = location.path_and_query().is_some_and(|to| to.as_str() == page.target)
            && !page.headers.contains_key(SET_COOKIE);
        is_at(&self.site) || is_origin && !would_loop
    }

    /// The address to which `page` redirects, if that has the host of the request and an unknown port.
    fn find_inner_port(&self, page: &Page) -> Option<String> {
        let location = page.location().filter(|to| to.scheme_str() == Some("http"))?;
        let sent = self.host.as_deref().unwrap_or(self.server.address.as_str());
        let (host, port) = sent.rsplit_once(':')?;
        let inner = location.port_u16().unwrap_or(80);
        let is_other_page = location.path_and_query().is_some_and(|to| to.as_str() != page.target);
        (location.host() == Some(host) && inner.to_string() != port && is_other_page)
            .then(|| format!("http://{host}:{inner}"))
    }

    /// Describes how visitors of `page` leave the CDN, if they do.
    fn find_exit(&self, page: &Page) -> Option<String> {
        let target = &page.target;
        if let Some(location) = page.location() {
            let host = location.authority().filter(|_| !self.stays_in_cdn(page, &location))?;
            return Some(format!("redirects {target} to {host}"));
        }
        // The pages of a public site are expected to name it, and its owner cannot change that for
        // a local CDN.
        let address = Some(self.server.address.as_str()).filter(|address| is_address(address))?;
        let (host, port) = address.rsplit_once(':')?;
        let is_loopback = ["localhost", "127.0.0.1"].contains(&host);
        let aliases = ["localhost", "127.0.0.1"].into_iter().filter(|_| is_loopback);
        let suffix = if ["80", "443"].contains(&port) { String::new() } else { format!(":{port}") };
        let mut addresses = aliases.chain([host]).map(|host| format!("{host}{suffix}"));
        let linked = addresses.find(|address| {
            ['/', '"', '\''].iter().any(|end| page.text.contains(&format!("//{address}{end}")))
        })?;
        Some(format!("links from {target} to {linked}"))
    }

    fn describe_exit(&self, exit: &str, application: Option<&Application>) -> String {
        let url = format!("http://{}", self.site);
        let name = application.map_or("the application", |known| known.name);
        let remedy = match application.and_then(|known| known.address_setting) {
            Some((place, line)) => {
                format!(
                    "It uses its stored address. Add {place}:\n    {}",
                    line.replace("{url}", &url)
                )
            }
            None => format!("Set its public address (base URL) to {url}"),
        };
        format!("warning: {name} {exit}, so visitors leave the CDN.\n  {remedy}")
    }

    fn format_warning(&self, exit: &str, application: Option<&Application>) -> String {
        let host = match self.host {
            None => "\n  If it takes its address from the Host header, use --preserve-host yes.",
            Some(_) => "",
        };
        format!(
            "{}{host}\n  Then run `meridian purge --all{}`, and clear the browser's cache.",
            self.describe_exit(exit, application),
            self.dir_flag
        )
    }

    /// Reports why `page` is not cached, with the one change that would help.
    fn suggest_caching(
        &self,
        page: &Page,
        site: &Site,
        application: Option<&Application>,
    ) -> Option<String> {
        let uri = page.target.parse().ok()?;
        let reason = SiteModel::new(site).explain_miss(&uri, page.status, &page.headers);
        // An error or a redirect says nothing about the site's pages.
        let reason = reason.filter(|_| page.status.is_success() && site.function.is_none());
        let cause = reason.map(|reason| match reason {
            "no-lifetime" => "it has no TTL".to_owned(),
            "no-cache" | "no-validator" => "it has no-cache or max-age=0".to_owned(),
            other => explain_reason(other),
        });
        let cause = cause.map(|cause| format!("{} is not cached: {cause}.", page.target));
        let fix = match application {
            Some(Application { preset: Some(Preset::Wordpress), .. }) if self.has_preset => Some(
                "Visitors see an edit after up to 5 minutes, or after `meridian purge`.\n  To purge \
                 at each edit, see `meridian help applications`."
                    .to_owned(),
            ),
            Some(Application { name, preset: Some(preset), .. }) if !self.has_preset => {
                let how = match &self.site_file {
                    Some(_) => self.format_setting(&format!("preset = \"{}\"", preset.name())),
                    None => format!("restart with --preset {}", preset.name()),
                };
                Some(format!("This looks like {name}. To cache its public pages, {how}"))
            }
            Some(Application { name: MEDIAWIKI, .. }) if reason == Some("private") => Some(format!(
                "This looks like MediaWiki. To cache its pages and purge them at each edit, add at \
                 the end of LocalSettings.php:\n    $wgUseCdn = true; $wgCdnServers = ['{}'];",
                self.site
            )),
            _ => reason.filter(|_| !site.is_tuned()).map(|_| {
                let url = quote_word(&self.server.to_string());
                format!("For rules that fit this application, run: meridian tune {url}")
            }),
        };
        let lines = Vec::from_iter(cause.into_iter().chain(fix));
        (!lines.is_empty()).then(|| format!("hint: {}", lines.join("\n  ")))
    }

    fn format_setting(&self, line: &str) -> String {
        match &self.site_file {
            Some(file) => format!("add this at the top of {}:\n    {line}", file.display()),
            None => format!(
                "save this as {}, and restart up with that file in place of the URL:\n    \
                 origin = \"{}\"\n    {line}",
                name_new_file(),
                self.server
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_how_visitors_leave_the_cdn() {
        let advisor = Advisor {
            server: WebServer::parse("http://127.0.0.1:800").unwrap(),
            site: "127.0.0.1:8079".to_owned(),
            host: None,
            aliases: vec!["localhost:81".to_owned()],
            has_preset: false,
            site_file: None,
            dir_flag: String::new(),
        };
        let rows = [
            (Some("http://127.0.0.1:800/"), "", Some("redirects / to 127.0.0.1:800")),
            (Some("https://blog.example/a"), "", Some("redirects / to blog.example")),
            (Some("http://127.0.0.1:800/login"), "", None),
            (Some("http://127.0.0.1:8079/"), "", None),
            (Some("/login"), "", None),
            (Some("http://127.0.0.1/docs/"), "", Some("redirects / to 127.0.0.1")),
            (Some("http://127.0.0.1:81/docs/"), "", None),
            (None, "<a href='http://localhost:800/a'>", Some("links from / to localhost:800")),
            (None, "<a href='http://127.0.0.1:8000/a'>", None),
        ];
        for (location, body, want) in rows {
            let headers = location.map(|to| (LOCATION, HeaderValue::from_static(to)));
            let page = Page::new(
                "/".to_owned(),
                StatusCode::OK,
                headers.into_iter().collect(),
                body.as_bytes(),
            );
            assert_eq!(advisor.find_exit(&page).as_deref(), want, "{location:?} {body}");
            let alias = advisor.find_inner_port(&page).filter(|_| want.is_some());
            let is_inner = location == Some("http://127.0.0.1/docs/");
            assert_eq!(alias.as_deref(), is_inner.then_some("http://127.0.0.1:80"), "{location:?}");
        }
    }
}
