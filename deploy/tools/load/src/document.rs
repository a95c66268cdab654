//! What a report says, as text or as an HTML page.
//!
//! # Invariants
//! - Both forms have the same order: the answer, what to do, the evidence, doubts, details.

use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};

use crate::columns::{Align, align_columns};
use crate::page::plot::{Plot, render_chart, render_plots};
use crate::page::{escape_html, render_paragraphs, render_shell, render_table};

/// Max width of a sentence in the terminal.
const MAX_WIDTH: usize = 100;

/// A report for people. In its sentences, backticks enclose code.
#[derive(Debug, Default)]
pub struct Document {
    /// The kind of report, and its input.
    pub title: String,
    /// The result, in one sentence.
    pub answer: String,
    /// What to do.
    pub advice: Vec<String>,
    /// Values with their captions, which only the page shows.
    pub figures: Vec<(String, String)>,
    /// The charts behind the answer, which only the page shows.
    pub plots: Vec<Plot<'static>>,
    /// The evidence.
    pub sections: Vec<Section>,
    /// Only those that this input raises.
    pub doubts: Vec<String>,
    /// Printed with `--details`, and folded away on the page.
    pub details: Vec<Section>,
}

/// A title over sentences, a table or plots. The page omits one that has none of them.
#[derive(Debug, Default)]
pub struct Section {
    /// Its title.
    pub title: String,
    /// Its sentences.
    pub lines: Vec<String>,
    /// The first row is the header.
    pub rows: Vec<Vec<String>>,
    /// Its plots.
    pub plots: Vec<Plot<'static>>,
}

impl Section {
    /// A section of sentences.
    pub fn from_lines(title: &str, lines: Vec<String>) -> Self {
        Self { title: title.to_owned(), lines, ..Self::default() }
    }

    /// A section with a table.
    pub fn from_rows(title: &str, header: &[&str], mut rows: Vec<Vec<String>>) -> Self {
        rows.insert(0, header.iter().map(|name| (*name).to_owned()).collect());
        Self { title: title.to_owned(), rows, ..Self::default() }
    }

    fn has_content(&self) -> bool {
        !self.lines.is_empty() || self.rows.len() > 1
    }

    fn render_text(&self) -> String {
        let mut columns = vec![Align::Left];
        columns.resize(self.rows.first().map_or(0, Vec::len), Align::Right);
        let mut text = format!("\n{}\n{}", self.title, wrap_lines(&self.lines, "  "));
        for row in align_columns(&self.rows, &columns).lines() {
            text += &format!("  {row}\n");
        }
        text
    }

    fn render_html(&self) -> String {
        render_paragraphs(&self.lines) + &render_table(&self.rows) + &render_plots(&self.plots)
    }
}

impl Document {
    /// The text for a terminal, ending with a line break.
    pub fn render_text(&self, shows_details: bool) -> String {
        let mut text = format!("{}\n{}", self.answer, wrap_lines(&self.advice, "  "));
        text.extend(self.sections.iter().map(Section::render_text));
        if !self.doubts.is_empty() {
            text += &format!("\n{}", wrap_lines(&self.doubts, ""));
        }
        if shows_details {
            let details = self.details.iter().filter(|section| section.has_content());
            text.extend(details.map(Section::render_text));
        }
        text
    }

    /// A complete HTML page.
    pub fn render_html(&self) -> String {
        let [title, answer] = [&self.title, &self.answer].map(|text| escape_html(text));
        let mut body = format!(
            "<main><p class=\"subject\"><b>Meridian</b> {title}</p>\
             <h1>{answer}</h1>\n<div class=\"figures\">"
        );
        for (value, caption) in &self.figures {
            body += &format!("<p><b>{}</b>{}</p>", escape_html(value), escape_html(caption));
        }
        body += &format!("</div>\n<div class=\"advice\">{}</div>", render_paragraphs(&self.advice));
        body += &match self.plots.as_slice() {
            [only] => render_chart(only),
            several => render_plots(several),
        };
        let is_shown = |section: &&Section| section.has_content() || !section.plots.is_empty();
        for section in self.sections.iter().filter(is_shown) {
            let title = escape_html(&section.title);
            body += &format!("<section><h2>{title}</h2>\n{}</section>\n", section.render_html());
        }
        body += &format!("<div class=\"doubts\">{}</div>\n", render_paragraphs(&self.doubts));
        for section in self.details.iter().filter(is_shown) {
            let title = escape_html(&section.title);
            let content = section.render_html();
            body += &format!("<details><summary>{title}</summary>{content}</details>\n");
        }
        render_shell(&self.title, &(body + "</main>"))
    }
}

/// Breaks long lines at spaces, except inside a `command`, and indents their rest further.
pub fn wrap_lines(lines: &[String], indent: &str) -> String {
    let hanging = format!("{indent}  ");
    let options = wrap_at_spaces(MAX_WIDTH)
        .word_separator(WordSeparator::Custom(split_words))
        .initial_indent(indent)
        .subsequent_indent(&hanging);
    lines.iter().map(|line| textwrap::fill(line, &options) + "\n").collect()
}

/// Options that never break a word, which may be a URL or a flag.
pub fn wrap_at_spaces<'a>(width: usize) -> Options<'a> {
    Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation)
}

fn split_words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut is_quoted = false;
    let words = line.split_inclusive(move |letter| {
        is_quoted ^= letter == '`';
        letter == ' ' && !is_quoted
    });
    Box::new(words.map(Word::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_of_a_page_is_escaped() {
        let text = || "<x>".to_owned();
        let section = || Section::from_lines("<x>", vec![text()]);
        let document = Document {
            title: text(),
            answer: text(),
            advice: vec![text()],
            figures: vec![(text(), text())],
            plots: Vec::new(),
            sections: vec![section()],
            doubts: vec![text()],
            details: vec![section()],
        };
        let page = document.render_html();
        assert_eq!((page.matches("&lt;x&gt;").count(), page.contains("<x>")), (11, false));
    }

    #[test]
    fn a_command_stays_on_one_line() {
        let start = "a".repeat(95);
        let text = wrap_lines(&[format!("{start} `b c d` e")], "");
        assert_eq!(text, format!("{start}\n  `b c d` e\n"));
    }
}
