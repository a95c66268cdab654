//! The runtime form of `[site.function]`: whether a request goes to the function, and to which
//! version.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use meridian_config::site_function::{Function, OnError};
use meridian_config::units::{CodeName, Ratio, Region};
use meridian_edge_base::message::unkeyed_input::OverriddenParts;
use meridian_edge_function::call::LogLevel;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::rules::{RuleInput, When};
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64;

use crate::function_runtime::activity::{FunctionActivity, mask_secrets};
use crate::function_runtime::code_store::{CodeStore, WatchedFile};
use crate::function_runtime::version::FunctionVersion;

/// Warnings are truncated, because they quote names that a script chooses.
const MAX_WARNING_LEN: usize = 512;

/// The function of one site.
pub struct SiteFunction {
    pub(crate) config: Function,
    pub activity: Arc<FunctionActivity>,
    /// The value of `request.cf.colo`: this edge's region in upper case.
    pub(crate) colo: String,
    site: String,
    code_store: Arc<CodeStore>,
    when: When,
    main: CodeSource,
    /// The canary versions of this edge's region, each with its share of clients.
    canaries: Box<[(f64, LazyVersion)]>,
}

/// Where a version comes from.
enum CodeSource {
    ControlPlane(LazyVersion),
    File(Arc<WatchedFile>, ArcSwapOption<FunctionVersion>),
    /// A file that the configuration of this edge does not name any more.
    Missing,
}

/// Code from the control plane, which may arrive later than the site.
struct LazyVersion(CodeName, OnceLock<Arc<FunctionVersion>>);

impl LazyVersion {
    fn new(name: &CodeName) -> Self {
        Self(name.clone(), OnceLock::new())
    }
}

impl SiteFunction {
    /// `normalize` normalizes text as in cache keys. `region` is this edge's region.
    pub fn new(
        site: &str,
        config: &Function,
        region: &Region,
        code_store: &Arc<CodeStore>,
        normalize: impl Fn(&str) -> String,
    ) -> Self {
        let watched = config.file.as_ref().and_then(|file| code_store.file(file));
        if let Some(watched) = &watched {
            watched.activity.lock().insert(site.to_owned(), code_store.activity(site));
        }
        let main = match (&config.code, watched) {
            (Some(name), _) => CodeSource::ControlPlane(LazyVersion::new(name)),
            (None, Some(watched)) => CodeSource::File(watched, ArcSwapOption::empty()),
            (None, None) => CodeSource::Missing,
        };
        let local = config.canary.iter();
        let local =
            local.filter(|canary| canary.regions.is_empty() || canary.regions.contains(region));
        let share = |share: Option<Ratio>| share.map_or(1.0, Ratio::get);
        Self {
            config: config.clone(),
            activity: code_store.activity(site),
            colo: region.as_str().to_ascii_uppercase(),
            site: site.to_owned(),
            code_store: Arc::clone(code_store),
            when: When::new(&config.when, normalize),
            main,
            canaries: local
                .map(|canary| (share(canary.share), LazyVersion::new(&canary.code)))
                .collect(),
        }
    }

    /// Whether a request goes to the function, under any way an origin may interpret it: the
    /// function may implement access control.
    pub(super) fn matches(&self, request: &RuleInput<'_>) -> bool {
        self.when.may_match(request, OverriddenParts::from_headers(request.headers))
    }

    /// Whether the function matches only some paths, as one for access control does.
    pub(crate) fn may_guard(&self) -> bool {
        !self.when.matches_decoded(b"/")
    }

    /// Adds a line to the function's log, and to the terminal output of `meridian up`.
    pub(crate) fn log(&self, version: &str, text: &str, now: Now) {
        let text = mask_secrets(text.to_owned(), &self.config.secrets);
        info!(target: "function", "[{}] {text}", self.site);
        self.activity.push_line(version, text, now.wall);
    }

    /// Logs a warning about something that the edge did not do as the function requested, unless it
    /// was logged recently.
    pub(crate) fn warn(&self, version: &str, text: &str, now: Now) {
        let text = self.shorten_line(text);
        if self.activity.warnings.admit_line(&text, now.mono) {
            self.log(version, &format!("warn: {text}"), now);
        }
    }

    /// Writes an error or a warning to the edge's own log, unless it was written recently.
    pub(crate) fn copy_to_edge_log(&self, level: LogLevel, text: &str, now: Now) {
        let recent = match level {
            LogLevel::Debug | LogLevel::Info => return,
            LogLevel::Warn => &self.activity.copied_warnings,
            LogLevel::Error => &self.activity.copied_errors,
        };
        let detail = remove_queries(&self.shorten_line(text));
        if recent.admit_line(&detail, now.mono) {
            warn!(site = self.site, detail, "function reported a problem");
        }
    }

    /// Masks first, because a truncated secret would not be recognized.
    fn shorten_line(&self, text: &str) -> String {
        mask_secrets(text.to_owned(), &self.config.secrets).chars().take(MAX_WARNING_LEN).collect()
    }

    /// Whether a request continues without the function if the function fails.
    pub(crate) fn passes_on_error(&self) -> bool {
        self.config.on_error == OnError::Pass
    }

    /// The version for a client; `None`: its code has not arrived yet. A client keeps its version
    /// while the shares stay the same.
    pub(crate) fn select_version(&self, client: IpAddr) -> Option<Arc<FunctionVersion>> {
        let mut position =
            if self.canaries.is_empty() { 1.0 } else { canary_position(&self.site, client) };
        for (share, canary) in &self.canaries {
            if position < *share {
                return self.resolve_version(canary);
            }
            position -= share;
        }
        self.main_version()
    }

    /// The version for clients outside any canary.
    pub fn main_version(&self) -> Option<Arc<FunctionVersion>> {
        match &self.main {
            CodeSource::ControlPlane(lazy) => self.resolve_version(lazy),
            CodeSource::File(watched, cached) => {
                let text = watched.source_code.load();
                let last = cached.load_full().filter(|version| version.name == text.name);
                Some(last.unwrap_or_else(|| {
                    let site = &self.site;
                    let file = watched.name();
                    let new =
                        FunctionVersion::new(site, &file, &text, &self.config, &self.activity);
                    let new = Arc::new(new);
                    cached.store(Some(Arc::clone(&new)));
                    new
                }))
            }
            CodeSource::Missing => None,
        }
    }

    /// The names of the canary versions whose code has arrived.
    pub fn canaries(&self) -> impl Iterator<Item = String> {
        let all = self.canaries.iter().filter_map(|(_, canary)| self.resolve_version(canary));
        all.map(|version| version.name.to_string())
    }

    /// The file that the main version is loaded from, if any.
    pub fn watched_file(&self) -> Option<&WatchedFile> {
        match &self.main {
            CodeSource::File(watched, _) => Some(watched),
            CodeSource::ControlPlane(_) | CodeSource::Missing => None,
        }
    }

    fn resolve_version(
        &self,
        LazyVersion(name, version): &LazyVersion,
    ) -> Option<Arc<FunctionVersion>> {
        if let Some(version) = version.get() {
            return Some(Arc::clone(version));
        }
        let text = self.code_store.get(name)?;
        let file = format!("{}.js", self.site);
        let new = || FunctionVersion::new(&self.site, &file, &text, &self.config, &self.activity);
        Some(Arc::clone(version.get_or_init(|| Arc::new(new()))))
    }
}

/// Removes the query of each URL in `text`, which may have a token or personal data.
fn remove_queries(text: &str) -> String {
    let words = text.split(' ').map(|word| match word.split_once('?') {
        Some((path, _)) if path.contains('/') => path,
        _ => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Hashes a client to a position between 0 and 1, independently for each site.
fn canary_position(site: &str, client: IpAddr) -> f64 {
    let hash = xxh3_64(format!("{site} {client}").as_bytes());
    let hash = u32::try_from(hash >> 32).unwrap_or_default();
    f64::from(hash) / (f64::from(u32::MAX) + 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function_runtime::version::SourceCode;

    const CODES: [&str; 3] = ["export default 0", "export default 1", "export default 2"];

    fn function(canary: &str) -> SiteFunction {
        let shelf = Arc::new(CodeStore::default());
        let names = CODES.map(|source| {
            let name = SourceCode::new(source).name;
            shelf.apply_register(&name.register_key(), Some(source));
            name
        });
        let canary = canary.replace("ONE", names[1].as_str()).replace("TWO", names[2].as_str());
        let config = toml::from_str(&format!("code = \"{}\"\n{canary}", names[0])).unwrap();
        let region = "fra".parse().unwrap();
        SiteFunction::new("shop", &config, &region, &shelf, str::to_owned)
    }

    fn source(function: &SiteFunction, client: u32) -> String {
        let version = function.select_version(IpAddr::V4(client.into())).unwrap();
        version.code.source.to_string()
    }

    #[test]
    fn a_canary_is_for_its_region_and_its_share() {
        let rows = [
            ("[[canary]]\ncode = \"ONE\"\nregions = [\"nrt\"]", [1_000, 0, 0]),
            ("[[canary]]\ncode = \"ONE\"\nregions = [\"fra\", \"nrt\"]", [0, 1_000, 0]),
            ("[[canary]]\ncode = \"ONE\"\nshare = 0.0", [1_000, 0, 0]),
            ("[[canary]]\ncode = \"ONE\"\nshare = 1.0", [0, 1_000, 0]),
            (
                "[[canary]]\ncode = \"ONE\"\nshare = 0.2\n[[canary]]\ncode = \"TWO\"\nshare = 0.3",
                [500, 200, 300],
            ),
        ];
        for (text, want) in rows {
            let function = function(text);
            let seen: Vec<String> = (0..1_000).map(|client| source(&function, client)).collect();
            for (code, want) in CODES.iter().zip(want) {
                let count = seen.iter().filter(|seen| seen == code).count();
                assert!(count.abs_diff(want) < 60, "{text}: {count} and not {want} of {code}");
                assert_eq!(count == 0, want == 0, "{text}");
            }
            let again: Vec<String> = (0..1_000).map(|client| source(&function, client)).collect();
            assert_eq!(seen, again, "a client keeps its version");
        }
    }

    #[test]
    fn code_may_come_after_the_site() {
        let shelf = Arc::new(CodeStore::default());
        let text = SourceCode::new(CODES[0]);
        let config = toml::from_str(&format!("code = \"{}\"", text.name)).unwrap();
        let region = "fra".parse().unwrap();
        let function = SiteFunction::new("s", &config, &region, &shelf, str::to_owned);
        assert!(function.main_version().is_none());
        shelf.apply_register(&text.name.register_key(), Some(CODES[0]));
        assert!(function.main_version().is_some());
    }
}
