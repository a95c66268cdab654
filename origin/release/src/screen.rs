//! The screen of a simulated browser, 1440 by 900 pixels at a density of 1, and what depends on it:
//! media queries, and the choice from a `srcset`.
//!
//! Absent on purpose: nested conditions, and functions other than sums in `calc()`. Such a query
//! does not match, and such a size is the width of the screen.

use crate::srcset::{list_candidates, split_at_comma};

const WIDTH: f64 = 1_440.0;
const HEIGHT: f64 = 900.0;
const FONT_SIZE: f64 = 16.0;

/// The media features whose value is a word.
const KEYWORDS: [(&str, &str); 5] = [
    ("orientation", "landscape"),
    ("prefers-color-scheme", "light"),
    ("prefers-reduced-motion", "no-preference"),
    ("hover", "hover"),
    ("pointer", "fine"),
];

/// Each unit in pixels, or as a density.
const UNITS: [(&str, f64); 9] = [
    ("", 1.0),
    ("px", 1.0),
    ("em", FONT_SIZE),
    ("rem", FONT_SIZE),
    ("vw", WIDTH / 100.0),
    ("vh", HEIGHT / 100.0),
    ("x", 1.0),
    ("dppx", 1.0),
    ("dpi", 1.0 / 96.0),
];

/// Whether a list of media queries matches. An empty one does.
pub(crate) fn matches_media(queries: &str) -> bool {
    let queries = queries.to_ascii_lowercase();
    queries.split(',').flat_map(|query| query.split(" or ")).any(|query| {
        let query = query.trim().trim_start_matches("only ");
        let matches_all = |terms: &str| terms.split(" and ").all(matches_term);
        query.strip_prefix("not ").map_or_else(|| matches_all(query), |rest| !matches_all(rest))
    })
}

/// `term` is a media type, or a feature in parentheses.
fn matches_term(term: &str) -> bool {
    let term = term.trim();
    let Some(feature) = term.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) else {
        return matches!(term, "" | "all" | "screen");
    };
    let Some((name, value)) = feature.split_once(':') else { return matches_range(feature) };
    let name = name.trim().trim_start_matches("-webkit-");
    if let Some(name) = name.strip_prefix("min-") {
        return matches_range(&format!("{name} >= {value}"));
    }
    if let Some(name) = name.strip_prefix("max-") {
        return matches_range(&format!("{name} <= {value}"));
    }
    KEYWORDS.contains(&(name, value.trim()))
}

/// Evaluates a comparison such as `width >= 40em` or `600px < width <= 900px`.
fn matches_range(range: &str) -> bool {
    let is_operator = |character: char| matches!(character, '<' | '=' | '>');
    let operands = range.split(is_operator).filter(|operand| !operand.is_empty());
    let operators = range.split(|c| !is_operator(c)).filter(|operator| !operator.is_empty());
    let values: Vec<Option<f64>> = operands.map(read_operand).collect();
    let holds = |(pair, operator): (&[Option<f64>], &str)| match *pair {
        [Some(left), Some(right)] if left < right => operator.contains('<'),
        [Some(left), Some(right)] if left > right => operator.contains('>'),
        [Some(_), Some(_)] => operator.contains('='),
        _ => false,
    };
    values.len() > 1 && values.windows(2).zip(operators).all(holds)
}

fn read_operand(text: &str) -> Option<f64> {
    match text.trim().trim_start_matches("device-") {
        "width" => Some(WIDTH),
        "height" => Some(HEIGHT),
        "resolution" | "pixel-ratio" => Some(1.0),
        value => parse_length(value),
    }
}

fn parse_length(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit)?;
    Some(number.parse::<f64>().ok()? * factor)
}

/// The width in pixels that `sizes` gives to an image.
fn find_image_width(sizes: &str) -> f64 {
    let sizes = sizes.to_ascii_lowercase();
    let mut rest = sizes.as_str();
    while !rest.is_empty() {
        let (entry, after) = split_at_comma(rest);
        rest = after;
        let entry = entry.trim();
        let start = entry.find("calc(").or_else(|| entry.rfind([' ', ')']).map(|end| end + 1));
        let (condition, size) = entry.split_at(start.unwrap_or(0));
        if size != "auto" && matches_media(condition) {
            return add_lengths(size).unwrap_or(WIDTH);
        }
    }
    WIDTH
}

/// Evaluates a length, or a sum such as `calc(50vw - 2rem)`.
fn add_lengths(size: &str) -> Option<f64> {
    let sum = size.trim_start_matches("calc(").trim_end_matches(')').replace(" - ", " + -");
    sum.split(" + ").map(|term| parse_length(term.trim())).sum()
}

/// The image that is loaded: the smallest with a density of at least 1, or else the largest.
pub(crate) fn select_image<'t>(src: &'t str, srcset: &'t str, sizes: &str) -> &'t str {
    let width = find_image_width(sizes).max(1.0);
    let mut images = Vec::new();
    let mut has_widths = false;
    for candidate in list_candidates(srcset) {
        let descriptor = candidate.descriptor.split_whitespace().next().unwrap_or("1x");
        let pixels = descriptor.strip_suffix('w').and_then(parse_length);
        has_widths |= pixels.is_some();
        let density = pixels.map(|pixels| pixels / width).or_else(|| parse_length(descriptor));
        images.extend(density.map(|density| (density, candidate.url)));
    }
    if !has_widths && !src.is_empty() {
        images.push((1.0, src));
    }
    images.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    let sharp = images.iter().find(|(density, _)| *density >= 1.0);
    sharp.or(images.last()).map_or("", |(_, url)| url)
}

#[cfg(test)]
mod tests {
    use super::{find_image_width, matches_media};

    #[test]
    fn media_queries_see_a_desktop_screen() {
        let rows = [
            ("", true),
            ("print, ONLY Screen and (min-width:90em)", true),
            ("not all and (max-width: 1439.5px)", true),
            ("(600px < width <= 1440px) and (orientation: landscape)", true),
            ("(width < 1440px) or (-webkit-min-device-pixel-ratio: 2)", false),
            ("(min-resolution: 192dpi)", false),
            ("(min-width: wide)", false),
            ("(\u{e9})", false),
        ];
        for (queries, want) in rows {
            assert_eq!(matches_media(queries), want, "{queries}");
        }
    }

    #[test]
    fn the_first_matching_size_applies() {
        let rows = [
            ("", 1_440.0),
            ("auto, (max-width: 300px) 100vw, 300px", 300.0),
            ("(min-width: 1px) calc(100px + 2rem - 2px), 5px", 130.0),
            ("min(10px, 20px)", 1_440.0),
        ];
        for (sizes, want) in rows {
            assert_eq!(find_image_width(sizes), want, "{sizes}");
        }
    }
}
