//! CORS (Fetch standard): which web pages may read a response.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use meridian_config::site_rule::cors::Cors as Config;

/// The CORS settings of a rule.
#[derive(Debug)]
pub struct Cors {
    origins: Box<[OriginPattern]>,
    credentials: bool,
    methods: HeaderValue,
    /// Allowed request headers. `None` allows all.
    headers: Option<HeaderValue>,
    expose: Option<HeaderValue>,
    max_age: HeaderValue,
}

#[derive(Debug)]
enum OriginPattern {
    All,
    Exact(Box<str>),
    /// A wildcard origin: the text before and after the `*`.
    Subdomains(Box<str>, Box<str>),
}

impl OriginPattern {
    fn parse(text: &str) -> Self {
        let text = text.to_ascii_lowercase();
        let text = strip_default_port(&text);
        match text.split_once('*') {
            Some(("", "")) => Self::All,
            Some((scheme, host)) => Self::Subdomains(scheme.into(), host.into()),
            None => Self::Exact(text.into()),
        }
    }

    fn matches(&self, origin: &str) -> bool {
        match self {
            Self::All => true,
            Self::Exact(exact) => **exact == *origin,
            Self::Subdomains(scheme, host) => {
                let name =
                    origin.strip_prefix(&**scheme).and_then(|rest| rest.strip_suffix(&**host));
                name.is_some_and(|name| {
                    !name.is_empty()
                        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
                })
            }
        }
    }
}

/// Browsers omit the default port from `Origin` (RFC 6454 §6.2).
fn strip_default_port(origin: &str) -> &str {
    let port = match origin.split_once("://") {
        Some(("https", _)) => ":443",
        Some(("http", _)) => ":80",
        _ => return origin,
    };
    origin.strip_suffix(port).unwrap_or(origin)
}

fn join_names<'t>(names: impl Iterator<Item = &'t str>) -> HeaderValue {
    let text = names.collect::<Vec<_>>().join(", ");
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_checked| HeaderValue::from_static(""))
}

/// Response headers to set, or to remove if the value is `None`.
pub type CorsHeaders = Vec<(HeaderName, Option<HeaderValue>)>;

impl Cors {
    /// Compiles a validated config. `None` cancels the CORS settings of earlier rules.
    pub fn new(config: &Config) -> Option<Self> {
        let methods = ["GET", "HEAD", "POST"].into_iter();
        let others = config.methods.iter().map(String::as_str);
        let allows_all = config.headers.iter().any(|name| name == "*");
        let names = |names: &[String]| join_names(names.iter().map(String::as_str));
        (!config.origins.is_empty()).then(|| Self {
            origins: config.origins.iter().map(|text| OriginPattern::parse(text)).collect(),
            credentials: config.credentials,
            methods: join_names(methods.chain(others)),
            headers: (!allows_all).then(|| names(&config.headers)),
            expose: (!config.expose.is_empty()).then(|| names(&config.expose)),
            max_age: HeaderValue::from(config.max_age.get().as_secs()),
        })
    }

    /// Whether responses are the same for pages of all origins.
    fn allows_any_origin(&self) -> bool {
        !self.credentials
            && self.origins.iter().any(|pattern| matches!(pattern, OriginPattern::All))
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default().to_ascii_lowercase();
        self.origins.iter().any(|pattern| pattern.matches(strip_default_port(&origin)))
    }

    /// The CORS headers for the response to `request`; they replace those of the origin server.
    /// Downstream caches must vary by `Origin` unless all origins get the same headers.
    pub fn response_headers(&self, request: &HeaderMap) -> CorsHeaders {
        let origin = request.get(header::ORIGIN).filter(|origin| self.allows(origin));
        let allowed = if self.allows_any_origin() {
            Some(HeaderValue::from_static("*"))
        } else {
            origin.cloned()
        };
        let with_credentials = self.credentials && allowed.is_some();
        let expose = self.expose.clone().filter(|_| allowed.is_some());
        let expose = expose.map(|names| (header::ACCESS_CONTROL_EXPOSE_HEADERS, Some(names)));
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed),
            (
                header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
                with_credentials.then(|| HeaderValue::from_static("true")),
            ),
        ];
        headers.into_iter().chain(expose).collect()
    }

    /// The `Vary` value to add, if responses depend on the origin.
    pub fn vary(&self) -> Option<HeaderValue> {
        (!self.allows_any_origin()).then(|| HeaderValue::from_static("Origin"))
    }

    /// The additional headers of a preflight response. `None` if the request's origin is not
    /// allowed.
    pub fn preflight_headers(&self, request: &HeaderMap) -> Option<CorsHeaders> {
        request.get(header::ORIGIN).filter(|origin| self.allows(origin))?;
        let headers = match &self.headers {
            Some(headers) => Some(headers),
            None => request.get(header::ACCESS_CONTROL_REQUEST_HEADERS),
        };
        let headers = headers.filter(|headers| !headers.is_empty());
        Some(vec![
            (header::ACCESS_CONTROL_ALLOW_METHODS, Some(self.methods.clone())),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, headers.cloned()),
            (header::ACCESS_CONTROL_MAX_AGE, Some(self.max_age.clone())),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cors(text: &str) -> Cors {
        Cors::new(&toml::from_str(text).unwrap()).unwrap()
    }

    fn allowed(cors: &Cors, origin: Option<&str>) -> Option<String> {
        let origin = origin.map(|origin| (header::ORIGIN, origin.parse().unwrap()));
        let fields = cors.response_headers(&origin.into_iter().collect());
        fields[0].1.as_ref().map(|value| value.to_str().unwrap().to_owned())
    }

    #[test]
    fn pages_of_the_named_origins_may_read() {
        let rows = [
            ("https://app.example", "https://app.example", true),
            ("https://app.example", "HTTPS://App.example", true),
            ("https://app.example", "http://app.example", false),
            ("https://app.example", "https://app.example:444", false),
            ("https://app.example", "https://app.example.evil.example", false),
            ("https://*.app.example", "https://a.b.app.example", true),
            ("https://*.app.example", "https://app.example", false),
            ("https://*.app.example", "https://.app.example", false),
            ("https://*.app.example", "https://evil.example:1.app.example", false),
            ("https://*.app.example", "https://evilapp.example", false),
            ("https://app.example:443", "https://app.example", true),
            ("https://app.example:443", "https://app.example:443", true),
            ("https://*.app.example:443", "https://a.app.example", true),
            ("HTTP://app.example:80", "http://app.example", true),
            ("http://app.example:443", "http://app.example", false),
            ("https://app.example:8443", "https://app.example", false),
            ("null", "null", true),
            ("https://app.example", "null", false),
        ];
        for (named, origin, want) in rows {
            let found = allowed(&cors(&format!("origins = ['{named}']")), Some(origin));
            assert_eq!(found.is_some(), want, "{named} for {origin}");
            assert!(found.is_none_or(|found| found == origin));
        }
    }

    #[test]
    fn answers_for_all_are_alike() {
        let open = cors("origins = ['*']");
        assert_eq!((allowed(&open, None).as_deref(), open.vary()), (Some("*"), None));
        let some = cors("origins = ['https://a.example']");
        assert_eq!(allowed(&some, None), None);
        assert!(some.vary().is_some());
        assert!(Cors::new(&Config::default()).is_none());
    }

    #[test]
    fn preflights_name_what_pages_may_send() {
        let request = |origin: &str| {
            let fields =
                [(header::ORIGIN, origin), (header::ACCESS_CONTROL_REQUEST_HEADERS, "x-a,x-b")];
            fields.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect()
        };
        let text = |fields: Option<CorsHeaders>| {
            let fields = fields?.into_iter().filter_map(|(_, value)| value);
            Some(
                fields
                    .map(|value| value.to_str().unwrap().to_owned())
                    .collect::<Vec<_>>()
                    .join("; "),
            )
        };
        let some = cors("origins = ['https://a.example']\nmethods = ['PUT']\nheaders = ['X-A']");
        let found = text(some.preflight_headers(&request("https://a.example")));
        assert_eq!(found.as_deref(), Some("GET, HEAD, POST, PUT; X-A; 3600"));
        assert_eq!(text(some.preflight_headers(&request("https://b.example"))), None);
        let all = cors("origins = ['*']\nheaders = ['*']\nmax_age = '1m'");
        let found = text(all.preflight_headers(&request("https://b.example")));
        assert_eq!(found.as_deref(), Some("GET, HEAD, POST; x-a,x-b; 60"));
    }
}
