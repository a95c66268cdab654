//! Loads function code, which the control plane stores separately from sites (`code/HASH`).
//!
//! # Invariants
//! - An existing site switches to another function only once the code has arrived and loads. Until
//!   then, the whole site stays unchanged.
//! - Loading code takes time, and happens before the change is applied ([`preload_code`]). Large
//!   code is loaded in the background, so that purges do not wait for it. Its site changes
//!   afterwards.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::units::{CODE_PREFIX, CodeName};
use meridian_control_wire::frame::Frame;
use meridian_edge_proxy::function_runtime::code_store::{CodeError, CodeStore, RejectedUpdate};
use meridian_edge_proxy::function_runtime::version::short_name;
use meridian_edge_proxy::state::Edge;
use serde_json::Value;

/// Why a site keeps its previous function.
#[derive(Debug, thiserror::Error)]
pub(super) enum FunctionNotReady {
    #[error("the code {} of its function has not arrived yet", short_name(.0))]
    Missing(CodeName),
    #[error("its function {} is being loaded", short_name(.0))]
    Loading(CodeName),
    #[error("its function {} cannot be loaded: {}", short_name(.0), .1)]
    Invalid(CodeName, CodeError),
    #[error("function.file: the configuration of this edge does not name {}", .0.display())]
    UnknownFile(PathBuf),
}

impl FunctionNotReady {
    /// Builds the `RejectedUpdate` that records why the site value `site` was not applied.
    pub(super) fn to_rejected_update(&self, site: &Value) -> Option<RejectedUpdate> {
        let (code, error) = match self {
            Self::Missing(code) | Self::Loading(code) => (code, None),
            Self::Invalid(code, error) => (code, Some(error.clone())),
            Self::UnknownFile(_) => return None,
        };
        Some(RejectedUpdate { code: code.clone(), error, site: site.clone() })
    }
}

/// Stores new code, and loads the code that `frames` contain or reference, before
/// [`super::site_updates::SiteRegistry`] applies them. `may_queue`: large code may load in the
/// background, after which its sites are applied again.
pub(super) async fn preload_code(edge: &Edge, frames: &[Frame], may_queue: bool) {
    let code_store = &edge.functions.code_store;
    // Store all code first: a site's frame may precede the frame with its code.
    for (key, value) in frames.iter().filter_map(read_value) {
        if let Some(source) = value.as_str() {
            code_store.apply_register(key, Some(source));
        }
    }
    for frame in frames {
        let Some((key, value)) = read_value(frame) else { continue };
        if let Some(Ok(code)) = key.strip_prefix(CODE_PREFIX).map(str::parse::<CodeName>) {
            for (site, value) in code_store.sites_waiting_for(&code) {
                load_code(edge, &site, &value, may_queue).await;
            }
        } else if let Some(site) = key.strip_prefix("site/") {
            load_code(edge, site, value, may_queue).await;
        }
    }
}

/// Loads or queues the code that the site in `value` references.
pub(crate) async fn load_code(edge: &Edge, site: &str, value: &Value, may_queue: bool) {
    // A starting edge must load its functions before it is ready.
    let has_caught_up = edge.counters.caught_up.load(Ordering::Relaxed) != 0;
    let code_store = &edge.functions.code_store;
    for code in list_code_names(value) {
        if !(may_queue && has_caught_up && code_store.queue_if_large(site, &code)) {
            code_store.load_and_check(site, &code, &*edge.functions.loader).await;
        }
    }
}

/// The key and value that `frame` sets.
fn read_value(frame: &Frame) -> Option<(&str, &Value)> {
    let Frame::Config { key, value, .. } = frame else { return None };
    Some((key, value.as_ref()?))
}

/// The code that a site references.
fn list_code_names(site: &Value) -> Vec<CodeName> {
    let canaries = site.pointer("/function/canary").and_then(Value::as_array);
    let canaries = canaries.into_iter().flatten().filter_map(|canary| canary.get("code"));
    let all = site.pointer("/function/code").into_iter().chain(canaries);
    all.filter_map(|code| code.as_str()?.parse().ok()).collect()
}

/// Checks that the functions that are new in `after` are usable.
///
/// # Errors
/// For the first unusable function. A new site is accepted even without its code: rejecting it
/// would leave its clients with nothing.
pub(super) fn check_functions(
    code_store: &CodeStore,
    before: &EdgeConfig,
    after: &EdgeConfig,
) -> Result<(), FunctionNotReady> {
    let previous: HashMap<&str, &SiteConfig> =
        before.site.iter().map(|site| (site.name.as_str(), site)).collect();
    let check =
        |site: &SiteConfig| check_site(code_store, previous.get(site.name.as_str()).copied(), site);
    after.site.iter().try_for_each(check)
}

/// Like [`check_functions`], for one site and its previous version.
pub(super) fn check_site(
    code_store: &CodeStore,
    previous: Option<&SiteConfig>,
    site: &SiteConfig,
) -> Result<(), FunctionNotReady> {
    let Some(function) = &site.function else { return Ok(()) };
    if previous.is_some_and(|previous| previous.function.as_ref() == Some(function)) {
        return Ok(());
    }
    if let Some(file) = function.file.as_ref().filter(|file| code_store.file(file).is_none()) {
        return Err(FunctionNotReady::UnknownFile(file.clone()));
    }
    for code in function.code_names().filter(|_| previous.is_some()) {
        if code_store.is_queued(code) {
            return Err(FunctionNotReady::Loading(code.clone()));
        }
        if code_store.get(code).is_none() {
            return Err(FunctionNotReady::Missing(code.clone()));
        }
        if let Some(error) = code_store.load_error(code) {
            return Err(FunctionNotReady::Invalid(code.clone(), error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_edge_proxy::function_runtime::code_parts::{hash_code, split_code};
    use meridian_edge_proxy::function_runtime::version::SourceCode;
    use serde_json::json;

    use super::*;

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
        let (shelf, text) = (CodeStore::default(), SourceCode::new("export default {}"));
        let function = format!("[site.function]\ncode = \"{}\"", text.name);
        let (before, after) = (edge(""), edge(&function));
        assert!(matches!(
            check_functions(&shelf, &before, &after),
            Err(FunctionNotReady::Missing(_))
        ));
        assert!(check_functions(&shelf, &after, &after).is_ok(), "it has that already");
        let mut empty = edge("");
        empty.site.clear();
        assert!(check_functions(&shelf, &empty, &after).is_ok(), "a new site serves what it can");
        shelf.apply_register(&text.name.register_key(), Some("export default {}"));
        assert!(check_functions(&shelf, &before, &after).is_ok());
        let unknown = edge("[site.function]\nfile = \"/etc/shadow\"");
        assert!(matches!(
            check_functions(&shelf, &before, &unknown),
            Err(FunctionNotReady::UnknownFile(_))
        ));
    }

    #[test]
    fn a_site_waits_for_all_parts_and_for_loading() {
        let (shelf, split) = (CodeStore::default(), split_code("export default {}").unwrap());
        let (index, part) = (hash_code(&split.index), hash_code(&split.parts[0]));
        let (before, after) = (edge(""), edge(&format!("function.code = \"{index}\"")));
        shelf.apply_register(&index.register_key(), Some(&split.index));
        shelf.set_rejected_update(
            "a",
            check_functions(&shelf, &before, &after).unwrap_err().to_rejected_update(&json!({})),
        );
        assert_eq!(shelf.sites_waiting_for(&part).len(), 1);
        shelf.apply_register(&part.register_key(), Some(&split.parts[0]));
        assert!(shelf.queue_if_large("a", &index));
        assert!(matches!(
            check_functions(&shelf, &before, &after),
            Err(FunctionNotReady::Loading(_))
        ));
        shelf.dequeue(&index);
        assert!(check_functions(&shelf, &before, &after).is_ok());
    }

    #[test]
    fn finds_the_code_of_all_versions() {
        let name = |n: u8| CodeName::from_digest(&[n; 32]);
        let site = json!({"function": {"code": name(1), "canary": [{"code": name(2)}, {"x": 1}]}});
        assert_eq!(list_code_names(&site), [name(1), name(2)]);
        assert_eq!(list_code_names(&json!({"function": 7})), []);
    }
}
