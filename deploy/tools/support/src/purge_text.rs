//! Formats purge selectors as text.

use meridian_control_wire::selector::Selector;

/// Longer lists are truncated.
const MAX_LISTED: usize = 4;

/// Formats selectors, for example `tag:news, url:/a`. Long lists are truncated.
fn format_selectors(selectors: &[Selector]) -> String {
    let mut parts: Vec<String> = selectors.iter().take(MAX_LISTED).map(format_selector).collect();
    let more = selectors.len().saturating_sub(MAX_LISTED);
    if more > 0 {
        parts.push(format!("and {more} more"));
    }
    parts.join(", ")
}

/// Like `format_selectors`, followed by what the purge is limited to.
pub fn format_scoped(selectors: &[Selector], site: Option<&str>, except_immutable: bool) -> String {
    let site = site.map(|site| format!(" of site {site}")).unwrap_or_default();
    let exception = if except_immutable { " except immutable files" } else { "" };
    format!("{}{site}{exception}", format_selectors(selectors))
}

/// The result of `--count`.
pub fn format_removed(count: u64) -> String {
    format!("removed {count} cached {}", if count == 1 { "response" } else { "responses" })
}

fn format_selector(selector: &Selector) -> String {
    match selector {
        Selector::All => "all".to_owned(),
        Selector::Host(text) => format!("host:{text}"),
        Selector::Url(text) => format!("url:{text}"),
        Selector::Tag(text) => format!("tag:{text}"),
        Selector::Prefix { host, path } => {
            format!("prefix:{}{path}", host.as_deref().unwrap_or_default())
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::selector::Selector;

    use super::format_selectors;

    #[test]
    fn formats_selectors_and_cuts_long_lists() {
        let tag = |at: usize| Selector::Tag(at.to_string());
        let prefix = Selector::Prefix { host: Some("a.example".into()), path: "/img/".into() };
        assert_eq!(format_selectors(&[Selector::All, prefix]), "all, prefix:a.example/img/");
        let four: Vec<_> = (0..4).map(tag).collect();
        assert_eq!(format_selectors(&four), "tag:0, tag:1, tag:2, tag:3");
        let six: Vec<_> = (0..6).map(tag).collect();
        assert_eq!(format_selectors(&six), "tag:0, tag:1, tag:2, tag:3, and 2 more");
    }
}
