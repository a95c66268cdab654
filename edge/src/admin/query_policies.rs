//! `GET /v1/query-policies`: the query parameters in the cache keys of each site. They come from
//! edges because only these know all sites: those of the control plane, and those of their files.

use std::hash::{DefaultHasher, Hash, Hasher};

use http::header::{ETAG, IF_NONE_MATCH};
use http::{HeaderValue, Response, StatusCode};
use meridian_config::query::Query;
use meridian_config::site_rule::SiteRule;
use meridian_control_wire::steering::{QueryPolicies, RuleQuery, SiteQuery};
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::site::Site;

use crate::admin::handlers::{Admin, SyncCall, text_response};

impl Admin {
    pub(super) fn get_query_policies(&self, call: &SyncCall<'_>) -> Response<Body> {
        let sites = self.edge.sites.load().all().iter().map(|site| describe_site(site)).collect();
        let json = serde_json::to_string(&QueryPolicies { sites }).expect("all keys are text");
        let mut hasher = DefaultHasher::new();
        json.hash(&mut hasher);
        let etag = HeaderValue::try_from(format!("\"{:x}\"", hasher.finish()))
            .expect("digits are valid in a header");
        let is_known = call.headers.get(IF_NONE_MATCH) == Some(&etag);
        let mut response =
            text_response("application/json", if is_known { String::new() } else { json });
        if is_known {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response.headers_mut().clear();
        }
        response.headers_mut().insert(ETAG, etag);
        response
    }
}

fn describe_site(site: &Site) -> SiteQuery {
    let config = &site.config;
    let described = SiteQuery {
        name: site.name.clone(),
        hosts: config.hosts.iter().map(ToString::to_string).collect(),
        default: config.default,
        ..SiteQuery::default()
    };
    // Buckets get no query.
    if !site.origins.is_empty() && site.origins.iter().all(|origin| origin.bucket.is_some()) {
        let query = Query { keep: Some(Vec::new()), ..Query::default() };
        return SiteQuery { query, ..described };
    }
    let describe_rule = |rule: &SiteRule| {
        let query = rule.query.clone()?;
        Some(RuleQuery { when: rule.when.clone(), unless: rule.unless.clone(), query })
    };
    let signed = config.rule.iter().filter_map(|rule| rule.signed.as_ref());
    SiteQuery {
        query: site.query.clone(),
        rules: config.rule.iter().filter_map(describe_rule).collect(),
        signatures: signed.map(|signed| signed.parameter.clone()).collect(),
        ..described
    }
}
