//! `srcset`: alternative images (HTML §4.8.4.2.1), parsed like in browsers.

use crate::url_ref::{Edits, UrlRef, UrlRole, Visitor};

/// Passes the URL of each candidate to `visit`.
pub(crate) fn rewrite(base: &str, text: &str, visit: &mut Visitor<'_>) -> Option<String> {
    let mut edits = Edits::default();
    let is_blank = |character: char| character.is_ascii_whitespace();
    let mut offset = 0;
    loop {
        let rest = text.get(offset..).unwrap_or_default();
        let start =
            offset + rest.len() - rest.trim_start_matches(|c| is_blank(c) || c == ',').len();
        let rest = text.get(start..).unwrap_or_default();
        if rest.is_empty() {
            return edits.apply(text);
        }
        let word = rest.split(is_blank).next().unwrap_or_default();
        let url = word.trim_end_matches(',');
        if let Some(replacement) = visit(UrlRef { base, url, role: UrlRole::Load }) {
            edits.replace(start..start + url.len(), replacement.url);
        }
        offset = start + word.len();
        if url.len() == word.len() {
            // Skips the descriptor, up to the next comma outside parentheses.
            let mut depth = 0_u32;
            let tail = text.get(offset..).unwrap_or_default();
            let end = tail.find(|character| {
                match character {
                    '(' => depth += 1,
                    ')' => depth = depth.saturating_sub(1),
                    _ => {}
                }
                character == ',' && depth == 0
            });
            offset += end.unwrap_or(tail.len());
        }
    }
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
