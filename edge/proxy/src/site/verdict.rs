//! Calls [`meridian_edge_semantics::verdict::judge`] with the policy that a site's rules and function
//! set for one response.

use http::{HeaderMap, StatusCode};
use meridian_edge_base::message::signed::must_keep_accept_encoding;
use meridian_edge_cache::disk::RecordSite;
use meridian_edge_cache::store::header_lines::{HeaderFormat as _, HeaderLines};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::policy::Policy;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::verdict::{self, Request, Source, Storable, Verdict};
use meridian_edge_site::compiled::CompiledSite;
use meridian_edge_site::identity::Requester;
use meridian_edge_site::rules::{ResponseEffects, RuleSet};

use crate::function_runtime::cache_entry::build_entry_policy;
use crate::function_runtime::cache_options::CacheOptions;
use crate::site::Site;

/// The request and site against which a response's cacheability is decided.
#[derive(Clone, Copy)]
pub(crate) struct SiteRequest<'a> {
    pub(crate) site: &'a CompiledSite,
    pub(crate) matched: RuleSet,
    /// The request headers after the site's rules were applied.
    pub(crate) headers: &'a HeaderMap,
    pub(crate) identity: &'a ClientIdentity,
    /// The options of a function's `fetch()`.
    pub(crate) options: Option<&'a CacheOptions>,
}

impl SiteRequest<'_> {
    /// Whether `response` may be cached, and its effect on older ones. The heads in the verdict
    /// include the rules' header edits.
    pub(crate) fn judge(
        &self,
        source: Source<'_>,
        response: &ResponseView<'_>,
        times: &ExchangeTimes,
    ) -> Verdict {
        let request = Request {
            headers: self.headers,
            identity: self.identity,
            keeps_codings: must_keep_accept_encoding(self.headers),
            has_site_authorization: self.options.is_some_and(|options| options.has_own_credentials),
        };
        if self.matched.is_empty() && self.options.is_none() && !matches!(source, Source::CacheApi)
        {
            return verdict::judge(&request, source, response, &self.site.policy, times);
        }
        let mut rules = self.apply_rules(response);
        if let Source::ErrorPage = source {
            rules.policy.overrides.bypass = false;
        } else if let Source::CacheApi = source {
            rules = ResponseEffects::none(&build_entry_policy(
                &self.site.policy,
                rules.forbids_reuse(),
            ));
        }
        let headers = rules.filter_headers(response.headers);
        let response = ResponseView { status: response.status, headers: &headers };
        let mut verdict = verdict::judge(&request, source, &response, &rules.policy, times);
        verdict.new = verdict.new.map(|draft| {
            let mut head = draft.finish(|| response.headers.clone());
            apply_header_edits(&mut head, &rules);
            head.map_headers(Some)
        });
        if let Some(copy) = &mut verdict.last_resort {
            apply_header_edits(copy, &rules);
        }
        if let Some(personal) = &mut verdict.personal_headers {
            rules.edits.changes.iter().for_each(|(name, _)| drop(personal.remove(name)));
        }
        verdict
    }

    /// The head for this client alone, from a merged response that may not be cached.
    pub(crate) fn build_personal_head(
        &self,
        response: &ResponseView<'_>,
        times: &ExchangeTimes,
    ) -> StoredHead {
        let rules = self.apply_rules(response);
        let response = ResponseView {
            status: response.status,
            headers: &rules.filter_headers(response.headers),
        };
        let mut head = StoredHead::for_one_client(&response, &rules.policy, times);
        if !rules.edits.rules.is_empty() {
            head.apply_edits(&rules.edits);
        }
        head
    }

    pub(super) fn apply_rules(&self, response: &ResponseView<'_>) -> ResponseEffects {
        let Self { site, matched, options, .. } = *self;
        let mut rules =
            site.rules.response_effects(matched, &site.policy, response.status, response.headers);
        options.inspect(|options| options.apply(response.status, &mut rules.policy.overrides));
        rules
    }
}

impl RecordSite for Site {
    fn policy(&self) -> &Policy {
        &self.policy
    }

    fn apply_rules(&self, key: &str, status: StatusCode, headers: &HeaderMap) -> Policy {
        let matched = self.rules.match_cached(key);
        let mut policy = self.rules.response_effects(matched, &self.policy, status, headers).policy;
        // Directories and buckets make no response for a login.
        if self.is_for_files(matched) {
            policy.store_with_identity = Some(false);
        }
        policy
    }
}

/// The head that the site would cache for a GET of `target` with these `headers`. It caches nothing.
pub fn predict_head(
    site: &CompiledSite,
    matched: RuleSet,
    target: &str,
    headers: &HeaderMap,
    response: &ResponseView<'_>,
    times: &ExchangeTimes,
) -> Result<StoredHead, NotStored> {
    let identity = &Requester::new(site, matched, headers).identify(target);
    let request = SiteRequest { site, matched, headers, identity, options: None };
    let draft = request.judge(Source::Get, response, times).new?;
    Ok(draft.finish(|| response.headers.clone()).into_head())
}

fn apply_header_edits(head: &mut Storable, rules: &ResponseEffects) {
    if !rules.edits.rules.is_empty() {
        // Copy the headers: the originals are retained, and must not keep the receive buffer alive.
        *head.edit().headers = HeaderLines::from_map(&head.headers).to_map();
        head.apply_edits(&rules.edits);
    }
}
