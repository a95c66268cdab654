//! Which access rules apply to a URL: `networks`, `limits`, `signed`, `passwords`, `forward_auth`, and
//! `respond` with an error.

use http::{HeaderMap, Method};
use meridian_edge_access::layers::Layers;

use crate::http::destination::Destination;
use crate::site::rules::Matched;
use crate::site::rules::guards::Guards;
use crate::site::visitor::Visitor;
use crate::site::{Site, evaluate};

/// A set of rules for each kind of check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AccessRules {
    pub(crate) networks: Matched,
    pub(crate) limits: Matched,
    pub(crate) signed: Matched,
    pub(crate) passwords: Matched,
    pub(crate) auth: Matched,
    pub(crate) miss_auth: Matched,
    pub(crate) blocks: Matched,
}

impl AccessRules {
    /// Those that a request must pass, for each way in which an origin may read it. `matched`: the rules that match it
    /// as it is spelled.
    pub(crate) fn select(
        site: &Site,
        matched: Matched,
        method: &Method,
        target: &Destination<'_>,
        headers: &HeaderMap,
        visitor: &Visitor,
    ) -> Self {
        if !site.rules.has_access_rules() {
            return Self::default();
        }
        let select_for = |target: &Destination<'_>, matched| {
            Self::of_guards(
                site,
                &evaluate::guards(site, matched, method, target, headers, visitor),
            )
        };
        let mut rules = select_for(target, matched);
        for alias in evaluate::list_aliases(site, matched, target, headers) {
            let alias = Destination::resolve(&alias);
            rules = rules
                .and(select_for(&alias, evaluate::matched(site, method, &alias, headers, visitor)));
        }
        rules
    }

    fn of_guards(site: &Site, guards: &Guards) -> Self {
        let access_rules = &*site.access_rules;
        if guards.aliases.is_empty() && guards.readings().all(|rules| rules.is_empty()) {
            return Self::default();
        }
        Self {
            networks: select_last(access_rules, guards, |layers| layers.networks.as_ref()),
            limits: select_limits(access_rules, guards),
            signed: select_last(access_rules, guards, |layers| layers.signed.as_ref()),
            passwords: select_last(access_rules, guards, |layers| layers.passwords.as_ref()),
            auth: select_last(access_rules, guards, |layers| layers.auth.as_ref()),
            miss_auth: select_last(access_rules, guards, |layers| layers.miss_auth.as_ref()),
            blocks: select_last(access_rules, guards, |layers| layers.block.as_ref()),
        }
    }

    /// Those that `other` does not have.
    pub(crate) fn without(self, other: Self) -> Self {
        Self {
            networks: self.networks.without(other.networks),
            limits: self.limits.without(other.limits),
            signed: self.signed.without(other.signed),
            passwords: self.passwords.without(other.passwords),
            auth: self.auth.without(other.auth),
            miss_auth: self.miss_auth.without(other.miss_auth),
            blocks: self.blocks.without(other.blocks),
        }
    }

    /// Those of both.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            networks: self.networks.and(other.networks),
            limits: self.limits.and(other.limits),
            signed: self.signed.and(other.signed),
            passwords: self.passwords.and(other.passwords),
            auth: self.auth.and(other.auth),
            miss_auth: self.miss_auth.and(other.miss_auth),
            blocks: self.blocks.and(other.blocks),
        }
    }
}

/// The rules of `among` that have a setting, the last one first, and whether it restricts (`false`: it is `{}`).
fn settings<'g, T: 'g>(
    access_rules: &'g [Layers],
    among: Matched,
    setting: impl Fn(&'g Layers) -> Option<&'g Option<T>>,
) -> impl Iterator<Item = (usize, bool)> {
    let places = among.places().rev();
    places.filter_map(move |place| Some((place, setting(access_rules.get(place)?)?.is_some())))
}

/// For each reading, the last rule with the setting; and each rule for an alias that no later one overrides.
fn select_last<'g, T: 'g>(
    access_rules: &'g [Layers],
    guards: &Guards,
    setting: impl Fn(&'g Layers) -> Option<&'g Option<T>> + Copy,
) -> Matched {
    let applies = |(place, restricts): &(usize, bool)| *restricts || guards.cancelling.has(*place);
    let last = guards
        .readings()
        .filter_map(|reading| settings(access_rules, reading, setting).find(applies));
    let aliases = settings(access_rules, guards.aliases.and(guards.exact), setting);
    let aliases = aliases.take_while(|(place, _)| !guards.exact.has(*place));
    collect_restricting(last.chain(aliases))
}

/// Limits add up: all rules apply, back to the last one that cancels those before it.
fn select_limits(access_rules: &[Layers], guards: &Guards) -> Matched {
    let back_to_cancel = |among: Matched, cancelling: Matched| {
        let rules = settings(access_rules, among, |layers| layers.limits.as_ref());
        rules.take_while(move |(place, restricts)| *restricts || !cancelling.has(*place))
    };
    let direct = guards.readings().flat_map(|reading| back_to_cancel(reading, guards.cancelling));
    let aliases = back_to_cancel(guards.aliases.and(guards.exact), guards.exact);
    collect_restricting(direct.chain(aliases.filter(|(place, _)| guards.aliases.has(*place))))
}

fn collect_restricting(rules: impl Iterator<Item = (usize, bool)>) -> Matched {
    let restricting = rules.filter(|(_, restricts)| *restricts);
    restricting.map(|(place, _)| place).collect()
}
