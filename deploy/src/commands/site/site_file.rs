//! The files that `site get` writes, and that `site put` and `site try` read.
//!
//! # Invariants
//! - What `site get` prints is read as the same site. Encrypted secrets and placeholders pass
//!   through unchanged; only the control plane can resolve them.

use std::collections::BTreeSet;
use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::site_file::SiteFile;
use meridian_config::edge::site_json::{format_site_file, site_from_json, without_defaults};
use meridian_config::file::read_text;
use meridian_config::load::parse_site;
use meridian_config::parse_limits::check_parse_limits;
use meridian_config::text::read_text_file;
use meridian_config::units::SiteName;
use meridian_config::violation::KeyPath;
use meridian_report::sites::SITE_PREFIX;
use meridian_report::sites::secrets::Secrets;
use meridian_support::error::CommandError;
use meridian_support::local_site::{adapt_to_up, find_source, restore_source};
use meridian_support::output::print_notice;
use meridian_support::registers::{MAX_FILE_SIZE, fetch_value};
use meridian_support::target::Target;
use serde_json::Value;

/// The key of a site in the control plane.
pub(super) fn format_key(name: &SiteName) -> String {
    format!("{SITE_PREFIX}{name}")
}

/// A validated site from a file.
pub(super) struct LoadedSite {
    /// Has dummies in place of encrypted secrets and placeholders.
    pub(super) site: Site,
    /// The site for the control plane, with its secrets as in the file.
    pub(super) value: Value,
    secrets: Secrets,
    /// `None` for JSON, which gets no defaults.
    explicit_keys: Option<BTreeSet<String>>,
}

impl LoadedSite {
    /// The site as the `up` of `target` would run it, if it is that of `up`.
    pub(super) fn adapt_to_up(&self, target: &Target) -> Option<Site> {
        adapt_to_up(&self.site, self.explicit_keys.as_ref()?, target.cluster.as_ref()?, &target.dir)
    }

    /// If this replaces the site of `up`, adapts it in the same way.
    pub(super) async fn adapt_to_target(&mut self, target: &Target) -> Result<(), CommandError> {
        let adapted = self.adapt_to_up(target);
        let Some(site) = adapted.filter(|site| *site != self.site) else { return Ok(()) };
        // If the site is stored as written, as by the console, adapting it would drop its cache.
        let is_as_written = |stored: &Value| {
            let keys = ["origin", "origins", "default", "preserve_host"];
            keys.iter().all(|key| stored.get(key) == self.value.get(key))
        };
        let stored = fetch_value(&target.control, &format_key(&site.name)).await?;
        let value = self.secrets.restore(&without_defaults(&site)).map_err(CommandError::Failed)?;
        if !is_as_written(&value) && stored.is_some_and(|(stored, _)| is_as_written(&stored)) {
            return Ok(());
        }
        self.value = value;
        self.site = site;
        print_notice("adapted to this machine as by `meridian up`; `site get --json` shows how");
        Ok(())
    }
}

/// Like [`format_site`]. The site of `up` becomes a file from which `up` can start it again.
pub(super) fn export_site(
    name: &SiteName,
    stored: &Value,
    target: &Target,
) -> Result<String, CommandError> {
    let Some(cluster) = &target.cluster else { return format_site(stored) };
    let mut site = stored.clone();
    let source = find_source(name.as_str(), cluster, &target.dir);
    // Without the key, `up` and `site put` would allow local purges.
    if let Some(keys) = site.as_object_mut().filter(|_| source.is_some()) {
        keys.entry("purge_allow").or_insert_with(|| Value::Array(Vec::new()));
    }
    if let Some(source) = source {
        restore_source(&mut site, &source);
    }
    format_site(&site)
}

/// Formats a stored site as a site file.
pub(super) fn format_site(stored: &Value) -> Result<String, CommandError> {
    let text = format_site_file(stored).map_err(|error| CommandError::Failed(error.to_string()))?;
    // A file expands environment variables, except in lines that look like comments.
    let lines = text.split_inclusive('\n').map(|line| {
        if line.trim_start().starts_with('#') { line.to_owned() } else { line.replace("${", "$${") }
    });
    Ok(lines.collect())
}

/// Reads the TOML or JSON file at `path` as the site `name`, and prints its warnings.
pub(super) fn read_site(name: &SiteName, path: &Path) -> Result<LoadedSite, CommandError> {
    let file = path.display().to_string();
    let invalid = |rule: String| CommandError::Usage(format!("{file}: {rule}"));
    let is_json_file = path.extension().is_some_and(|end| end.eq_ignore_ascii_case("json"));
    let text = if is_json_file {
        let text =
            read_text_file(path, MAX_FILE_SIZE).map_err(|error| invalid(error.to_string()))?;
        check_parse_limits(&text).map_err(invalid)?;
        text
    } else {
        read_text(path)?
    };
    let (site, secrets, explicit_keys) = if is_json_file || text.trim_start().starts_with('{') {
        let value = serde_json::from_str(&text);
        let mut value = value.map_err(|error| invalid(format!("is not valid JSON: {error}")))?;
        let secrets = Secrets::extract_encrypted(&mut value);
        (site_from_json(name.as_str(), &value)?, secrets, None)
    } else {
        let (parsed, secrets) = parse_toml(name, text, path)?;
        (Site { name: name.clone(), ..parsed.site }, secrets, Some(parsed.explicit_keys))
    };
    let value = secrets.restore(&without_defaults(&site)).map_err(|_marker| {
        invalid("an encrypted secret or a placeholder is valid only in its own key".to_owned())
    })?;
    for warning in site.warnings(&KeyPath::root(&file)) {
        print_notice(&format!("warning: {warning}"));
    }
    Ok(LoadedSite { site, value, secrets, explicit_keys })
}

fn parse_toml(
    name: &SiteName,
    text: String,
    path: &Path,
) -> Result<(SiteFile, Secrets), CommandError> {
    let mut document: Value = toml::from_str(&text).unwrap_or_default(); // `parse_site` reports errors
    let secrets = Secrets::extract_encrypted(&mut document);
    let file = parse_site(&secrets.replace_stored(text), path)?;
    if file.explicit_keys.contains("name") && file.site.name != *name {
        let text = format!("{} has name = \"{}\", not {name}", path.display(), file.site.name);
        return Err(CommandError::Usage(text));
    }
    Ok((file, secrets))
}
