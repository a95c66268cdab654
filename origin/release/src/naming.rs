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

use crate::components::{Dependencies, find_components};
use crate::report::{Report, SkipReason, Skipped};
use crate::site::{Content, Digest, File, Options, Release, Site};
use crate::site_url::{SiteUrl, versioned_path};
use crate::url_ref::{Replacement, SyntaxError, UrlRef, UrlRole, Visitor};
use crate::{css, html, json, script};

/// Hash lengths in hexadecimal digits. A longer one is used only if the shorter name is taken.
const HASH_LENGTHS: [usize; 3] = [8, 16, 64];

/// Names that robots and browsers request by themselves.
const WELL_KNOWN: [&str; 4] =
    ["/robots.txt", "/sitemap.xml", "/manifest.json", "/browserconfig.xml"];

/// Languages of files that can contain references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Language {
    Html,
    Svg,
    Css,
    Script,
    WebManifest,
}

/// The language of the file at `path`, by its extension.
pub(crate) fn detect_language(path: &str) -> Option<Language> {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    match name.rsplit_once('.').map(|(_, extension)| extension)? {
        "html" | "htm" | "xhtml" => Some(Language::Html),
        "svg" => Some(Language::Svg),
        "css" => Some(Language::Css),
        "js" | "mjs" => Some(Language::Script),
        "webmanifest" => Some(Language::WebManifest),
        "json" if name == "manifest.json" => Some(Language::WebManifest),
        _ => None,
    }
}

/// The versioned name of a file.
struct VersionedName {
    hash: String,
    integrity: String,
}

/// The rewritten text and the hash of a file, and what became of its references.
#[derive(Default)]
struct Output {
    text: Option<Arc<str>>,
    sha256: Digest,
    rewritten: u64,
    skipped: BTreeSet<Skipped>,
    /// Files that have a versioned name, although this one refers to them by a fixed name.
    misnamed: Vec<String>,
}

/// Passes the references of the file at `path` to `visit`.
fn rewrite(
    path: &str,
    text: &str,
    integrity: bool,
    visit: &mut Visitor<'_>,
) -> Result<Option<String>, SyntaxError> {
    match detect_language(path) {
        Some(Language::Html) => html::rewrite(path, text, integrity, visit),
        Some(Language::Svg) => html::rewrite(path, text, false, visit),
        Some(Language::Css) => Ok(css::rewrite(path, text, visit)),
        Some(Language::Script) => script::rewrite(path, text, visit),
        Some(Language::WebManifest) => json::rewrite_manifest(path, text, visit),
        None => Ok(None),
    }
}

/// Implements [`crate::list_dependencies`]. In an invalid text, only references before the error
/// are found.
pub(crate) fn list_dependencies(path: &str, text: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    let _unreadable = rewrite(path, text, false, &mut |url_ref| {
        if matches!(url_ref.role, UrlRole::Load | UrlRole::Import) {
            paths.extend(SiteUrl::parse(url_ref.base, url_ref.url).map(|to| to.path));
        }
        None
    });
    paths
}

/// Implements [`crate::version_assets`].
///
/// Most of the work is to parse pages, so they are parsed only once, when all names are known. It is
/// repeated only if a file turns out to need its own name, as a service worker does.
pub(crate) fn version_assets(site: &Site, options: &Options) -> Release {
    let mut namer = Namer::scan(site, options);
    loop {
        namer.name_assets();
        let (release, misnamed) = namer.build_release();
        if misnamed.is_empty() {
            return release;
        }
        namer.keep_names(&misnamed);
    }
}

/// The state for assigning versioned names to the files of a site.
struct Namer<'s> {
    site: &'s Site,
    options: &'s Options,
    /// Each file that gets a versioned name, with those among them that it loads.
    deps: Dependencies<'s>,
    names: BTreeMap<&'s str, VersionedName>,
    outputs: BTreeMap<&'s str, Output>,
}

impl<'s> Namer<'s> {
    /// Reads the assets to find their references.
    fn scan(site: &'s Site, options: &'s Options) -> Self {
        let mut namer = Self {
            site,
            options,
            deps: BTreeMap::new(),
            names: BTreeMap::new(),
            outputs: BTreeMap::new(),
        };
        for path in site.keys() {
            if !namer.is_versioned(path) {
                continue;
            }
            let mut loaded = Vec::new();
            // Errors are reported later, when the file is written.
            let _unreadable = namer.rewrite_file(path, &mut |url_ref| {
                let target = SiteUrl::parse(url_ref.base, url_ref.url)?;
                let (target, _) = site.get_key_value(&target.path)?;
                if matches!(url_ref.role, UrlRole::Load | UrlRole::Import)
                    && namer.is_versioned(target)
                {
                    loaded.push(target.as_str());
                }
                None
            });
            namer.deps.insert(path, loaded);
        }
        namer
    }

    /// Gives these files no versioned name, and forgets all names, which may depend on theirs.
    fn keep_names(&mut self, paths: &BTreeSet<String>) {
        self.deps.retain(|path, _| !paths.contains(*path));
        for deps in self.deps.values_mut() {
            deps.retain(|target| !paths.contains(*target));
        }
        self.names.clear();
    }

    /// Whether the file gets a versioned name, unless a reference needs its own.
    fn is_versioned(&self, path: &str) -> bool {
        let keeps_name = matches!(detect_language(path), Some(Language::Html | Language::WebManifest))
            || WELL_KNOWN.contains(&path)
            || path.contains("/.") // server settings and /.well-known/
            || self.options.keep.iter().any(|pattern| pattern.matches(path));
        !keeps_name && !self.is_hashed(path)
    }

    fn is_hashed(&self, path: &str) -> bool {
        self.options.hashed.iter().any(|pattern| pattern.matches(path))
    }

    /// Assigns versioned names to all assets, dependencies first.
    fn name_assets(&mut self) {
        for members in find_components(&self.deps) {
            let is_acyclic = match members.as_slice() {
                [only] => self.deps.get(only).is_none_or(|deps| !deps.contains(only)),
                _ => false,
            };
            if is_acyclic {
                for path in members {
                    let output = self.render(path);
                    let digest = output.sha256;
                    self.outputs.insert(path, output);
                    self.assign_name(path, &digest);
                }
                continue;
            }
            let mut hasher = Sha256::new();
            for path in &members {
                let output = self.render(path); // references within the cycle stay unchanged
                hasher.update(Sha256::digest(path.as_bytes()));
                hasher.update(output.sha256);
            }
            let digest = Digest::from(hasher.finalize());
            for path in &members {
                self.assign_name(path, &digest);
            }
            for path in members {
                let output = self.render(path);
                if let Some(name) = self.names.get_mut(path) {
                    name.integrity = integrity_hash(&output.sha256);
                }
                self.outputs.insert(path, output);
            }
        }
    }

    fn assign_name(&mut self, path: &'s str, digest: &Digest) {
        let hex = hex::encode(digest);
        let mut hashes = HASH_LENGTHS.iter().filter_map(|digits| hex.get(..*digits));
        let unused = hashes.find(|hash| !self.site.contains_key(&versioned_path(path, hash)));
        let name = VersionedName {
            hash: unused.unwrap_or(&hex).to_owned(),
            integrity: integrity_hash(digest),
        };
        self.names.insert(path, name);
    }

    /// Rewrites the file with all versioned names that are assigned so far.
    fn render(&self, path: &str) -> Output {
        let mut output = Output::default();
        let skip = |reference, why| Skipped { file: path.to_owned(), reference, why };
        let changed = self.rewrite_file(path, &mut |url_ref| {
            if url_ref.role == UrlRole::FixedName {
                let target = SiteUrl::parse(url_ref.base, url_ref.url).map(|target| target.path);
                output.misnamed.extend(target.filter(|path| self.deps.contains_key(path.as_str())));
            }
            let replacement = self.find_replacement(&url_ref);
            match &replacement {
                Ok(_) => output.rewritten += 1,
                Err(None) => {}
                Err(Some(why)) => {
                    output.skipped.insert(skip(Some(url_ref.url.to_owned()), why.clone()));
                }
            }
            replacement.ok()
        });
        match changed {
            Ok(text) => output.text = text.map(Arc::from),
            Err(SyntaxError(why)) => {
                output.rewritten = 0;
                output.skipped = [skip(None, SkipReason::Unreadable(why))].into();
            }
        }
        output.sha256 = match (&output.text, self.site.get(path)) {
            (Some(text), _) => Sha256::digest(text.as_bytes()).into(),
            (None, Some(Content::Text(text))) => Sha256::digest(text.as_bytes()).into(),
            (None, Some(Content::Opaque(digest))) => *digest,
            (None, None) => Digest::default(),
        };
        output
    }

    /// Passes the references of a file to `visit`, and returns its text if it changed.
    fn rewrite_file(
        &self,
        path: &str,
        visit: &mut Visitor<'_>,
    ) -> Result<Option<String>, SyntaxError> {
        if self.is_hashed(path) {
            return Ok(None); // a hashed name must keep its content
        }
        match self.site.get(path) {
            Some(Content::Text(text)) => rewrite(path, text, self.options.integrity, visit),
            Some(Content::Opaque(_)) if detect_language(path).is_some() => {
                Err(SyntaxError("it is not UTF-8, or too long".to_owned()))
            }
            _ => Ok(None),
        }
    }

    /// The replacement for `url_ref`, or why it is not rewritten. `Err(None)` if there is nothing
    /// to report.
    fn find_replacement(&self, url_ref: &UrlRef<'_>) -> Result<Replacement, Option<SkipReason>> {
        let UrlRef { base, url, role } = *url_ref;
        if role == UrlRole::Computed {
            return Err(Some(SkipReason::Computed));
        }
        let is_path = ["/", "./", "../"].iter().any(|start| url.starts_with(start));
        let target = SiteUrl::parse(base, url).ok_or(None)?;
        if role == UrlRole::Import && !is_path {
            return Err(Some(SkipReason::Bare));
        }
        let name = self.names.get(target.path.as_str());
        match (name, role) {
            (Some(name), UrlRole::Load | UrlRole::Import) => Ok(Replacement {
                url: target.with_hash(url, &name.hash),
                integrity: Some(name.integrity.clone()),
            }),
            _ if self.deps.contains_key(target.path.as_str()) => Err(Some(SkipReason::Link)),
            _ => Err(self.skip_reason(&target.path, role)),
        }
    }

    /// Why a reference to a file without a versioned name is not rewritten.
    fn skip_reason(&self, path: &str, role: UrlRole) -> Option<SkipReason> {
        let is_dir = path.ends_with('/');
        let is_link = matches!(role, UrlRole::Link { .. });
        let index = format!("{path}{}index.html", if is_dir { "" } else { "/" });
        if self.site.contains_key(path) {
            // Links between pages are not reported.
            return (!is_link && !self.is_hashed(path)).then_some(SkipReason::KeepsName);
        }
        if !is_link && is_dir {
            // An import map may refer to a directory, whose files are then loaded by their own
            // names.
            let mut below = self.site.range(path.to_owned()..).map(|(below, _)| below);
            let exists = below.next().is_some_and(|below| below.starts_with(path));
            return Some(if exists { SkipReason::KeepsName } else { SkipReason::Missing });
        }
        (!self.site.contains_key(&index)).then_some(SkipReason::Missing)
    }

    /// Rewrites the files that keep their name, and reports the unchanged references. The release is
    /// valid only if no file is returned as misnamed.
    fn build_release(&mut self) -> (Release, BTreeSet<String>) {
        let mut files = BTreeMap::new();
        let mut report = Report::default();
        let mut misnamed = BTreeSet::new();
        for path in self.site.keys() {
            let output = self.outputs.remove(path.as_str()).unwrap_or_else(|| self.render(path));
            report.rewritten += output.rewritten;
            report.left.extend(output.skipped);
            misnamed.extend(output.misnamed);
            let file = File {
                source: path.clone(),
                text: output.text,
                sha256: output.sha256,
                is_immutable: self.is_hashed(path),
            };
            if let Some(name) = self.names.get(path.as_str()) {
                let version = File { is_immutable: true, ..file.clone() };
                files.insert(versioned_path(path, &name.hash), version);
            }
            files.insert(path.clone(), file);
        }
        (Release { files, report }, misnamed)
    }
}

fn integrity_hash(digest: &Digest) -> String {
    format!("sha256-{}", STANDARD.encode(digest))
}
