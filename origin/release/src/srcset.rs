//! `srcset`: alternative images (HTML §4.8.4.2.1), parsed like in browsers.

use crate::url_ref::{Edits, UrlRef, UrlRole, Visitor};

/// One image of a `srcset`.
pub(crate) struct Candidate<'t> {
    /// The offset of `url`.
    start: usize,
    pub(crate) url: &'t str,
    /// Such as `2x` or `640w`; may be empty.
    pub(crate) descriptor: &'t str,
}

/// Passes the URL of each candidate to `visit`.
pub(crate) fn rewrite(base: &str, text: &str, visit: &mut Visitor<'_>) -> Option<String> {
    let mut edits = Edits::default();
    for Candidate { start, url, .. } in list_candidates(text) {
        if let Some(replacement) = visit(UrlRef { base, url, role: UrlRole::Load }) {
            edits.replace(start..start + url.len(), replacement.url);
        }
    }
    edits.apply(text)
}

pub(crate) fn list_candidates(text: &str) -> Vec<Candidate<'_>> {
    let is_blank = |character: char| character.is_ascii_whitespace();
    let mut candidates = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(|c| is_blank(c) || c == ',');
        if rest.is_empty() {
            return candidates;
        }
        let start = text.len() - rest.len();
        let (word, after) = rest.split_at(rest.find(is_blank).unwrap_or(rest.len()));
        let url = word.trim_end_matches(',');
        let (descriptor, after) =
            if url.len() == word.len() { split_at_comma(after) } else { ("", after) };
        candidates.push(Candidate { start, url, descriptor: descriptor.trim() });
        rest = after;
    }
}

/// The text before and after the first comma outside parentheses.
pub(crate) fn split_at_comma(text: &str) -> (&str, &str) {
    let mut depth = 0_u32;
    let is_end = |character| {
        match character {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        character == ',' && depth == 0
    };
    text.split_once(is_end).unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::rewrite;
    use crate::url_ref::marked;

    #[test]
    fn separates_candidates_like_browsers() {
        let rows = [
            ("a.png", "a.png!"),
            ("a.png 1x, b.png 2x", "a.png! 1x, b.png! 2x"),
            (" a.png,b.png ", " a.png,b.png! "), // a comma inside belongs to the URL
            ("a.png, b.png", "a.png!, b.png!"),
            (
                "data:image/png;base64,AA== 1x, a.png 2x",
                "data:image/png;base64,AA==! 1x, a.png! 2x",
            ),
            ("a.png f(1,2) 3w, b.png", "a.png! f(1,2) 3w, b.png!"),
            (", ,", ", ,"),
            ("", ""),
        ];
        for (text, want) in rows {
            let (got, _) = marked(text, |visit| Ok(rewrite("/", text, visit)));
            assert_eq!(got, want, "{text}");
        }
    }
}
