//! Selectors as text.

use meridian_control_wire::selector::Selector;

/// Longer lists are cut after this many.
const SHOWN: usize = 4;

/// `tag:news, url:/a`; long lists are cut.
pub(crate) fn listed(selectors: &[Selector]) -> String {
    let mut words: Vec<String> = selectors.iter().take(SHOWN).map(word).collect();
    let more = selectors.len().saturating_sub(SHOWN);
    if more > 0 {
        words.push(format!("and {more} more"));
    }
    words.join(", ")
}

/// The same, with the site that tags are limited to.
pub(crate) fn list_within(selectors: &[Selector], site: Option<&str>) -> String {
    listed(selectors) + &site.map(|site| format!(" of site {site}")).unwrap_or_default()
}

fn word(selector: &Selector) -> String {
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

    use super::listed;

    #[test]
    fn formats_selectors_and_cuts_long_lists() {
        let tag = |at: usize| Selector::Tag(at.to_string());
        let prefix = Selector::Prefix { host: Some("a.example".into()), path: "/img/".into() };
        assert_eq!(listed(&[Selector::All, prefix]), "all, prefix:a.example/img/");
        let four: Vec<_> = (0..4).map(tag).collect();
        assert_eq!(listed(&four), "tag:0, tag:1, tag:2, tag:3");
        let six: Vec<_> = (0..6).map(tag).collect();
        assert_eq!(listed(&six), "tag:0, tag:1, tag:2, tag:3, and 2 more");
    }
}
