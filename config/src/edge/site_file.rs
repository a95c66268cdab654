//! A site in a file of its own, and the files that a site refers to.
//!
//! # Invariants
//! - Files of redirects, users, bucket keys and CAs are read with the site, and their content replaces the path. So a reload sees
//!   their changes, and neither the control plane nor an edge opens a path that came over the network.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::edge::Site;
use crate::edge::origin_tls::OriginTls;
use crate::file::read_regular_file;
use crate::load::parse_role;
use crate::origin_url::OriginUrl;
use crate::role::{Role, resolve};
use crate::violation::{KeyPath, Violation, Violations};

/// The keys whose files are read with the site.
const FILE_KEYS: [&str; 4] = ["key_file", "redirects_file", "htpasswd_file", "roots"];

/// A loaded site file.
#[derive(Debug, Clone, PartialEq)]
pub struct SiteFile {
    /// With the defaults of a site file, and the content of the files that it refers to.
    pub site: Site,
    /// The top-level keys that the file itself has.
    pub written: BTreeSet<String>,
}

/// Whether `root` is that of a site file rather than of a node's file.
pub(crate) fn is_site_file(root: &DeTable<'_>) -> bool {
    let is_of_node = ["listen", "admin", "region", "site", "peers"];
    let is_of_site = ["hosts", "origins", "upstream", "rule", "preset"];
    !is_of_node.iter().any(|key| root.contains_key(*key))
        && (is_of_site.iter().any(|key| root.contains_key(*key))
            || root.get("origin").is_some_and(|origin| origin.get_ref().is_str()))
}

/// Adds what makes applications work to the `root` of a site file, unless it has these keys. `has_acme`: the edge
/// orders certificates itself.
pub(crate) fn add_defaults(root: &mut DeTable<'_>, has_acme: bool) {
    let has_hosts = root.contains_key("hosts");
    let text = |text| DeValue::String(Cow::Borrowed(text));
    let mut defaults = vec![("name", text("default")), ("default", DeValue::Boolean(!has_hosts))];
    // An application compares `Host` with `Origin` and writes it into links. A public server expects its own name.
    if !root.contains_key("default_host")
        && find_first_url(root).is_some_and(|url| !url.has_domain() && !url.is_bucket())
    {
        defaults.push(("preserve_host", DeValue::Boolean(true)));
    }
    if has_acme && has_hosts {
        defaults.extend([("certificate", text("acme")), ("https", text("redirect"))]);
    }
    for (key, value) in defaults {
        root.entry(Spanned::new(0..0, key.into())).or_insert(Spanned::new(0..0, value));
    }
}

fn find_first_url(root: &DeTable<'_>) -> Option<OriginUrl> {
    let first = root.get("origin").or_else(|| root.get("origins")?.get_ref().get(0))?;
    let first = first.get_ref().as_str()?;
    let upstreams = root.get("upstream").and_then(|list| list.get_ref().as_array());
    let url = upstreams.into_iter().flatten().find_map(|upstream| {
        let read = |key| upstream.get_ref().get(key)?.get_ref().as_str();
        read("url").filter(|_| read("name") == Some(first))
    });
    url.unwrap_or(first).parse().ok()
}

/// Whether the `text` of a file may refer to files that are read with a site.
pub(crate) fn may_name_files(text: &str) -> bool {
    FILE_KEYS.iter().any(|key| text.contains(key))
}

/// Adds the paths of those files in `table`, as they are written.
pub(crate) fn collect_files(table: &DeTable<'_>, paths: &mut Vec<PathBuf>) {
    for (key, value) in table {
        let value = value.get_ref();
        if FILE_KEYS.contains(&&**key.get_ref()) {
            paths.extend(value.as_str().map(PathBuf::from));
        }
        let elements = value.as_array().into_iter().flatten().map(Spanned::get_ref);
        for inner in elements.chain([value]).filter_map(DeValue::as_table) {
            collect_files(inner, paths);
        }
    }
}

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
