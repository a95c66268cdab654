//! `image_types` of a rule: the formats by which the variants of an image differ.

use crate::limits::{is_token, unique};
use crate::site_rule::{SiteRule, field_line};
use crate::violation::{KeyPath, Violation};

/// Each type doubles the number of variants.
pub const MAX_IMAGE_TYPES: usize = 2;

pub(super) fn check_image_types(rule: &SiteRule, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    let Some(types) = &rule.image_types else { return };
    let here = at.key("image_types");
    if types.len() > MAX_IMAGE_TYPES {
        let rule = format!(
            "must have at most {MAX_IMAGE_TYPES} types; omit those that all clients read, such as JPEG"
        );
        found.push(here.lacks(rule));
    }
    unique(&here, None, types.iter().map(String::as_str), found);
    let is_subtype = |text: &str| {
        is_token(text) && !text.contains(|one: char| one == '*' || one.is_ascii_uppercase())
    };
    for (index, name) in types.iter().enumerate() {
        if !name.strip_prefix("image/").is_some_and(is_subtype) {
            let rule = "must be one image type in lower case, such as \"image/webp\"";
            found.push(here.index(index).breaks(name, rule));
        }
    }
    let set = rule.request_set.iter().map(|line| field_line(line).0);
    let mut changed = set.chain(rule.request_remove.iter().map(String::as_str));
    if !types.is_empty() && changed.any(|name| name.eq_ignore_ascii_case("accept")) {
        found.push(here.lacks("has no effect, because the rule also sets or removes Accept"));
    }
}
