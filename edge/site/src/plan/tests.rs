//! The bytes of keys, and what each way to another URL inherits.

use http::HeaderValue;
use meridian_config::edge::Site as SiteConfig;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::clock::SystemClock;
use meridian_edge_upstream::server::Upstream;

use super::*;
use crate::fingerprint::EdgeOrigins;

/// `/a` has the settings `first`, and `/b` has `second`.
fn compile_site(first: &str, second: &str) -> CompiledSite {
    let text = format!(
        "name = 'shop'\nhosts = ['shop.example']\norigin = 'http://127.0.0.1:1'\n\
         preserve_host = true\nfunction.file = 'f.js'\n\
         [[rule]]\nname = 'a'\nwhen.path = ['/a']\n{first}\n\
         [[rule]]\nname = 'b'\nwhen.path = ['/b']\n{second}"
    );
    let site: SiteConfig = toml::from_str(&text).unwrap();
    let upstream = site.find_upstream(site.origin.as_ref().unwrap()).unwrap();
    let clock: SharedClock = Arc::new(SystemClock);
    let origin = Upstream::for_site("shop", "web", &upstream, None, 1, &clock, None).unwrap();
    CompiledSite::new(&Arc::new(site), vec![origin], &EdgeOrigins::new(), u64::MAX, None)
}

fn build_headers() -> HeaderMap {
    [(COOKIE, HeaderValue::from_static("sid=7"))].into_iter().collect()
}

/// Other keys would empty all disks at an upgrade.
#[test]
fn keys_stay_the_same_across_releases() {
    let rewrite = "rewrite = '/b'";
    let rows = [
        ("", "", "shop https shop.example /a?q"),
        ("query.drop = ['q']", "", "shop https shop.example /a"),
        ("when.cookie = ['sid']\nttl = '1m'", "", "shop https;rule=a shop.example /a?q"),
        (rewrite, "key_cookies = ['sid']", "shop https;cookie=sid=7 shop.example /b?q /a?q"),
        (
            rewrite,
            "variables = true\nrequest_set = ['X-Host: $host']",
            "shop https;field=meridian-values=shop.example shop.example /b?q /a?q",
        ),
    ];
    let url = Uri::from_static("https://shop.example/a?q");
    let url = Destination::resolve(&url);
    let headers = build_headers();
    let input = &PlanInput::for_get(&url, &headers, &Visitor::UNKNOWN);
    for (first, second, want) in rows {
        let site = &compile_site(first, second);
        assert_eq!(Plan::new(site, input).finish(site, input, "https", None).key.as_str(), want);
    }
}

#[test]
fn every_way_to_another_url_inherits_stricter_rules() {
    let rows = [
        ("bypass = true", "", true),
        ("ttl = '0s'", "", true),
        ("set_cookie = 'pass'", "", true),
        ("key_headers = ['X-User']", "", true),
        ("key_cookies = ['sid']", "key_cookies = ['other']", true),
        ("cookies.remove = ['sid']", "", true),
        ("ttl = '1m'", "key_cookies = ['sid']", false),
        ("ttl = '0s'", "ttl = '0s'", false),
    ];
    let urls = ["/a", "/b"].map(Uri::from_static);
    let urls = urls.each_ref().map(Destination::resolve);
    let headers = &build_headers();
    let [other, keyed] =
        urls.each_ref().map(|url| PlanInput::for_get(url, headers, &Visitor::UNKNOWN));
    let from = FunctionUrl { authority: "shop.example", target: "/a", headers };
    for (first, second, want) in rows {
        let site = &compile_site(first, second);
        let ways = [
            (other, keyed, Via::Rewrite { from: other.url }),
            (other, keyed, Via::Fetch { from, to_site: site }),
            (other, keyed, Via::CacheApi { from }),
            (keyed, other, Via::Candidate { from: keyed.url }),
        ];
        for (way, (start, to, via)) in ways.into_iter().enumerate() {
            let mut plan = Plan::new(site, &start).follow(site, &to, via);
            plan.match_rules(site, &keyed);
            assert_eq!(site.rules.bypasses(plan.rules()), want, "{first} | {second}: way {way}");
        }
    }
}
