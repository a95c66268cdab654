//! Applies rules to the headers of a request: `request_set`, `request_remove`, `cookies` and
//! `image_types`.

use http::header::{ACCEPT, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_edge_base::message::cookies::{Cookie, list_cookies};
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_upstream::request_headers::RequestHeaderLines;

use crate::rules::rule::CompiledRule;
use crate::rules::variables::{KEYED_VALUES, VariableValues};
use crate::rules::{RuleSet, SiteRules};

impl SiteRules {
    /// Turns `headers` into those of the effective request, and returns the ones that it removed.
    ///
    /// Fixed values of rules are the same for all requests with one key, so
    /// [`Self::edit_upstream_headers`] adds them last. An `Authorization` for the origin then does
    /// not count as a client's. Values with variables differ, so `Vary` and `key_headers` have to
    /// see them. `values` may be `None` unless the rules [use them](Self::uses_visitor).
    pub(crate) fn edit_request_headers(
        &self,
        matched: RuleSet,
        headers: &mut HeaderMap,
        values: Option<&VariableValues<'_>>,
    ) -> WithheldHeaders {
        let mut withheld = WithheldHeaders::default();
        if matched.is_empty() {
            return withheld;
        }
        if self.has_image_types {
            self.reduce_accept(matched, headers, &mut withheld);
        }
        for rule in self.request_rules(matched) {
            if !rule.request_patterns.is_empty() {
                let names =
                    headers.keys().filter(|name| self.is_removed(matched, rule, name.as_str()));
                for name in names.cloned().collect::<Vec<_>>() {
                    withheld.withhold(headers, &name);
                }
            }
            let templates = rule.request_templates.iter().map(|(name, _)| name);
            for name in rule.request.iter().map(|(name, _)| name).chain(templates) {
                withheld.withhold(headers, name);
                withheld.withhold_aliases(headers, name);
            }
            rule.key_headers.iter().for_each(|name| withheld.withhold_aliases(headers, name));
            for (name, template) in &rule.request_templates {
                withheld.replace(headers, name, values.and_then(|values| template.render(values)));
            }
        }
        if self.filters_cookies && headers.contains_key(COOKIE) {
            self.filter_cookies(matched, headers, &mut withheld);
        }
        if let Some(values) = values {
            let variables = self.select(matched).flat_map(|rule| &rule.keyed_variables);
            let keyed: Vec<_> = variables.map(|variable| values.read(*variable)).collect();
            if !keyed.is_empty() {
                withheld.replace(
                    headers,
                    &KEYED_VALUES,
                    HeaderValue::from_bytes(keyed.join("/").as_bytes()).ok(),
                );
            }
        }
        withheld
    }

    /// Whether a wildcard of `rule` removes the request header `name`.
    ///
    /// Headers that select the cached response stay. A credential stays only if `rule` itself keys
    /// it: a rule for the whole site must not send it to the third party of one route.
    fn is_removed(&self, matched: RuleSet, rule: &CompiledRule, name: &str) -> bool {
        let is_kept = |key: &HeaderName| key == name && !is_credential_header(key);
        rule.request_patterns.matches(name)
            && !rule.key_headers.iter().any(|key| key == name)
            && !self.select(matched).flat_map(|other| &other.key_headers).any(is_kept)
            && !self.identity_headers.iter().any(|identity| identity == name)
    }

    /// Reduces `Accept` according to `image_types`. A request that may be signed stays unchanged.
    fn reduce_accept(
        &self,
        matched: RuleSet,
        headers: &mut HeaderMap,
        withheld: &mut WithheldHeaders,
    ) {
        let types = self.request_rules(matched).rev().find_map(|rule| rule.image_types.as_ref());
        if let Some(value) = types.and_then(|types| types.reduce_accept(headers))
            && !is_signed(headers)
        {
            withheld.replace(headers, &ACCEPT, Some(value.clone()));
        }
    }

    fn filter_cookies(
        &self,
        matched: RuleSet,
        headers: &mut HeaderMap,
        withheld: &mut WithheldHeaders,
    ) {
        let filters: Vec<_> =
            self.request_rules(matched).filter_map(|rule| rule.cookies.as_ref()).collect();
        let keeps_all = filters.iter().all(|filter| filter.keep.is_empty());
        let is_allowed = |cookie: &Cookie<'_>| {
            (keeps_all || filters.iter().any(|filter| filter.keep.matches(cookie)))
                && !filters.iter().any(|filter| filter.remove.matches(cookie))
        };
        let mut allowed = Vec::new();
        let mut has_removed = false;
        for cookie in list_cookies(headers) {
            if is_allowed(&cookie) {
                allowed.push(cookie.text);
            } else {
                has_removed = true;
            }
        }
        if !has_removed {
            return;
        }
        let line = allowed.join(&b"; "[..]);
        let line = HeaderValue::from_bytes(&line).ok().filter(|line| !line.is_empty());
        withheld.replace(headers, &COOKIE, line);
    }

    /// Changes the headers of a request to an origin.
    #[inline]
    pub fn edit_upstream_headers(
        &self,
        matched: RuleSet,
        headers: &mut RequestHeaderLines,
        values: &VariableValues<'_>,
    ) {
        if matched.is_empty() {
            return;
        }
        for rule in self.request_rules(matched) {
            if !rule.request_patterns.is_empty() {
                headers.retain(|name| !self.is_removed(matched, rule, name));
            }
            let fixed = rule.request.iter().map(|(name, value)| (name, value.clone()));
            let filled = rule
                .request_templates
                .iter()
                .map(|(name, template)| (name, template.render(values)));
            for (name, value) in fixed.chain(filled) {
                match value {
                    Some(value) => headers.set(name, &value),
                    None => headers.remove(name),
                }
            }
        }
    }
}
