//! Predicts how a site caches a URL, without an edge, for `meridian load plan` and `meridian up`. It
//! calls the same functions as a request.

use std::time::Duration;

use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HOST};
use http::{HeaderMap, HeaderValue, StatusCode, Uri};
use meridian_config::edge::Site as SiteConfig;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::sys::clock::Clock as _;
use meridian_edge_http::clock::SystemClock;
use meridian_edge_proxy::site::verdict::predict_head;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::freshness::LifetimeSource;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::compiled::CompiledSite;
use meridian_edge_site::plan::{EffectiveRequest, Plan, PlanInput};
use meridian_edge_site::visitor::Visitor;

/// Logs do not distinguish HTTP from HTTPS, so all requests get one scheme.
const SCHEME: &str = "https";

/// The caching rules of a site.
pub struct SiteModel {
    site: CompiledSite,
    /// The headers of each modelled request: only `Host`.
    request_headers: HeaderMap,
    now: Now,
}

/// How a site caches the response to a GET.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachePrediction {
    /// The cache key.
    pub key: String,
    /// `None`: the response is not cached. Zero: it is revalidated for each request.
    pub ttl: Option<Duration>,
    /// How long after the TTL it is served during a revalidation.
    pub stale_while_revalidate: Duration,
}

impl SiteModel {
    /// Compiles the rules of a validated site. Requests are for its first host.
    pub fn new(config: &SiteConfig) -> Self {
        let site = CompiledSite::without_origins(config);
        let host = site.first_host().and_then(|host| HeaderValue::from_str(host).ok());
        let request_headers = host.into_iter().map(|host| (HOST, host)).collect();
        Self { site, request_headers, now: SystemClock.now() }
    }

    /// Evaluates a GET for `uri` without cookies. The origin answers 200 with an `ETag`, and with
    /// this `content_type` and `max-age` if there are any. Otherwise, a rule that replaces `no-cache` or `max-age=0`
    /// shows that the origin sends those.
    pub fn predict(
        &self,
        uri: &Uri,
        content_type: Option<&HeaderValue>,
        max_age: Option<Duration>,
    ) -> CachePrediction {
        let site = &self.site;
        let sent = Destination::resolve(uri);
        let input = &PlanInput::for_get(&sent, &self.request_headers, &Visitor::UNKNOWN);
        let EffectiveRequest { plan, url, headers, key } =
            &Plan::new(site, input).finish(site, input, SCHEME, None);
        let matched = plan.rules();

        let times = ExchangeTimes { sent: self.now, received: self.now, is_age_reliable: true };
        let is_bypassed = site.rules.bypasses(matched) || Destination::resolve(url).is_ambiguous();
        let target = &Destination::resolve(url).format_target();
        let judge = |directives: Option<&str>| {
            let response_headers = build_headers(content_type, directives);
            let response = ResponseView { status: StatusCode::OK, headers: &response_headers };
            let head = predict_head(site, matched, target, headers, &response, &times);
            head.ok().filter(|_| !is_bypassed)
        };
        let mut head = judge(max_age.map(|age| format!("max-age={}", age.as_secs())).as_deref());
        if max_age.is_none() && head.as_ref().is_some_and(|head| !head.has_ttl()) {
            let mut replaced =
                ["no-cache", "max-age=0"].into_iter().filter_map(|it| judge(Some(it)));
            head = replaced.find(|head| head.has_ttl()).or(head);
        }
        let stale = head.as_ref().map(|head| head.stale_while_revalidate.get());
        CachePrediction {
            key: key.as_str().to_owned(),
            ttl: head.map(|head| if head.no_cache { Duration::ZERO } else { head.lifetime.get() }),
            stale_while_revalidate: stale.unwrap_or_default().min(site.policy.stale_max),
        }
    }

    /// Why this response to a guest's GET for `uri` would give no hits, as a `detail` of
    /// `Cache-Status`. `None`: it would.
    pub fn explain_miss(
        &self,
        uri: &Uri,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Option<&'static str> {
        let site = &self.site;
        let sent = Destination::resolve(uri);
        let input = &PlanInput::for_get(&sent, &self.request_headers, &Visitor::UNKNOWN);
        let request = Plan::new(site, input).finish(site, input, SCHEME, None);
        let matched = request.plan.rules();
        if site.rules.bypasses(matched) {
            return Some(NotStored::Rule.token());
        }
        let times = ExchangeTimes { sent: self.now, received: self.now, is_age_reliable: true };
        let target = &Destination::resolve(&request.url).format_target();
        let response = ResponseView { status, headers };
        match predict_head(site, matched, target, &request.headers, &response, &times) {
            Err(reason) => Some(reason.token()),
            Ok(head) if head.has_ttl() || !head.stale_while_revalidate.get().is_zero() => None,
            Ok(head) if head.no_cache || head.lifetime_source.is_explicit() => Some("no-cache"),
            // Do not report a guessed TTL of zero, which grows with the age of the file.
            Ok(head) => (head.lifetime_source == LifetimeSource::Unspecified)
                .then_some(NotStored::NoLifetime.token()),
        }
    }
}

fn build_headers(content_type: Option<&HeaderValue>, directives: Option<&str>) -> HeaderMap {
    let value = directives.and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
    let cache_control = value.map(|value| (CACHE_CONTROL, value));
    let content_type = content_type.map(|value| (CONTENT_TYPE, value.clone()));
    let etag = (ETAG, HeaderValue::from_static("\"1\""));
    [etag].into_iter().chain(cache_control).chain(content_type).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::SiteModel;

    const SITE: &str = r#"
        name = "shop"
        hosts = ["shop.example"]
        origins = []
        default_ttl = "5s"
        query = { drop = ["utm_*"] }
        [[rule]]
        name = "cart"
        when = { path = ["/cart"] }
        bypass = true
        [[rule]]
        name = "images"
        when = { host = ["shop.example"], path = ["/img/*"] }
        ttl = "1h"
        stale_while_revalidate = "30s"
        [[rule]]
        name = "logo"
        when = { path = ["/logo"] }
        rewrite = "/img/logo"
    "#;

    #[test]
    fn a_rule_against_no_cache_applies_unless_the_ttl_is_known() {
        let site = "name = 'a'\norigins = []\n[[rule]]\nname = 'b'\nwhen.path = ['/static/*']\n\
            when.response_header = [{ name = 'Cache-Control', regex = 'no-cache' }]\n\
            ttl = '1m'\noverride_no_store = true";
        let model = SiteModel::new(&toml::from_str(site).unwrap());
        for (path, max_age, ttl) in
            [("/static/a", None, 60), ("/static/a", Some(5), 5), ("/", None, 0)]
        {
            let found =
                model.predict(&path.parse().unwrap(), None, max_age.map(Duration::from_secs));
            assert_eq!(found.ttl, Some(Duration::from_secs(ttl)), "{path} {max_age:?}");
        }
    }

    #[test]
    fn rules_decide_keys_and_ttls() {
        let model = SiteModel::new(&toml::from_str(SITE).unwrap());
        let predict = |path: &str, max_age: Option<u64>| {
            model.predict(&path.parse().unwrap(), None, max_age.map(Duration::from_secs))
        };
        let rows = [
            ("/", None, Some(5), 0),
            ("/", Some(60), Some(60), 0),
            ("/", Some(0), Some(0), 0),
            ("/cart", Some(60), None, 0),
            ("/img/a", Some(60), Some(3_600), 30),
            ("/logo", None, Some(3_600), 30),
        ];
        for (path, max_age, ttl, stale) in rows {
            let found = predict(path, max_age);
            assert_eq!(found.ttl.map(|ttl| ttl.as_secs()), ttl, "{path}");
            assert_eq!(found.stale_while_revalidate.as_secs(), stale, "{path}");
        }
        assert_eq!(predict("/a?utm_source=x", None).key, predict("/a", None).key);
        assert_ne!(predict("/a?page=2", None).key, predict("/a", None).key);
    }
}
