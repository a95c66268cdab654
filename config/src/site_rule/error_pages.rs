//! `error_pages` of a rule: custom error pages from the site.

use std::collections::BTreeMap;

use crate::site_rule::status_range;
use crate::violation::{KeyPath, Violation};

/// The page for a status. An exact match takes precedence over the status class.
pub fn find_page(pages: &BTreeMap<String, String>, status: u16) -> Option<&str> {
    let exact = status.to_string();
    let class = format!("{}xx", status / 100);
    pages.get(&exact).or_else(|| pages.get(&class)).map(String::as_str)
}

pub(crate) fn check(
    pages: &BTreeMap<String, String>,
    at: &KeyPath<'_>,
    errors: &mut Vec<Violation>,
) {
    for (status, page) in pages {
        let is_error = status_range(status).is_some_and(|(first, _)| first >= 400);
        let is_path = page.starts_with('/')
            && page.bytes().all(|byte| byte > b' ' && byte != b'#' && byte != 0x7f);
        let rule = if !is_error {
            "is for errors: the key must be a status or a class of them, such as \"404\" or \"5xx\""
        } else if !is_path {
            "must be a path of this site, such as \"/sorry.html\""
        } else {
            continue;
        };
        errors.push(at.key(status).invalid(page, rule));
    }
}
