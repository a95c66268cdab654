//! `[site.function]` in the form that requests use: whether a request is for the function, and for which version.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use meridian_config::site_function::{Function, OnError};
use meridian_config::units::{CodeName, Ratio, Region};
use meridian_edge_rules::time::Now;
use tracing::info;
use xxhash_rust::xxh3::xxh3_64;

use crate::functions::record::{Record, masked};
use crate::functions::shelf::{Saved, Shelf};
use crate::functions::version::Version;
use crate::http::unkeyed_input::Replaced;
use crate::site::rules::{Seen, When};

/// Warnings quote names that a script chooses.
const MAX_WARNING: usize = 512;

/// The function of one site.
pub(crate) struct SiteFunction {
    pub(crate) config: Function,
    pub(crate) record: Arc<Record>,
    /// `request.cf.colo`
    pub(crate) colo: String,
    site: String,
    shelf: Arc<Shelf>,
    when: When,
    main: Source,
    /// Versions for some clients of this edge, with the share of clients that get them.
    canaries: Box<[(f64, Told)]>,
}

/// Where a version comes from.
enum Source {
    Told(Told),
    Saved(Arc<Saved>, ArcSwapOption<Version>),
    /// A file that the configuration of this edge does not name any more.
    Nowhere,
}

/// Code of the control plane, which may come later than the site.
struct Told(CodeName, OnceLock<Arc<Version>>);

impl Told {
    fn new(name: &CodeName) -> Self {
        Self(name.clone(), OnceLock::new())
    }
}

impl SiteFunction {
    /// `spelled` normalizes text as in cache keys. `region` is that of this edge.
    pub(crate) fn new(
        site: &str,
        config: &Function,
        region: &Region,
        shelf: &Arc<Shelf>,
        spelled: impl Fn(&str) -> String,
    ) -> Self {
        let saved = config.file.as_ref().and_then(|file| shelf.file(file));
        if let Some(saved) = &saved {
            saved.records.lock().insert(site.to_owned(), shelf.record(site));
        }
        let main = match (&config.code, saved) {
            (Some(name), _) => Source::Told(Told::new(name)),
            (None, Some(saved)) => Source::Saved(saved, ArcSwapOption::empty()),
            (None, None) => Source::Nowhere,
        };
        let here = config.canary.iter();
        let here = here.filter(|one| one.regions.is_empty() || one.regions.contains(region));
        let share = |share: Option<Ratio>| share.map_or(1.0, Ratio::get);
        Self {
            config: config.clone(),
            record: shelf.record(site),
            colo: region.as_str().to_ascii_uppercase(),
            site: site.to_owned(),
            shelf: Arc::clone(shelf),
            when: When::new(&config.when, spelled),
            main,
            canaries: here.map(|one| (share(one.share), Told::new(&one.code))).collect(),
        }
    }

    /// Whether a request is for it: also if only some origins read it so, as the function may guard what it is for.
    pub(super) fn is_for(&self, request: &Seen<'_>) -> bool {
        self.when.may_match(request, Replaced::by(request.headers))
    }

    /// Whether it is for some paths only, as a function that guards them is.
    pub(crate) fn may_guard(&self) -> bool {
        !self.when.matches_reading(b"/")
    }

    /// Adds a line to its log, and to the terminal of `up`.
    pub(crate) fn log(&self, version: &str, text: &str, now: Now) {
        let text = masked(text.to_owned(), &self.config.secrets);
        info!(target: "function", "[{}] {text}", self.site);
        self.record.say(version, text, now.wall);
    }

    /// Logs what the edge has not done as the function wrote it, unless that was logged recently.
    pub(crate) fn warn(&self, version: &str, text: &str, now: Now) {
        let text: String =
            masked(text.to_owned(), &self.config.secrets).chars().take(MAX_WARNING).collect();
        if self.record.admit_warning(&text, now.mono) {
            self.log(version, &format!("warn: {text}"), now);
        }
    }

    /// Whether clients get the answer without it if it fails.
    pub(crate) fn may_pass(&self) -> bool {
        self.config.on_error == OnError::Pass
    }

    /// The version for a client; `None`: its code has not come yet. A client keeps its version while the shares
    /// stay the same.
    pub(crate) fn version(&self, client: IpAddr) -> Option<Arc<Version>> {
        let mut place = if self.canaries.is_empty() { 1.0 } else { place(&self.site, client) };
        for (share, canary) in &self.canaries {
            if place < *share {
                return self.told(canary);
            }
            place -= share;
        }
        self.usual()
    }

    /// The version for most clients.
    pub(crate) fn usual(&self) -> Option<Arc<Version>> {
        match &self.main {
            Source::Told(told) => self.told(told),
            Source::Saved(saved, kept) => {
                let text = saved.text.load();
                let last = kept.load_full().filter(|version| version.name == text.name);
                Some(last.unwrap_or_else(|| {
                    let (site, file) = (&self.site, saved.name());
                    let new = Version::new(site, &file, &text, &self.config, &self.record);
                    let new = Arc::new(new);
                    kept.store(Some(Arc::clone(&new)));
                    new
                }))
            }
            Source::Nowhere => None,
        }
    }

    /// The versions that some clients of this edge get, as far as their code has come.
    pub(crate) fn canaries(&self) -> impl Iterator<Item = String> {
        let all = self.canaries.iter().filter_map(|(_, canary)| self.told(canary));
        all.map(|version| version.name.to_string())
    }

    /// The file that it comes from.
    pub(crate) fn saved(&self) -> Option<&Saved> {
        match &self.main {
            Source::Saved(saved, _) => Some(saved),
            Source::Told(_) | Source::Nowhere => None,
        }
    }

    fn told(&self, Told(name, version): &Told) -> Option<Arc<Version>> {
        if let Some(version) = version.get() {
            return Some(Arc::clone(version));
        }
        let text = self.shelf.told(name)?;
        let file = format!("{}.js", self.site);
        let new = || Version::new(&self.site, &file, &text, &self.config, &self.record);
        Some(Arc::clone(version.get_or_init(|| Arc::new(new()))))
    }
}

/// Where a client is between 0 and 1. Another site has another order of clients.
fn place(site: &str, client: IpAddr) -> f64 {
    let hash = xxh3_64(format!("{site} {client}").as_bytes());
    let hash = u32::try_from(hash >> 32).unwrap_or_default();
    f64::from(hash) / (f64::from(u32::MAX) + 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::functions::version::Text;

    const CODES: [&str; 3] = ["export default 0", "export default 1", "export default 2"];

    fn function(canary: &str) -> SiteFunction {
        let shelf = Arc::new(Shelf::default());
        let names = CODES.map(|source| {
            let name = Text::of(source).name;
            shelf.tell(&name.register(), Some(source));
            name
        });
        let canary = canary.replace("ONE", names[1].as_str()).replace("TWO", names[2].as_str());
        let config = toml::from_str(&format!("code = \"{}\"\n{canary}", names[0])).unwrap();
        let region = "fra".parse().unwrap();
        SiteFunction::new("shop", &config, &region, &shelf, str::to_owned)
    }

    fn source(function: &SiteFunction, client: u32) -> String {
        let version = function.version(IpAddr::V4(client.into())).unwrap();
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
        let shelf = Arc::new(Shelf::default());
        let text = Text::of(CODES[0]);
        let config = toml::from_str(&format!("code = \"{}\"", text.name)).unwrap();
        let region = "fra".parse().unwrap();
        let function = SiteFunction::new("s", &config, &region, &shelf, str::to_owned);
        assert!(function.usual().is_none());
        shelf.tell(&text.name.register(), Some(CODES[0]));
        assert!(function.usual().is_some());
    }
}
