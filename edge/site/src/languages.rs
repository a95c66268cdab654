//! Language negotiation: maps what a client accepts to one of the site's languages.

use http::header::{ACCEPT_LANGUAGE, HeaderMap, HeaderValue};
use meridian_config::units::Language;
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_semantics::language::lookup_language;

/// The site's languages, the default first. Empty if the site does not set any.
#[derive(Debug, Default)]
pub struct SiteLanguages(Vec<HeaderValue>);

impl SiteLanguages {
    pub fn new(languages: &[Language]) -> Self {
        let values = languages.iter().map(|language| HeaderValue::from_str(language.as_str()));
        Self(values.filter_map(Result::ok).collect()) // a tag is letters, digits and dashes
    }

    /// Replaces `Accept-Language` by the site's best language for the client, so there is at most
    /// one variant per language, and the origin sees the header that selects it. Requests that may
    /// be signed are left unchanged.
    #[inline]
    pub fn negotiate(&self, request: &mut HeaderMap) {
        let Some(default) = self.0.first().filter(|_| !is_signed(request)) else { return };
        let tags = self.0.iter().filter_map(|tag| tag.to_str().ok());
        let best =
            lookup_language(request, tags).and_then(|best| self.0.get(best)).unwrap_or(default);
        request.insert(ACCEPT_LANGUAGE, best.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_the_best_language_or_the_default() {
        let site = SiteLanguages::new(&["en", "de"].map(|tag| tag.parse().unwrap()));
        let rows = [
            (Some("de-CH, fr;q=0.9"), "de"),
            (Some("fr, de;q=0.1"), "de"),
            (Some("fr"), "en"),
            (Some("*"), "en"),
            (Some("\u{1}"), "en"),
            (None, "en"),
        ];
        for (field, want) in rows {
            let mut request = HeaderMap::new();
            if let Some(Ok(value)) = field.map(HeaderValue::from_str) {
                request.append(ACCEPT_LANGUAGE, value.clone());
                request.append(ACCEPT_LANGUAGE, value);
            }
            site.negotiate(&mut request);
            let lines: Vec<_> = request.get_all(ACCEPT_LANGUAGE).iter().collect();
            assert_eq!(lines, [want], "{field:?}");
        }
        let mut untouched = HeaderMap::new();
        SiteLanguages::default().negotiate(&mut untouched);
        assert!(untouched.is_empty());
    }
}
