//! Reads a site like the file of a node, with the files that it refers to.
//!
//! # Invariants
//! - Files of redirects, users, bucket keys and CAs are read with the site, and their content replaces the path. So a reload sees
//!   their changes, and neither the control plane nor an edge opens a path that came over the network.

use std::path::Path;

use crate::edge::Site;
use crate::edge::origin_tls::OriginTls;
use crate::file::read_regular_file;
use crate::load::parse_role;
use crate::role::{Role, resolve};
use crate::violation::{KeyPath, Violation, Violations};

impl Role for Site {
    const NAME: &'static str = "site";
    const LIVE: &'static [&'static str] = &[];

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        self.check_alone(at, found);
    }

    fn resolve(&mut self, folder: &Path) {
        let of_rules = self.rule.iter_mut().flat_map(|rule| {
            let users = rule.basic_auth.as_mut().and_then(|auth| auth.htpasswd_file.as_mut());
            rule.redirects_file.iter_mut().chain(users)
        });
        let function = self.function.as_mut().and_then(|function| function.file.as_mut());
        let roots = self.client_certificates.as_mut().and_then(|table| table.roots.as_mut());
        of_rules.chain(function).chain(roots).for_each(|path| resolve(path, folder));
        self.upstream.iter_mut().for_each(|upstream| upstream.resolve(folder));
        self.s3.iter_mut().for_each(|s3| s3.resolve(folder));
    }

    fn read_files(&mut self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if let Some(Err(why)) =
            self.client_certificates.as_mut().map(|table| table.read_roots(read_regular_file))
        {
            found.push(at.key("client_certificates").key("roots").lacks(why));
        }
        for (index, rule) in self.rule.iter_mut().enumerate() {
            if let Some(path) = rule.redirects_file.take() {
                match read_regular_file(&path).and_then(|text| text.parse()) {
                    Ok(table) => rule.redirects = Some(table),
                    Err(why) => {
                        found.push(at.key("rule").index(index).key("redirects_file").lacks(why))
                    }
                }
            }
            let Some(auth) = &mut rule.basic_auth else { continue };
            let Some(path) = auth.htpasswd_file.take() else { continue };
            let here = at.key("rule").index(index).key("basic_auth");
            match read_regular_file(&path) {
                Ok(text) => {
                    auth.htpasswd = text;
                    auth.check_users("htpasswd_file", &here, found);
                }
                Err(why) => found.push(here.key("htpasswd_file").lacks(why)),
            }
        }
        self.s3.iter_mut().for_each(|s3| s3.inline_key(&at.key("s3"), found));
        for (index, upstream) in self.upstream.iter_mut().enumerate() {
            if let Some(s3) = &mut upstream.s3 {
                s3.inline_key(&at.key("upstream").index(index).key("s3"), found);
            }
            let Some(tls) = &mut upstream.tls else { continue };
            match tls.roots_file().map(read_regular_file) {
                Some(Ok(pem)) => {
                    (tls.roots, tls.roots_pem) = (OriginTls::default().roots, Some(pem))
                }
                Some(Err(why)) => {
                    found.push(at.key("upstream").index(index).key("tls").key("roots").lacks(why))
                }
                None => {}
            }
        }
        if found.is_empty() {
            self.expand_preset(at, found);
        }
    }
}

impl Site {
    /// Reports the paths in a site for the control plane.
    pub(super) fn refuse_files(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let rule = "names a file, which edges do not have: `meridian site put` sends its content";
        if self.client_certificates.as_ref().is_some_and(|table| table.roots.is_some()) {
            found.push(at.key("client_certificates").key("roots").lacks(rule));
        }
        for (index, one) in self.rule.iter().enumerate() {
            if one.redirects_file.is_some() {
                found.push(at.key("rule").index(index).key("redirects_file").lacks(rule));
            }
            if one.basic_auth.as_ref().is_some_and(|auth| auth.htpasswd_file.is_some()) {
                found.push(
                    at.key("rule").index(index).key("basic_auth").key("htpasswd_file").lacks(rule),
                );
            }
        }
        if self.s3.as_ref().is_some_and(|s3| s3.key_file.is_some()) {
            found.push(at.key("s3").key("key_file").lacks(rule));
        }
        for (index, upstream) in self.upstream.iter().enumerate() {
            if upstream.s3.as_ref().is_some_and(|s3| s3.key_file.is_some()) {
                found.push(at.key("upstream").index(index).key("s3").key("key_file").lacks(rule));
            }
            let Some(tls) = &upstream.tls else { continue };
            let here = at.key("upstream").index(index).key("tls");
            found.extend(tls.roots_file().map(|_| here.key("roots").lacks(rule)));
            let rule = "names a private key: use an [[origin]] in the files of the edges";
            found.extend(tls.identity.as_ref().map(|_| here.key("identity").lacks(rule)));
        }
    }
}
