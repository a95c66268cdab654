//! Self-contained HTML pages with text, tables and plots, without scripts or external files, for
//! [`crate::document`].
//!
//! # Invariants
//! - Text is always escaped ([`escape_html`]), unless the caller passes markup.
//! - Nothing is cut off: a table that is too wide for a phone becomes a list there.

use crate::page::layout::{MIN_WIDTH, text_width};

pub(crate) mod layout;
pub mod plot;
pub mod scale;

const STYLE: &str = include_str!("page/style.css");

/// A complete page; `body` is markup, `title` is text.
pub(crate) fn render_shell(title: &str, body: &str) -> String {
    let title = escape_html(title);
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\
         <title>{title}</title><style>\n{STYLE}</style></head>\n<body>{body}</body></html>\n"
    )
}

/// A paragraph for each text. Backticks enclose code, which is a block if it has several lines.
pub(crate) fn render_paragraphs(texts: &[String]) -> String {
    let mut markup = String::new();
    for text in texts {
        let mut text = escape_html(text);
        while let [before, code, after] = Vec::from_iter(text.splitn(3, '`'))[..] {
            let class = if code.contains('\n') { " class=\"block\"" } else { "" };
            text = format!("{before}<code{class}>{code}</code>{after}");
        }
        markup += &format!("<p>{text}</p>\n");
    }
    markup
}

/// A table with a header row. The first column holds text, as does one with mostly words or paths.
pub(crate) fn render_table(rows: &[Vec<String>]) -> String {
    let Some((header, rows)) = rows.split_first() else { return String::new() };
    let is_text = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).filter(|cell| !cell.is_empty());
        let is_word = |cell: &&String| cell.starts_with(|c: char| c.is_alphabetic() || c == '/');
        column == 0 || 2 * cells.clone().filter(is_word).count() > cells.count()
    };
    let texts = Vec::from_iter((0..header.len()).map(is_text));
    let class = |column| if texts.get(column) == Some(&true) { " class=\"words\"" } else { "" };
    let names = header.iter().enumerate();
    let names: String = names
        .map(|(index, name)| format!("<th{}>{}</th>", class(index), escape_html(name)))
        .collect();
    let cell = |((index, cell), name): ((usize, &String), &String)| {
        format!(
            "<td{} data-name=\"{}\">{}</td>",
            class(index),
            escape_html(name),
            escape_html(cell)
        )
    };
    let row = |row: &Vec<String>| {
        let cells: String = row.iter().enumerate().zip(header).map(cell).collect();
        format!("<tr>{cells}</tr>\n")
    };
    let body: String = rows.iter().map(row).collect();
    let table_class = if is_wide(header, rows) { " class=\"wide\"" } else { "" };
    format!("<table{table_class}><thead><tr>{names}</tr></thead><tbody>\n{body}</tbody></table>\n")
}

/// Whether a phone is too narrow for a table.
fn is_wide(header: &[String], rows: &[Vec<String>]) -> bool {
    const SPACE: f64 = 10.0;
    // Headers wrap, and most characters of a table are narrower than `text_width` assumes.
    const MAX_WIDTH: f64 = 1.25 * MIN_WIDTH;
    let column = |(index, name): (usize, &String)| {
        let cells = rows.iter().filter_map(|row| row.get(index)).map(String::as_str);
        cells.chain(name.split(' ')).map(text_width).fold(0.0, f64::max) + SPACE
    };
    header.iter().enumerate().map(column).sum::<f64>() > MAX_WIDTH
}

/// Escapes text for HTML. Bidirectional overrides and control characters are replaced with U+FFFD.
pub(crate) fn escape_html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => escaped.push('\u{fffd}'),
            other if other.is_control() && !other.is_whitespace() => escaped.push('\u{fffd}'),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::plot::{Colour, Curve, Plot, render_plots};
    use super::scale::Scale;
    use super::{render_paragraphs, render_shell, render_table};

    #[test]
    fn escapes_text() {
        let points = vec![(0.0, Some(0.0)), (1.0, Some(2.0))];
        let name = "\"b\"&<c>".to_owned();
        let plot = Plot {
            title: "<a>",
            lines: vec![Curve { colour: Colour::HITS, name, points, is_limit: false }],
            x_axis: (Scale::Linear(1.0), |at| format!("<{at}>")),
            y_axis: (Scale::Linear(2.0), |at| at.to_string()),
            marks: vec![(0.5, "<d>".to_owned())],
            dot: Some(((0.5, 1.0), "<e>".to_owned())),
        };
        let rows = [vec!["<f>".to_owned()], vec!["<g>".to_owned()]];
        let words = render_paragraphs(&["<i> `<j>`".to_owned()]);
        let page = render_shell("<h>", &(render_plots(&[plot]) + &render_table(&rows) + &words));
        for letter in ["a", "c", "d", "e", "f", "g", "h", "i", "j", "1"] {
            assert!(page.contains(&format!("&lt;{letter}&gt;")), "{letter} in {page}");
            assert!(!page.contains(&format!("<{letter}>")), "{letter} in {page}");
        }
    }

    #[test]
    fn text_cannot_reorder_or_hide_its_neighbours() {
        assert_eq!(
            super::escape_html("a\u{202e}b\u{0}\tc\u{2067}é"),
            "a\u{fffd}b\u{fffd}\tc\u{fffd}é"
        );
    }

    #[test]
    fn wide_tables_become_lists_on_phones() {
        let rows = |columns| vec![vec!["requests".to_owned(); columns]; 2];
        assert!(render_table(&rows(3)).starts_with("<table><thead>"));
        let wide = render_table(&rows(9));
        assert!(wide.starts_with("<table class=\"wide\">"), "{wide}");
        assert_eq!(wide.matches("data-name=\"requests\"").count(), 9);
    }
}
