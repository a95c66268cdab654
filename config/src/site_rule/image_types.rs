//! `image_types` of a rule: the image formats that get their own cache variants.

use crate::checks::{check_unique, is_token};
use crate::site_rule::{SiteRule, split_header};
use crate::violation::{KeyPath, Violation};

/// Max number of types: each one doubles the number of variants.
pub const MAX_IMAGE_TYPES: usize = 2;

pub(super) fn check_image_types(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let Some(types) = &rule.image_types else { return };
    let here = at.key("image_types");
    if types.len() > MAX_IMAGE_TYPES {
        let rule = format!(
            "must have at most {MAX_IMAGE_TYPES} types; omit those that all clients read, such as JPEG"
        );
        errors.push(here.error(rule));
    }
    check_unique(&here, None, types.iter().map(String::as_str), errors);
    let is_subtype =
        |text: &str| is_token(text) && !text.contains(|c: char| c == '*' || c.is_ascii_uppercase());
    for (index, name) in types.iter().enumerate() {
        if !name.strip_prefix("image/").is_some_and(is_subtype) {
            let rule = "must be one image type in lower case, such as \"image/webp\"";
            errors.push(here.index(index).invalid(name, rule));
        }
    }
    let set = rule.request_set.iter().map(|line| split_header(line).0);
    let mut changed = set.chain(rule.request_remove.iter().map(String::as_str));
    if !types.is_empty() && changed.any(|name| name.eq_ignore_ascii_case("accept")) {
        errors.push(here.error("has no effect, because the rule also sets or removes Accept"));
    }
}
