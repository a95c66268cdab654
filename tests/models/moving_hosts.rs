//! A host moves between sites while it is purged, in every possible order of events.
//!
//! The system: one path, one edge, and two sites that share their page between their hosts. While
//! neither lists the host, it goes to a default site with `preserve_host`. The edge may reject any
//! version of a site, or skip to the newest ones. Once it has received a purge of the host, no older
//! page may be left:
//!
//! 1. at the site that serves the host at this edge, now or later;
//! 2. at the site that had the host at the control plane, which serves the page under other hosts. If
//!    sites travel apart from purges, this starts when the edge runs that site's newest version.
//!
//! Absent on purpose: wildcards, removed sites, rollouts, restarts ([`crate::restart`]), and fetches
//! in flight ([`crate::purge_race`]).

use std::collections::{BTreeMap, BTreeSet};

use crate::search::{Found, Step, Verdict, search};

/// Enough for the host to join one site, move to the other and leave it.
const MAX_VERSIONS: usize = 4;
const MAX_PURGES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Delivery {
    /// One log has sites and purges.
    Ordered,
    /// Either can overtake the other, as with `purges=cp,config=ap`.
    Separate,
}

/// What a broken variant does wrong.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    IgnoresDefaultSite,
    ForgetsPurgedHosts,
    IgnoresRejectedVersions,
    /// A site that lists the host gets its purges alone, even if its newest version was rejected.
    TrustsOutdatedOwner,
    IgnoresResets,
    PurgesDuringSwap,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
enum Site {
    Shop,
    Blog,
    #[default]
    Default,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Version {
    site: Site,
    has_host: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Purge {
    /// The site that had the host at the control plane.
    site: Site,
    versions_before: usize,
}

#[derive(Clone, PartialEq, Eq, Hash, Default)]
struct World {
    versions: Vec<Version>,
    purges: Vec<Purge>,
    // The rest is the edge.
    received_versions: usize,
    received_purges: usize,
    /// The site that serves the host.
    serving: Site,
    /// The sites whose last version was rejected, and whether that has the host.
    rejected: BTreeMap<Site, bool>,
    /// The site that has got all purges of the host.
    purged_at: Option<Site>,
    /// The cached pages, each with the number of purges before its fetch.
    pages: BTreeMap<Site, usize>,
}

impl World {
    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    fn list_operator_steps(&self) -> Vec<Step<Self>> {
        let mut steps = Vec::new();
        let owner = self.versions.last().filter(|last| last.has_host).map(|last| last.site);
        if self.purges.len() < MAX_PURGES {
            let purge =
                Purge { site: owner.unwrap_or_default(), versions_before: self.versions.len() };
            steps.push(("the host is purged", self.with(|next| next.purges.push(purge))));
        }
        if self.versions.len() == MAX_VERSIONS {
            return steps;
        }
        let put = |site, has_host| self.with(|next| next.versions.push(Version { site, has_host }));
        if let Some(site) = owner {
            steps.push(("its site gives up the host", put(site, false)));
        } else {
            steps.push(("the shop gets the host", put(Site::Shop, true)));
            steps.push(("the blog gets the host", put(Site::Blog, true)));
        }
        steps
    }

    fn list_edge_steps(&self, delivery: Delivery, fault: Option<Fault>) -> Vec<Step<Self>> {
        // One step for all sites: a fetch cannot make an old page go away.
        let fetched = self.with(|next| {
            for site in [Site::Shop, Site::Blog, self.serving] {
                next.pages.entry(site).or_insert(self.purges.len());
            }
        });
        let mut steps = vec![("the edge fetches what it lacks", fetched)];
        let purge = self.purges.get(self.received_purges);
        let is_purge_next = purge.is_some_and(|it| it.versions_before <= self.received_versions);
        if is_purge_next || purge.is_some() && delivery == Delivery::Separate {
            steps.push(("a purge arrives", self.with(|next| next.receive_purge(fault))));
        }
        let Some(version) = self.versions.get(self.received_versions) else { return steps };
        if delivery == Delivery::Ordered && !is_purge_next {
            let next = self.with(|next| next.received_versions += 1);
            steps.extend(next.receive_version(*version, fault));
        }
        steps.extend(self.skip_versions(fault));
        steps
    }

    fn receive_purge(&mut self, fault: Option<Fault>) {
        self.received_purges += 1;
        self.pages.remove(&self.serving);
        if fault != Some(Fault::ForgetsPurgedHosts) {
            self.purged_at.get_or_insert(self.serving);
        }
        if fault != Some(Fault::IgnoresDefaultSite) {
            self.pages.remove(&Site::Default);
        }
        let is_owner_outdated =
            self.rejected.contains_key(&self.serving) && fault != Some(Fault::TrustsOutdatedOwner);
        let is_in_doubt = self.serving == Site::Default || is_owner_outdated;
        if is_in_doubt && fault != Some(Fault::IgnoresRejectedVersions) {
            self.pages.retain(|site, _| self.rejected.get(site) != Some(&true));
        }
    }

    fn receive_version(&self, version: Version, fault: Option<Fault>) -> Vec<Step<Self>> {
        let Version { site, has_host } = version;
        let mut rejecting = self.clone();
        rejecting.rejected.insert(site, has_host);
        let mut steps = vec![("a version is rejected", rejecting)];
        if has_host && ![site, Site::Default].contains(&self.serving) {
            return steps; // two sites cannot list one host
        }
        let mut next = self.clone();
        next.rejected.remove(&site);
        let mut serving = self.serving;
        if has_host {
            serving = site;
            if self.purged_at.is_some_and(|other| other != site) {
                next.pages.remove(&site);
            }
        } else if serving == site {
            serving = Site::Default;
            next.pages.remove(&site);
        }
        if fault == Some(Fault::PurgesDuringSwap) && self.received_purges < self.purges.len() {
            next.receive_purge(fault);
        }
        next.serving = serving;
        next.purged_at = next.purged_at.and(Some(serving));
        steps.push(("a version is accepted", next));
        steps
    }

    /// The edge gets only the newest version of each site, and a reset if it has lost a host.
    fn skip_versions(&self, fault: Option<Fault>) -> Vec<Step<Self>> {
        let missed = self.versions.iter().skip(self.received_versions);
        let mut first = self.with(|next| next.received_versions = self.versions.len());
        if fault != Some(Fault::IgnoresResets) {
            let resets: BTreeSet<_> =
                missed.clone().filter(|it| !it.has_host).map(|it| it.site).collect();
            first.pages.retain(|site, _| !resets.contains(site));
        }
        let newest: BTreeMap<_, _> = missed.map(|version| (version.site, *version)).collect();
        let mut worlds = vec![first];
        for version in newest.into_values() {
            let steps = worlds.iter().flat_map(|world| world.receive_version(version, fault));
            worlds = steps.map(|(_, world)| world).collect();
        }
        worlds.into_iter().map(|world| ("the edge skips to the newest versions", world)).collect()
    }

    fn judge(&self, delivery: Delivery) -> Verdict {
        let mut verdict = Verdict { is_wrong: false, is_useful: false };
        for (index, purge) in self.purges.iter().enumerate().take(self.received_purges) {
            let has_old_page = |site| self.pages.get(&site).is_some_and(|before| *before <= index);
            let is_current = self.received_versions == self.versions.len()
                && !self.rejected.contains_key(&purge.site);
            verdict.is_wrong |= has_old_page(self.serving);
            if delivery == Delivery::Ordered || is_current {
                verdict.is_wrong |= has_old_page(purge.site);
            }
            verdict.is_useful |= purge.site == Site::Shop && has_old_page(Site::Blog);
        }
        verdict
    }
}

fn run(delivery: Delivery, fault: Option<Fault>) -> Found {
    let list_steps = |world: &World| {
        let mut steps = world.list_operator_steps();
        steps.extend(world.list_edge_steps(delivery, fault));
        steps
    };
    search(World::default(), list_steps, |world| world.judge(delivery))
}

#[test]
fn a_moving_host_loses_no_purge() {
    for delivery in [Delivery::Ordered, Delivery::Separate] {
        let Found { states, is_useful, wrong } = run(delivery, None);
        assert_eq!(wrong, None, "{delivery:?}");
        assert!(is_useful, "a site that never had the host keeps its page");
        assert!(states > 10_000, "{states}");
    }
}

#[test]
fn detects_designs_that_lose_the_purge_of_a_moving_host() {
    for (fault, delivery, steps) in [
        (Fault::IgnoresDefaultSite, Delivery::Ordered, 5),
        (Fault::ForgetsPurgedHosts, Delivery::Ordered, 5),
        (Fault::IgnoresRejectedVersions, Delivery::Ordered, 5),
        (Fault::TrustsOutdatedOwner, Delivery::Ordered, 8),
        (Fault::IgnoresResets, Delivery::Ordered, 6),
        (Fault::PurgesDuringSwap, Delivery::Separate, 4),
    ] {
        let wrong =
            run(delivery, Some(fault)).wrong.unwrap_or_else(|| panic!("not found: {fault:?}"));
        assert_eq!(wrong.len(), steps, "{fault:?}: {}", wrong.join("; "));
    }
}
