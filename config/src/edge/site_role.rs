//! Reads a site like the file of a node, with the files that it refers to.
//!
//! # Invariants
//! - Files of redirects, users, bucket keys and CAs are read with the site, and their content replaces the path. So a reload sees
//!   their changes, and neither the control plane nor an edge opens a path that came over the network.
//! - For the same reason, a site for the control plane has no directory as an origin.

use std::fs;
use std::path::{Path, absolute};

use crate::edge::Site;
use crate::edge::client_certificates::reject_private_key;
use crate::edge::origin_tls::OriginTls;
use crate::file::read_regular_file;
use crate::load::parse_role;
use crate::origin_url::OriginRef;
use crate::role::{Role, resolve};
use crate::site_rule::redirect_table::RedirectTable;
use crate::violation::{KeyPath, Violation, Violations};

impl Role for Site {
    const NAME: &'static str = "site";
    const RELOADABLE: &'static [&'static str] = &[];

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        self.check_standalone(at, errors);
    }

    fn resolve(&mut self, dir: &Path) {
        let rule_files = self.rule.iter_mut().flat_map(|rule| {
            let users = rule.basic_auth.as_mut().and_then(|auth| auth.htpasswd_file.as_mut());
            rule.redirects_file.iter_mut().chain(users)
        });
        let function = self.function.as_mut().and_then(|function| function.file.as_mut());
        let roots = self.client_certificates.as_mut().and_then(|table| table.roots.as_mut());
        rule_files.chain(function).chain(roots).for_each(|path| resolve(path, dir));
        self.upstream.iter_mut().for_each(|upstream| upstream.resolve(dir));
        self.s3.iter_mut().for_each(|s3| s3.resolve(dir));
        self.visit_origins(&KeyPath::root(""), |_, origin| {
            if let Some(path) = origin.as_directory() {
                *origin = OriginRef::from_directory(&dir.join(path));
            }
        });
    }

    fn read_files(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        self.visit_origins(at, |here, origin| check_directory(origin, here, errors));
        if let Some(Err(reason)) =
            self.client_certificates.as_mut().map(|table| table.read_roots(read_regular_file))
        {
            errors.push(at.key("client_certificates").key("roots").error(reason));
        }
        let has_redirects_file = self.rule.iter().any(|rule| rule.redirects_file.is_some());
        for (index, rule) in self.rule.iter_mut().enumerate() {
            if let Some(path) = rule.redirects_file.take() {
                match RedirectTable::read_file(&path) {
                    Ok(table) => rule.redirects = Some(table),
                    Err(reason) => {
                        errors.push(at.key("rule").index(index).key("redirects_file").error(reason))
                    }
                }
            }
            let Some(auth) = &mut rule.basic_auth else { continue };
            let Some(path) = auth.htpasswd_file.take() else { continue };
            let here = at.key("rule").index(index).key("basic_auth");
            match read_regular_file(&path) {
                Ok(text) => {
                    auth.htpasswd = text;
                    auth.check_users("htpasswd_file", &here, errors);
                }
                Err(reason) => errors.push(here.key("htpasswd_file").error(reason)),
            }
        }
        if has_redirects_file {
            self.check_redirect_loops("redirects_file", at, errors);
        }
        self.s3.iter_mut().for_each(|s3| s3.inline_key(&at.key("s3"), errors));
        for (index, upstream) in self.upstream.iter_mut().enumerate() {
            if let Some(s3) = &mut upstream.s3 {
                s3.inline_key(&at.key("upstream").index(index).key("s3"), errors);
            }
            let Some(tls) = &mut upstream.tls else { continue };
            let read_roots = |file| {
                let pem = read_regular_file(file)?;
                reject_private_key(&pem)?;
                Ok::<_, String>(pem)
            };
            match tls.roots_file().map(read_roots) {
                Some(Ok(pem)) => {
                    (tls.roots, tls.roots_pem) = (OriginTls::default().roots, Some(pem))
                }
                Some(Err(reason)) => errors
                    .push(at.key("upstream").index(index).key("tls").key("roots").error(reason)),
                None => {}
            }
        }
    }

    fn expand_presets(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        self.expand_preset(at, errors);
    }
}

/// Checks that `origin` is readable if it is a directory, and makes its path absolute. Links stay,
/// so that a deployment can switch one.
fn check_directory(origin: &mut OriginRef, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let Some(path) = origin.as_directory() else { return };
    match fs::read_dir(path).and_then(|_entries| absolute(path)) {
        Ok(path) => *origin = OriginRef::from_directory(&path),
        Err(error) => {
            errors.push(at.invalid(origin, format!("must be a readable directory: {error}")));
        }
    }
}

impl Site {
    /// Rejects file paths in a site that is meant for the control plane.
    pub(super) fn reject_file_paths(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        self.visit_origins(at, |here, origin| {
            let message = "is a directory, but a site of the control plane cannot read the files \
                           of edges: serve it with `meridian origin`, and use that URL";
            errors.extend(origin.as_directory().map(|_| here.invalid(origin, message)));
        });
        let message =
            "names a file, which edges do not have: `meridian site put` sends its content";
        if self.client_certificates.as_ref().is_some_and(|table| table.roots.is_some()) {
            errors.push(at.key("client_certificates").key("roots").error(message));
        }
        for (index, rule) in self.rule.iter().enumerate() {
            if rule.redirects_file.is_some() {
                errors.push(at.key("rule").index(index).key("redirects_file").error(message));
            }
            if rule.basic_auth.as_ref().is_some_and(|auth| auth.htpasswd_file.is_some()) {
                errors.push(
                    at.key("rule")
                        .index(index)
                        .key("basic_auth")
                        .key("htpasswd_file")
                        .error(message),
                );
            }
        }
        if self.s3.as_ref().is_some_and(|s3| s3.key_file.is_some()) {
            errors.push(at.key("s3").key("key_file").error(message));
        }
        for (index, upstream) in self.upstream.iter().enumerate() {
            if upstream.s3.as_ref().is_some_and(|s3| s3.key_file.is_some()) {
                errors
                    .push(at.key("upstream").index(index).key("s3").key("key_file").error(message));
            }
            let Some(tls) = &upstream.tls else { continue };
            let here = at.key("upstream").index(index).key("tls");
            errors.extend(tls.roots_file().map(|_| here.key("roots").error(message)));
            let message = "names a private key: use an [[origin]] in the files of the edges";
            errors.extend(tls.identity.as_ref().map(|_| here.key("identity").error(message)));
        }
    }
}
