//! Converts a stored site to the text in the editor, and an edited text back. No I/O.

use std::sync::LazyLock;

use meridian_config::diff::format_diff;
use meridian_config::edge::site_json::{
    format_site_file, parse_remote_site, stored_site_from_json, without_defaults,
};
use meridian_config::preset::Preset;
use meridian_config::units::SiteName;
use meridian_config::violation::Violation;
use meridian_report::sites::secrets::Secrets;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::sites::comments::Comments;
use crate::sites::layout::format_file;

/// An error or a warning in a site file.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Finding {
    /// From 1; `null` if it concerns the whole file.
    pub(super) line: Option<usize>,
    /// The key, its value and the rule.
    pub(super) message: String,
}

/// The site that an edit starts from.
pub(super) struct OriginalSite {
    name: SiteName,
    /// The site with dummies in place of secrets; `null` for a new site.
    pub(super) masked: Value,
    secrets: Secrets,
    pub(super) text: String,
}

/// A valid edit.
pub(super) struct Draft {
    /// The site as it will be saved, including its secrets.
    pub(super) value: Value,
    /// The value with dummies for the stored secrets.
    pub(super) masked: Value,
    pub(super) comments: Comments,
    pub(super) warnings: Vec<Finding>,
    pub(super) diff: String,
}

impl OriginalSite {
    pub(super) fn new(
        name: &SiteName,
        mut site: Value,
        comments: &Comments,
    ) -> Result<Self, String> {
        let secrets = Secrets::extract(&mut site);
        // `config put` stores a site verbatim. If this release rejects the site, it is shown with
        // its errors.
        let masked = stored_site_from_json(name.as_str(), &site)
            .map_or(site, |site| without_defaults(&site));
        let text = if masked.is_null() {
            String::new()
        } else {
            format_text(&masked, comments, &secrets)?
        };
        Ok(Self { name: name.clone(), masked, secrets, text })
    }

    pub(super) fn parse_edit(&self, text: &str) -> Result<Draft, Vec<Finding>> {
        let text = text.trim_start_matches('\u{feff}');
        let secrets = &self.secrets;
        let describe = |found: Vec<Violation>| {
            Vec::from_iter(found.into_iter().map(|violation| self.describe(violation)))
        };
        let (site, warnings) =
            parse_remote_site(&self.name, &secrets.insert_dummies(text.to_owned()))
                .map_err(describe)?;
        let masked = without_defaults(&site);
        let comments = Comments::parse(text);
        let value = secrets.restore(&masked).map_err(|marker| {
            let lines = (1..).zip(text.lines()).filter(|(_, line)| line.contains(&marker));
            let message =
                format!("{marker} is not a stored secret of this key: type the secret itself");
            vec![Finding { line: lines.last().map(|(number, _)| number), message }]
        })?;
        let formatted = format_text(&masked, &comments, secrets)
            .map_err(|message| vec![Finding { line: None, message }])?;
        let diff = format_diff(&self.text, &formatted);
        Ok(Draft { value, masked, comments, warnings: describe(warnings), diff })
    }

    fn describe(&self, mut violation: Violation) -> Finding {
        let line = violation.line.take();
        violation.file.clear();
        let message = violation.to_string();
        Finding {
            line,
            message: self.secrets.insert_markers(message.trim_start_matches(": ").to_owned()),
        }
    }
}

/// A finding for each line of an edge's `refusal`. Edges know no lines, so it gets the first line of
/// `text` with the value that it quotes.
pub(super) fn locate_refusal(refusal: &str, text: &str) -> Vec<Finding> {
    let find_line = |message: &str| {
        let value = message.split('"').nth(1)?.to_lowercase();
        let has_value = |line: &str| {
            let mut strings = line.split(['"', '\'']).skip(1).step_by(2);
            let key = line.split('=').next().unwrap_or_default().trim();
            !key.starts_with('#') && key != "name" && strings.any(|it| it.to_lowercase() == value)
        };
        text.lines().position(has_value).map(|index| index + 1)
    };
    let locate = |message: &str| Finding { line: find_line(message), message: message.to_owned() };
    refusal.lines().map(locate).collect()
}

fn format_text(site: &Value, comments: &Comments, secrets: &Secrets) -> Result<String, String> {
    let folded = fold_preset(site);
    let text =
        format_site_file(folded.as_ref().unwrap_or(site)).map_err(|error| error.to_string())?;
    let table = text.parse::<toml::Table>().map_err(|error| error.message().to_owned())?;
    Ok(secrets.insert_markers(format_file(table, comments)))
}

/// Sites are stored with their preset expanded. Returns `site` with `preset` in place of what it
/// added, if expanding that gives exactly `site` again.
fn fold_preset(site: &Value) -> Option<Value> {
    static ADDED: LazyLock<Vec<(Preset, Value)>> = LazyLock::new(|| {
        let list_added = |preset| {
            let site = json!({"name": "site", "hosts": ["h"], "origins": ["o"], "preset": preset});
            let mut added = expand_site(&site)?;
            added.as_object_mut()?.retain(|key, _| site.get(key).is_none());
            Some((preset, added))
        };
        Preset::ALL.into_iter().filter_map(list_added).collect()
    });
    let count_rules = |site: &Value| site.get("rule").and_then(Value::as_array).map_or(0, Vec::len);
    let candidates = ADDED.iter().map(|(preset, added)| {
        let mut own = site.clone();
        remove_added(&mut own, added);
        (preset, own)
    });
    let (preset, mut own) = candidates
        .min_by_key(|(_, own)| count_rules(own))
        .filter(|(_, own)| count_rules(own) < count_rules(site))?;
    own.as_object_mut()?.insert("preset".to_owned(), json!(preset));
    (expand_site(&own)? == *site).then_some(own)
}

fn expand_site(site: &Value) -> Option<Value> {
    let site = stored_site_from_json(site.get("name")?.as_str()?, site).ok()?;
    Some(without_defaults(&site))
}

/// Removes from `own` what a preset has `added`. Returns whether anything is left.
fn remove_added(own: &mut Value, added: &Value) -> bool {
    match (own, added) {
        (Value::Object(own), _) => {
            own.retain(|key, own| added.get(key).is_none_or(|added| remove_added(own, added)));
            !own.is_empty()
        }
        (Value::Array(own), Value::Array(added)) => {
            // A preset appends to lists, so an entry before one of the site's own is its own too.
            let length = own.iter().rposition(|entry| !added.contains(entry));
            own.truncate(length.map_or(0, |last| last + 1));
            own.retain(|entry| entry.is_string() || !added.contains(entry));
            !own.is_empty()
        }
        (own, _) => *own != *added,
    }
}
