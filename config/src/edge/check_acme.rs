//! Checks an edge's `[acme]`, its consistency with other tables, and the ACME challenges of sites.

use crate::checks::check_path;
use crate::control::acme::{Acme, Challenge, NEEDS_DNS_ZONE};
use crate::edge::acme::EdgeAcme;
use crate::edge::{Edge, Site};
use crate::tls::CertificateSource;
use crate::violation::{KeyPath, Violation};

const NEEDS_FRONT_DOOR: &str =
    "needs a control plane and a front door with [dns]: a single edge has no DNS server";

impl EdgeAcme {
    pub(super) fn check(&self, edge: &Edge, root: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let at = root.key("acme");
        self.to_replica_settings().check_ca(&at, errors);
        if self.challenge == Challenge::Dns01 {
            errors.push(at.key("challenge").invalid(&self.challenge, NEEDS_FRONT_DOOR));
        }
        for (index, site) in edge.site.iter().enumerate() {
            let here = root.key("site").index(index);
            errors.extend(site.reject_dns(&here, NEEDS_FRONT_DOOR).or_else(|| {
                let other = site.challenge.filter(|challenge| *challenge != self.challenge)?;
                let rule = "must equal acme.challenge at a single edge";
                Some(here.key("challenge").invalid(&other, rule).with(&at.key("challenge")))
            }));
        }
        check_path(&at.key("state"), &self.state, errors);
        if edge.disk.as_ref().is_some_and(|disk| self.state.starts_with(&disk.folder)) {
            // The disk cache renames its whole directory if it cannot use it.
            let rule = "must not be in disk.folder: the disk cache needs a directory of its own";
            let other = root.key("disk").key("folder");
            errors.push(at.key("state").invalid(&self.state, rule).with(&other));
        }
        if edge.tls.is_none() {
            let rule = "needs a [tls] with listen, the address for HTTPS";
            errors.push(at.error(rule).with(&root.key("tls")));
        }
        if edge.control.is_some() {
            let rule = "use only one of [acme] and [control]: with a control plane, [acme] belongs \
                        in the files of the replicas";
            errors.push(at.error(rule).with(&root.key("control")));
        }
    }
}

impl Site {
    /// A violation if a control replica with this `[acme]` cannot use the site's challenge.
    pub fn check_challenge(&self, acme: Option<&Acme>, at: &KeyPath<'_>) -> Option<Violation> {
        let has_zone = acme.is_some_and(|acme| acme.dns.is_some());
        let violation = self.reject_dns(at, NEEDS_DNS_ZONE).filter(|_| !has_zone);
        violation.or_else(|| self.find_unused_challenge(at))
    }

    pub(super) fn add_challenge_warnings(&self, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
        warnings.extend(self.find_unused_challenge(at));
        if self.certificate != CertificateSource::Acme || self.uses_dns() {
            return;
        }
        for (index, host) in self.hosts.iter().enumerate().filter(|(_, host)| host.is_wildcard()) {
            let text = "gets no certificate by ACME: a wildcard needs dns-01 or a [[certificate]]";
            warnings.push(at.key("hosts").index(index).invalid(host, text));
        }
    }

    fn find_unused_challenge(&self, at: &KeyPath<'_>) -> Option<Violation> {
        let unused = self.challenge.filter(|_| self.certificate != CertificateSource::Acme)?;
        Some(at.key("challenge").invalid(&unused, "has no effect without certificate = \"acme\""))
    }

    fn uses_dns(&self) -> bool {
        self.certificate == CertificateSource::Acme
            && Challenge::select(self.challenge, &self.hosts) == Some(Challenge::Dns01)
    }

    /// If the site uses DNS-01, returns a violation at the key that selects that challenge. `needs`
    /// describes what is missing.
    fn reject_dns(&self, at: &KeyPath<'_>, needs: &str) -> Option<Violation> {
        if !self.uses_dns() {
            return None;
        }
        if let Some(challenge) = &self.challenge {
            return Some(at.key("challenge").invalid(challenge, needs));
        }
        let (index, host) = self.hosts.iter().enumerate().find(|(_, host)| host.is_wildcard())?;
        let rule = format!(
            "a wildcard certificate by ACME {needs}; to order only the other hosts, set the \
             site's challenge to \"http-01\" or \"tls-alpn-01\""
        );
        Some(at.key("hosts").index(index).invalid(host, rule).with(&at.key("challenge")))
    }
}
