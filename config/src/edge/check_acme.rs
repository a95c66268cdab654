//! Checks of an edge's `[acme]`, of how it fits the other tables, and of the challenges of sites.

use crate::control::acme::{Acme, Challenge, NEEDS_DNS_ZONE};
use crate::edge::acme::EdgeAcme;
use crate::edge::{Edge, Site};
use crate::limits::path;
use crate::tls::CertificateSource;
use crate::violation::{KeyPath, Violation};

const NEEDS_FRONT_DOOR: &str =
    "needs a control plane and a front door with [dns]: a single edge has no DNS server";

impl EdgeAcme {
    pub(super) fn check(&self, edge: &Edge, root: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let at = root.key("acme");
        self.to_replica_settings().check_ca(&at, found);
        if self.challenge == Challenge::Dns01 {
            found.push(at.key("challenge").breaks(&self.challenge, NEEDS_FRONT_DOOR));
        }
        for (index, site) in edge.site.iter().enumerate() {
            let here = root.key("site").index(index);
            found.extend(site.refuse_dns(&here, NEEDS_FRONT_DOOR).or_else(|| {
                let other = site.challenge.filter(|challenge| *challenge != self.challenge)?;
                let rule = "must equal acme.challenge at a single edge";
                Some(here.key("challenge").breaks(&other, rule).with(&at.key("challenge")))
            }));
        }
        path(&at.key("state"), &self.state, found);
        if edge.disk.as_ref().is_some_and(|disk| self.state.starts_with(&disk.folder)) {
            // A folder that the disk cache cannot use is renamed as a whole.
            let rule = "must not be in disk.folder: the disk cache needs a directory of its own";
            let other = root.key("disk").key("folder");
            found.push(at.key("state").breaks(&self.state, rule).with(&other));
        }
        if edge.tls.is_none() {
            let rule = "needs a [tls] with listen, the address for HTTPS";
            found.push(at.lacks(rule).with(&root.key("tls")));
        }
        if edge.control.is_some() {
            let rule = "use only one of [acme] and [control]: with a control plane, [acme] belongs \
                        in the files of the replicas";
            found.push(at.lacks(rule).with(&root.key("control")));
        }
    }
}

impl Site {
    /// Why a control replica with this `[acme]` cannot use the site's challenge.
    pub fn check_challenge(&self, acme: Option<&Acme>, at: &KeyPath<'_>) -> Option<Violation> {
        let has_zone = acme.is_some_and(|acme| acme.dns.is_some());
        let refused = self.refuse_dns(at, NEEDS_DNS_ZONE).filter(|_| !has_zone);
        refused.or_else(|| self.find_unused_challenge(at))
    }

    pub(super) fn warn_of_challenge(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        found.extend(self.find_unused_challenge(at));
        if self.certificate != CertificateSource::Acme || self.uses_dns() {
            return;
        }
        for (index, host) in self.hosts.iter().enumerate().filter(|(_, host)| host.is_wildcard()) {
            let text = "gets no certificate by ACME: a wildcard needs dns-01 or a [[certificate]]";
            found.push(at.key("hosts").index(index).breaks(host, text));
        }
    }

    fn find_unused_challenge(&self, at: &KeyPath<'_>) -> Option<Violation> {
        let unused = self.challenge.filter(|_| self.certificate != CertificateSource::Acme)?;
        Some(at.key("challenge").breaks(&unused, "has no effect without certificate = \"acme\""))
    }

    fn uses_dns(&self) -> bool {
        self.certificate == CertificateSource::Acme
            && Challenge::select(self.challenge, &self.hosts) == Some(Challenge::Dns01)
    }

    /// Names the key that selects DNS-01, if any, and what that `needs`.
    fn refuse_dns(&self, at: &KeyPath<'_>, needs: &str) -> Option<Violation> {
        if !self.uses_dns() {
            return None;
        }
        if let Some(challenge) = &self.challenge {
            return Some(at.key("challenge").breaks(challenge, needs));
        }
        let (index, host) = self.hosts.iter().enumerate().find(|(_, host)| host.is_wildcard())?;
        let rule = format!(
            "a wildcard certificate by ACME {needs}; to order only the other hosts, set the \
             site's challenge to \"http-01\" or \"tls-alpn-01\""
        );
        Some(at.key("hosts").index(index).breaks(host, rule).with(&at.key("challenge")))
    }
}
