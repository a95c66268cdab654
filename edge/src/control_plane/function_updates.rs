//! The code of functions, which the control plane keeps apart from sites (`code/HASH`).
//!
//! # Invariants
//! - A site that is there changes to another function only when the code has come and can be loaded. Until then, all
//!   of it stays as it was.
//! - Loading code takes time, and happens before the change is applied in its turn ([`prepare`]). Large code
//!   is loaded in the background, so that purges do not wait for it. Its site changes afterwards.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::units::{CODE, CodeName};
use meridian_control_wire::frame::Frame;
use serde_json::Value;

use crate::functions::shelf::{Broken, Refused, Shelf};
use crate::functions::version::short;
use crate::state::Edge;

/// Why a site keeps its last function.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unready {
    #[error("the code {} of its function has not arrived yet", short(.0))]
    Waits(CodeName),
    #[error("its function {} is being loaded", short(.0))]
    Loading(CodeName),
    #[error("its function {} cannot be loaded: {}", short(.0), .1)]
    Broken(CodeName, Broken),
    #[error("function.file: the configuration of this edge does not name {}", .0.display())]
    File(PathBuf),
}

impl Unready {
    /// What to remember of it for a site with this value.
    pub(super) fn refused(&self, site: &Value) -> Option<Refused> {
        let (code, broken) = match self {
            Self::Waits(code) | Self::Loading(code) => (code, None),
            Self::Broken(code, broken) => (code, Some(broken.clone())),
            Self::File(_) => return None,
        };
        Some(Refused { code: code.clone(), broken, site: site.clone() })
    }
}

/// Takes over new code, and loads what `frames` bring or name, before [`super::site_updates::SiteBook`] applies them.
/// `may_queue`: the sites are applied again after a load in the background.
pub(super) async fn prepare(edge: &Edge, frames: &[Frame], may_queue: bool) {
    let shelf = &edge.functions.shelf;
    // All code first: a site may come before its code.
    for (key, value) in frames.iter().filter_map(read_value) {
        if let Some(source) = value.as_str() {
            shelf.tell(key, Some(source));
        }
    }
    for frame in frames {
        let Some((key, value)) = read_value(frame) else { continue };
        if let Some(Ok(code)) = key.strip_prefix(CODE).map(str::parse::<CodeName>) {
            for (site, value) in shelf.waiting_for(&code) {
                load_code(edge, &site, &value, may_queue).await;
            }
        } else if let Some(site) = key.strip_prefix("site/") {
            load_code(edge, site, value, may_queue).await;
        }
    }
}

/// Loads or queues the code that the `value` of a site names.
async fn load_code(edge: &Edge, site: &str, value: &Value, may_queue: bool) {
    // An edge that starts must have its functions before it is ready.
    let has_caught_up = edge.counters.attached.load(Ordering::Relaxed) != 0;
    let shelf = &edge.functions.shelf;
    for code in codes(value) {
        if !(may_queue && has_caught_up && shelf.queue_if_large(site, &code)) {
            shelf.judge(site, &code, &*edge.functions.loading).await;
        }
    }
}

/// The key and value that `frame` sets.
fn read_value(frame: &Frame) -> Option<(&str, &Value)> {
    let Frame::Config { key, value, .. } = frame else { return None };
    Some((key, value.as_ref()?))
}

/// The code that a site names.
fn codes(site: &Value) -> Vec<CodeName> {
    let canaries = site.pointer("/function/canary").and_then(Value::as_array);
    let canaries = canaries.into_iter().flatten().filter_map(|canary| canary.get("code"));
    let all = site.pointer("/function/code").into_iter().chain(canaries);
    all.filter_map(|code| code.as_str()?.parse().ok()).collect()
}

/// Whether the functions of `after` can be used that `before` did not have.
///
/// # Errors
/// Names the first one that cannot. A site that is new takes what there is: without it its clients had nothing.
pub(super) fn check(shelf: &Shelf, before: &EdgeConfig, after: &EdgeConfig) -> Result<(), Unready> {
    let known: HashMap<&str, &SiteConfig> =
        before.site.iter().map(|site| (site.name.as_str(), site)).collect();
    let check = |site: &SiteConfig| check_site(shelf, known.get(site.name.as_str()).copied(), site);
    after.site.iter().try_for_each(check)
}

/// Like [`check`], for one site that was `known` before.
pub(super) fn check_site(
    shelf: &Shelf,
    known: Option<&SiteConfig>,
    site: &SiteConfig,
) -> Result<(), Unready> {
    let Some(function) = &site.function else { return Ok(()) };
    if known.is_some_and(|known| known.function.as_ref() == Some(function)) {
        return Ok(());
    }
    if let Some(file) = function.file.as_ref().filter(|file| shelf.file(file).is_none()) {
        return Err(Unready::File(file.clone()));
    }
    for code in function.codes().filter(|_| known.is_some()) {
        if shelf.is_queued(code) {
            return Err(Unready::Loading(code.clone()));
        }
        if shelf.told(code).is_none() {
            return Err(Unready::Waits(code.clone()));
        }
        if let Some(broken) = shelf.broken(code) {
            return Err(Unready::Broken(code.clone(), broken));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::functions::code_parts::{hash_code, split_code};
    use crate::functions::version::Text;

    fn edge(function: &str) -> EdgeConfig {
        let head =
            "name = \"e\"\nregion = \"fra\"\nlisten = \"127.0.0.1:1\"\nadmin = \"127.0.0.1:2\"\n";
        toml::from_str(&format!(
            "{head}[[site]]\nname = \"a\"\ndefault = true\norigins = [\"o\"]\n{function}"
        ))
        .unwrap()
    }

    #[test]
    fn a_site_waits_for_its_code() {
        let (shelf, text) = (Shelf::default(), Text::of("export default {}"));
        let function = format!("[site.function]\ncode = \"{}\"", text.name);
        let (before, after) = (edge(""), edge(&function));
        assert!(matches!(check(&shelf, &before, &after), Err(Unready::Waits(_))));
        assert!(check(&shelf, &after, &after).is_ok(), "it has that already");
        let mut empty = edge("");
        empty.site.clear();
        assert!(check(&shelf, &empty, &after).is_ok(), "a new site serves what it can");
        shelf.tell(&text.name.register(), Some("export default {}"));
        assert!(check(&shelf, &before, &after).is_ok());
        let unknown = edge("[site.function]\nfile = \"/etc/shadow\"");
        assert!(matches!(check(&shelf, &before, &unknown), Err(Unready::File(_))));
    }

    #[test]
    fn a_site_waits_for_all_parts_and_for_loading() {
        let (shelf, split) = (Shelf::default(), split_code("export default {}").unwrap());
        let (index, part) = (hash_code(&split.index), hash_code(&split.parts[0]));
        let (before, after) = (edge(""), edge(&format!("function.code = \"{index}\"")));
        shelf.tell(&index.register(), Some(&split.index));
        shelf.refuse("a", check(&shelf, &before, &after).unwrap_err().refused(&json!({})));
        assert_eq!(shelf.waiting_for(&part).len(), 1);
        shelf.tell(&part.register(), Some(&split.parts[0]));
        assert!(shelf.queue_if_large("a", &index));
        assert!(matches!(check(&shelf, &before, &after), Err(Unready::Loading(_))));
        shelf.dequeue(&index);
        assert!(check(&shelf, &before, &after).is_ok());
    }

    #[test]
    fn finds_the_code_of_all_versions() {
        let name = |n: u8| CodeName::of(&[n; 32]);
        let site = json!({"function": {"code": name(1), "canary": [{"code": name(2)}, {"x": 1}]}});
        assert_eq!(codes(&site), [name(1), name(2)]);
        assert_eq!(codes(&json!({"function": 7})), []);
    }
}
