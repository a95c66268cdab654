//! Decides which files get a versioned name, and computes its hash.
//!
//! A name contains the SHA-256 of the served content, so that anyone can verify it. Files with
//! cyclic references cannot contain each other's hash: they share a hash of all of them, taken
//! before the references within the cycle are rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_config::hex;
use sha2::{Digest as _, Sha256};

use crate::address::{Address, versioned};
use crate::components::{Needs, components};
use crate::mention::{Instead, Mention, Role, Unreadable, Visit};
use crate::report::{Left, Report, Why};
use crate::site::{Content, Digest, File, Options, Release, Site};
use crate::{css, html, json, script};

/// Hexadecimal digits of the hash; more only if the shorter name exists.
const DIGITS: [usize; 3] = [8, 16, 64];

/// Names that robots and browsers request by themselves.
const WELL_KNOWN: [&str; 4] =
    ["/robots.txt", "/sitemap.xml", "/manifest.json", "/browserconfig.xml"];

/// Languages of files that can contain references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Language {
    Page,
    Drawing,
    Style,
    Script,
    WebManifest,
}

/// The language of the file at `path`, by its extension.
pub(crate) fn language(path: &str) -> Option<Language> {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    match name.rsplit_once('.').map(|(_, ending)| ending)? {
        "html" | "htm" | "xhtml" => Some(Language::Page),
        "svg" => Some(Language::Drawing),
        "css" => Some(Language::Style),
        "js" | "mjs" => Some(Language::Script),
        "webmanifest" => Some(Language::WebManifest),
        "json" if name == "manifest.json" => Some(Language::WebManifest),
        _ => None,
    }
}

/// The versioned name of a file.
struct Name {
    hash: String,
    integrity: String,
}

/// A file with a versioned name or with references.
struct Made {
    text: Option<Arc<str>>,
    sha256: Digest,
}

/// Passes the references of the file at `path` to `visit`.
fn read(
    path: &str,
    text: &str,
    integrity: bool,
    visit: &mut Visit<'_>,
) -> Result<Option<String>, Unreadable> {
    match language(path) {
        Some(Language::Page) => html::read(path, text, integrity, visit),
        Some(Language::Drawing) => html::read(path, text, false, visit),
        Some(Language::Style) => Ok(css::read(path, text, visit)),
        Some(Language::Script) => script::read(path, text, visit),
        Some(Language::WebManifest) => json::web_manifest(path, text, visit),
        None => Ok(None),
    }
}

/// See [`crate::loaded`]. In an invalid text, only references before the error are found.
pub(crate) fn loaded(path: &str, text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let _unreadable = read(path, text, false, &mut |mention| {
        if matches!(mention.role, Role::Load | Role::Import) {
            found.extend(Address::of(mention.base, mention.url).map(|to| to.path));
        }
        None
    });
    found
}

/// Assigns names, step by step.
pub(crate) struct Namer<'s> {
    site: &'s Site,
    options: &'s Options,
    /// Files that keep their name because of how they are referenced.
    named: BTreeSet<&'s str>,
    /// The files that each asset loads.
    needs: Needs<'s>,
    names: BTreeMap<&'s str, Name>,
    made: BTreeMap<&'s str, Made>,
    report: Report,
}

impl<'s> Namer<'s> {
    /// Reads all files once to find their references.
    pub(crate) fn survey(site: &'s Site, options: &'s Options) -> Self {
        let mut namer = Self {
            site,
            options,
            named: BTreeSet::new(),
            needs: BTreeMap::new(),
            names: BTreeMap::new(),
            made: BTreeMap::new(),
            report: Report::default(),
        };
        let mut all: Needs<'s> = BTreeMap::new();
        for path in site.keys() {
            let (mut loaded, mut named) = (Vec::new(), Vec::new());
            // Errors are reported later, when the file is written.
            let _unreadable = namer.read(path, &mut |mention| {
                let target = Address::of(mention.base, mention.url)?;
                let (target, _) = site.get_key_value(&target.path)?;
                match mention.role {
                    Role::Load | Role::Import => loaded.push(target.as_str()),
                    Role::Named => named.push(target.as_str()),
                    Role::Link { .. } | Role::Computed => {}
                }
                None
            });
            namer.named.extend(named);
            all.insert(path, loaded);
        }
        all.retain(|path, _| namer.is_versioned(path));
        for needs in all.values_mut() {
            needs.retain(|target| namer.is_versioned(target));
        }
        namer.needs = all;
        namer
    }

    /// Whether the file gets a versioned name.
    fn is_versioned(&self, path: &str) -> bool {
        let keeps = matches!(language(path), Some(Language::Page | Language::WebManifest))
            || WELL_KNOWN.contains(&path)
            || path.contains("/.") // server settings and /.well-known/
            || self.named.contains(path)
            || self.options.keep.iter().any(|pattern| pattern.matches(path));
        !keeps && !self.is_hashed(path)
    }

    fn is_hashed(&self, path: &str) -> bool {
        self.options.hashed.iter().any(|pattern| pattern.matches(path))
    }

    /// Names all assets, each after those that it loads.
    pub(crate) fn name_assets(&mut self) {
        for members in components(&self.needs) {
            let alone = match members.as_slice() {
                [one] => self.needs.get(one).is_none_or(|needs| !needs.contains(one)),
                _ => false,
            };
            if alone {
                for path in members {
                    let made = self.write(path);
                    let digest = made.sha256;
                    self.made.insert(path, made);
                    self.name(path, &digest);
                }
                continue;
            }
            let mut all = Sha256::new();
            for path in &members {
                let made = self.write(path); // references within the cycle stay unchanged
                all.update(Sha256::digest(path.as_bytes()));
                all.update(made.sha256);
            }
            let digest = Digest::from(all.finalize());
            for path in &members {
                self.name(path, &digest);
            }
            for path in members {
                let made = self.write(path);
                if let Some(name) = self.names.get_mut(path) {
                    name.integrity = integrity(&made.sha256);
                }
                self.made.insert(path, made);
            }
        }
    }

    fn name(&mut self, path: &'s str, digest: &Digest) {
        let hex = hex::encode(digest);
        let mut hashes = DIGITS.iter().filter_map(|digits| hex.get(..*digits));
        let free = hashes.find(|hash| !self.site.contains_key(&versioned(path, hash)));
        let name = Name { hash: free.unwrap_or(&hex).to_owned(), integrity: integrity(digest) };
        self.names.insert(path, name);
    }

    /// Writes the file with all versioned names that are known.
    fn write(&self, path: &str) -> Made {
        let changed = self.read(path, &mut |mention| self.instead(&mention).ok());
        let text = changed.ok().flatten().map(Arc::<str>::from);
        let sha256 = match (&text, self.site.get(path)) {
            (Some(text), _) => Sha256::digest(text.as_bytes()).into(),
            (None, Some(Content::Text(text))) => Sha256::digest(text.as_bytes()).into(),
            (None, Some(Content::Opaque(digest))) => *digest,
            (None, None) => Digest::default(),
        };
        Made { text, sha256 }
    }

    /// Passes the references of a file to `visit`, and returns its text if it changed.
    fn read(&self, path: &str, visit: &mut Visit<'_>) -> Result<Option<String>, Unreadable> {
        if self.is_hashed(path) {
            return Ok(None); // its name promises these bytes
        }
        match self.site.get(path) {
            Some(Content::Text(text)) => read(path, text, self.options.integrity, visit),
            Some(Content::Opaque(_)) if language(path).is_some() => {
                Err(Unreadable("it is not UTF-8, or too long".to_owned()))
            }
            _ => Ok(None),
        }
    }

    /// The replacement for `mention`, or why it stays; `None` if there is nothing to report.
    fn instead(&self, mention: &Mention<'_>) -> Result<Instead, Option<Why>> {
        let Mention { base, url, role } = *mention;
        if role == Role::Computed {
            return Err(Some(Why::Computed));
        }
        let is_path = ["/", "./", "../"].iter().any(|start| url.starts_with(start));
        let address = Address::of(base, url).ok_or(None)?;
        if role == Role::Import && !is_path {
            return Err(Some(Why::Bare));
        }
        let (name, role) = (self.names.get(address.path.as_str()), mention.role);
        match (name, role) {
            (Some(name), Role::Load | Role::Import) => Ok(Instead {
                url: address.versioned(url, &name.hash),
                integrity: Some(name.integrity.clone()),
            }),
            (Some(_), _) => Err(Some(Why::Link)),
            (None, _) => Err(self.unnamed(&address.path, role)),
        }
    }

    /// Why a reference to a file without a versioned name stays.
    fn unnamed(&self, path: &str, role: Role) -> Option<Why> {
        let (is_folder, is_link) = (path.ends_with('/'), matches!(role, Role::Link { .. }));
        let index = format!("{path}{}index.html", if is_folder { "" } else { "/" });
        if self.site.contains_key(path) {
            // Links between pages are not reported.
            return (!is_link && !self.is_hashed(path)).then_some(Why::KeepsName);
        }
        if !is_link && is_folder {
            // An import map may refer to a folder, whose files are then loaded by their own names.
            let mut below = self.site.range(path.to_owned()..).map(|(below, _)| below);
            let is_there = below.next().is_some_and(|below| below.starts_with(path));
            return Some(if is_there { Why::KeepsName } else { Why::Missing });
        }
        (!self.site.contains_key(&index)).then_some(Why::Missing)
    }

    /// Writes the files that keep their name, and reports what stayed.
    pub(crate) fn finish(mut self) -> Release {
        let mut files = BTreeMap::new();
        for path in self.site.keys() {
            let (mut left, mut rewritten) = (BTreeSet::new(), 0);
            let read = self.read(path, &mut |mention| match self.instead(&mention) {
                Ok(instead) => {
                    rewritten += 1;
                    Some(instead)
                }
                Err(why) => {
                    let reference = Some(mention.url.to_owned());
                    left.extend(why.map(|why| Left { file: path.clone(), reference, why }));
                    None
                }
            });
            if let Err(Unreadable(why)) = read {
                rewritten = 0;
                let why = Why::Unreadable(why);
                left = [Left { file: path.clone(), reference: None, why }].into();
            }
            self.report.rewritten += rewritten;
            self.report.left.extend(left);
            let made = self.made.remove(path.as_str()).unwrap_or_else(|| self.write(path));
            let file = File {
                source: path.clone(),
                text: made.text,
                sha256: made.sha256,
                is_immutable: self.is_hashed(path),
            };
            if let Some(name) = self.names.get(path.as_str()) {
                let version = File { is_immutable: true, ..file.clone() };
                files.insert(versioned(path, &name.hash), version);
            }
            files.insert(path.clone(), file);
        }
        Release { files, report: self.report }
    }
}

fn integrity(digest: &Digest) -> String {
    format!("sha256-{}", STANDARD.encode(digest))
}
