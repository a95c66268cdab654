//! Which access rules apply to a URL: `networks`, `limits`, `signed`, `basic_auth`, `forward_auth`, and
//! `respond` with an error.

use http::{HeaderMap, Method, Uri};
use meridian_edge_access::layers::Layers;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;

use crate::compiled::CompiledSite;
use crate::evaluate;
use crate::plan::match_rules;
use crate::resolved::{Alias, Resolved};
use crate::rules::RuleSet;
use crate::rules::access_matching::AccessMatches;
use crate::visitor::Visitor;

/// A set of rules for each kind of check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AccessRules {
    pub networks: RuleSet,
    pub limits: RuleSet,
    pub signed: RuleSet,
    pub basic_auth: RuleSet,
    pub auth: RuleSet,
    pub miss_auth: RuleSet,
    pub blocks: RuleSet,
}

/// What auth services must allow besides the request's own URL, since they decide per URL.
#[derive(Clone, Default)]
pub struct AuthAliases {
    pub aliases: Vec<AuthAlias>,
    /// See [`Resolved::is_unknown`].
    pub is_unknown: bool,
}

#[derive(Clone)]
pub struct AuthAlias {
    pub url: Uri,
    /// Its query is the request's, from which an earlier layer may still remove a signature.
    pub has_same_query: bool,
    /// The rules with `forward_auth` for it.
    pub rules: RuleSet,
}

impl AccessRules {
    /// The rules that a request must pass, under every way an origin may interpret its path.
    /// `matched`: the rules that match it literally.
    pub fn select(
        site: &CompiledSite,
        matched: RuleSet,
        method: &Method,
        target: &Destination<'_>,
        headers: &HeaderMap,
        visitor: &Visitor,
    ) -> Self {
        Self::select_with_aliases(site, matched, method, target, headers, visitor).0
    }

    pub fn select_with_aliases(
        site: &CompiledSite,
        matched: RuleSet,
        method: &Method,
        target: &Destination<'_>,
        headers: &HeaderMap,
        visitor: &Visitor,
    ) -> (Self, AuthAliases) {
        if !site.rules.has_access_rules() {
            return Default::default();
        }
        let Resolved { aliases, is_unknown } =
            Resolved::new(site, matched, method, target, headers);
        let mut overridden = OverriddenParts::from_headers(headers);
        overridden.path |= is_unknown;
        let select_for = |target: &Destination<'_>, matched| {
            let input = evaluate::rule_input(method, target, headers, visitor);
            Self::from_matches(site, &site.rules.match_access_rules(&input, matched, overridden))
        };
        let select_for_url = |url: &Uri| {
            let url = &Destination::resolve(url);
            select_for(url, match_rules(site, method, url, headers, visitor))
        };
        let own = select_for(target, matched);
        let mut all = own;
        let mut auth = AuthAliases { aliases: Vec::new(), is_unknown };
        for Alias { url, whole_route } in aliases {
            let exempt = whole_route.as_ref().map(select_for_url).unwrap_or_default().without(own);
            let required = select_for_url(&url).without(exempt);
            all = all.union(required);
            let rules = required.auth.union(required.miss_auth);
            if !rules.is_empty() {
                let has_same_query = url.query() == target.query();
                auth.aliases.push(AuthAlias { url, has_same_query, rules });
            }
        }
        (all, auth)
    }

    fn from_matches(site: &CompiledSite, matches: &AccessMatches) -> Self {
        let access_rules = &*site.access_rules;
        if matches.aliases.is_empty() && matches.interpretations().all(|rules| rules.is_empty()) {
            return Self::default();
        }
        Self {
            networks: select_last(access_rules, matches, |layers| layers.networks.as_ref()),
            limits: select_limits(access_rules, matches),
            signed: select_last(access_rules, matches, |layers| layers.signed.as_ref()),
            basic_auth: select_last(access_rules, matches, |layers| layers.passwords.as_ref()),
            auth: select_last(access_rules, matches, |layers| layers.auth.as_ref()),
            miss_auth: select_last(access_rules, matches, |layers| layers.miss_auth.as_ref()),
            blocks: select_last(access_rules, matches, |layers| layers.block.as_ref()),
        }
    }

    /// The rules of `self` that are not in `other`.
    #[inline]
    pub fn without(self, other: Self) -> Self {
        Self {
            networks: self.networks.without(other.networks),
            limits: self.limits.without(other.limits),
            signed: self.signed.without(other.signed),
            basic_auth: self.basic_auth.without(other.basic_auth),
            auth: self.auth.without(other.auth),
            miss_auth: self.miss_auth.without(other.miss_auth),
            blocks: self.blocks.without(other.blocks),
        }
    }

    #[inline]
    pub fn union(self, other: Self) -> Self {
        Self {
            networks: self.networks.union(other.networks),
            limits: self.limits.union(other.limits),
            signed: self.signed.union(other.signed),
            basic_auth: self.basic_auth.union(other.basic_auth),
            auth: self.auth.union(other.auth),
            miss_auth: self.miss_auth.union(other.miss_auth),
            blocks: self.blocks.union(other.blocks),
        }
    }
}

/// The rules in `among` that have this setting, in reverse order, each with whether it restricts
/// (`false`: the setting is `{}`).
fn rules_with_setting<'g, T: 'g>(
    access_rules: &'g [Layers],
    among: RuleSet,
    setting: impl Fn(&'g Layers) -> Option<&'g Option<T>>,
) -> impl Iterator<Item = (usize, bool)> {
    let indices = among.indices().rev();
    indices.filter_map(move |index| Some((index, setting(access_rules.get(index)?)?.is_some())))
}

/// Selects the last rule with the setting for each interpretation of the path, plus each rule for a
/// path alias that no later rule overrides.
fn select_last<'g, T: 'g>(
    access_rules: &'g [Layers],
    matches: &AccessMatches,
    setting: impl Fn(&'g Layers) -> Option<&'g Option<T>> + Copy,
) -> RuleSet {
    let applies =
        |(index, restricts): &(usize, bool)| *restricts || matches.cancelling.contains(*index);
    let last = matches
        .interpretations()
        .filter_map(|matched| rules_with_setting(access_rules, matched, setting).find(applies));
    let aliases = rules_with_setting(access_rules, matches.aliases.union(matches.exact), setting);
    let aliases = aliases.take_while(|(index, _)| !matches.exact.contains(*index));
    collect_restricting(last.chain(aliases))
}

/// Rate limits are cumulative: all matching rules apply, back to the last one that cancels those
/// before it.
fn select_limits(access_rules: &[Layers], matches: &AccessMatches) -> RuleSet {
    let back_to_cancel = |among: RuleSet, cancelling: RuleSet| {
        let rules = rules_with_setting(access_rules, among, |layers| layers.limits.as_ref());
        rules.take_while(move |(index, restricts)| *restricts || !cancelling.contains(*index))
    };
    let direct =
        matches.interpretations().flat_map(|matched| back_to_cancel(matched, matches.cancelling));
    let aliases = back_to_cancel(matches.aliases.union(matches.exact), matches.exact);
    collect_restricting(direct.chain(aliases.filter(|(index, _)| matches.aliases.contains(*index))))
}

fn collect_restricting(rules: impl Iterator<Item = (usize, bool)>) -> RuleSet {
    let restricting = rules.filter(|(_, restricts)| *restricts);
    restricting.map(|(index, _)| index).collect()
}
