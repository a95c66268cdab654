//! Which access rules apply to a URL: `networks`, `limits`, `signed`, `basic_auth`, `forward_auth`, and
//! `respond` with an error.
//!
//! # Invariants
//! - A rule that only restricts admits no client that the other rules refuse.

#[cfg(test)]
mod tests;

use http::{HeaderMap, Method, Uri};
use meridian_edge_access::layers::Layers;
use meridian_edge_access::networks::{Denial, NetworkClient, Networks};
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
    /// The rules whose allow lists apply.
    pub networks: RuleSet,
    /// The rules whose deny lists apply.
    pub denied: RuleSet,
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
        let allowed = select_last(access_rules, matches, read_allowed_networks);
        Self {
            networks: allowed.union(select_all(access_rules, matches, read_allowed_countries)),
            denied: select_all(access_rules, matches, read_deny_lists),
            limits: select_all(access_rules, matches, |layers| read_setting(&layers.limits)),
            signed: select_last(access_rules, matches, |layers| read_setting(&layers.signed)),
            basic_auth: select_last(access_rules, matches, |layers| {
                read_setting(&layers.passwords)
            }),
            auth: select_last(access_rules, matches, |layers| read_setting(&layers.auth)),
            miss_auth: select_last(access_rules, matches, |layers| read_setting(&layers.miss_auth)),
            blocks: select_last(access_rules, matches, |layers| read_setting(&layers.block)),
        }
    }

    /// Whether [`Self::check_networks`] needs the client's country.
    pub fn needs_country(&self, site: &CompiledSite) -> bool {
        list_networks(site, self.networks.union(self.denied)).any(Networks::has_countries)
    }

    /// Checks a client against the deny lists and the allow lists.
    pub fn check_networks(
        &self,
        site: &CompiledSite,
        client: &NetworkClient,
    ) -> Result<(), Denial> {
        list_networks(site, self.denied).try_for_each(|lists| lists.check_deny_lists(client))?;
        list_networks(site, self.networks).try_for_each(|lists| lists.check_allow_lists(client))
    }

    /// The rules of `self` that are not in `other`.
    #[inline]
    pub fn without(self, other: Self) -> Self {
        Self {
            networks: self.networks.without(other.networks),
            denied: self.denied.without(other.denied),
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
            denied: self.denied.union(other.denied),
            limits: self.limits.union(other.limits),
            signed: self.signed.union(other.signed),
            basic_auth: self.basic_auth.union(other.basic_auth),
            auth: self.auth.union(other.auth),
            miss_auth: self.miss_auth.union(other.miss_auth),
            blocks: self.blocks.union(other.blocks),
        }
    }
}

fn list_networks(site: &CompiledSite, rules: RuleSet) -> impl Iterator<Item = &Networks> {
    rules.indices().filter_map(|index| site.access_rules.get(index)?.networks.as_ref()?.as_ref())
}

/// What a rule does for one kind of check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Restricts,
    /// It lifts the restrictions of earlier rules, as `{}` does.
    Cancels,
}

/// `None`: the rule has no part in this kind of check.
type ReadEffect = fn(&Layers) -> Option<Effect>;

const fn read_setting<T>(setting: &Option<Option<T>>) -> Option<Effect> {
    match setting {
        Some(Some(_)) => Some(Effect::Restricts),
        Some(None) => Some(Effect::Cancels),
        None => None,
    }
}

fn read_allowed_networks(layers: &Layers) -> Option<Effect> {
    match layers.networks.as_ref()? {
        Some(lists) => lists.has_allowed_networks().then_some(Effect::Restricts),
        None => Some(Effect::Cancels),
    }
}

/// For the allow lists without a network, which add up until a list of networks replaces them.
fn read_allowed_countries(layers: &Layers) -> Option<Effect> {
    match layers.networks.as_ref()? {
        Some(lists) if !lists.has_allowed_networks() => {
            lists.has_allow_list().then_some(Effect::Restricts)
        }
        Some(_) | None => Some(Effect::Cancels),
    }
}

fn read_deny_lists(layers: &Layers) -> Option<Effect> {
    match layers.networks.as_ref()? {
        Some(lists) => lists.has_deny_list().then_some(Effect::Restricts),
        None => Some(Effect::Cancels),
    }
}

/// The rules in `among` that have an effect, in reverse order.
fn list_effects(
    access_rules: &[Layers],
    among: RuleSet,
    read: ReadEffect,
) -> impl Iterator<Item = (usize, Effect)> {
    among.indices().rev().filter_map(move |index| Some((index, read(access_rules.get(index)?)?)))
}

/// Selects the last rule with the setting for each interpretation of the path, plus each rule for a
/// path alias that no later rule overrides.
fn select_last(access_rules: &[Layers], matches: &AccessMatches, read: ReadEffect) -> RuleSet {
    let applies = |(index, effect): &(usize, Effect)| {
        *effect == Effect::Restricts || matches.cancelling.contains(*index)
    };
    let last = matches
        .interpretations()
        .filter_map(|matched| list_effects(access_rules, matched, read).find(applies));
    let aliases = list_effects(access_rules, matches.aliases.union(matches.exact), read);
    let aliases = aliases.take_while(|(index, _)| !matches.exact.contains(*index));
    collect_restricting(last.chain(aliases))
}

/// For settings that add up: selects all matching rules, back to the last one that cancels those
/// before it.
fn select_all(access_rules: &[Layers], matches: &AccessMatches, read: ReadEffect) -> RuleSet {
    let back_to_cancel = |among: RuleSet, cancelling: RuleSet| {
        list_effects(access_rules, among, read).take_while(move |(index, effect)| {
            *effect == Effect::Restricts || !cancelling.contains(*index)
        })
    };
    let direct =
        matches.interpretations().flat_map(|matched| back_to_cancel(matched, matches.cancelling));
    let aliases = back_to_cancel(matches.aliases.union(matches.exact), matches.exact);
    collect_restricting(direct.chain(aliases.filter(|(index, _)| matches.aliases.contains(*index))))
}

fn collect_restricting(rules: impl Iterator<Item = (usize, Effect)>) -> RuleSet {
    let restricting = rules.filter(|(_, effect)| *effect == Effect::Restricts);
    restricting.map(|(index, _)| index).collect()
}
