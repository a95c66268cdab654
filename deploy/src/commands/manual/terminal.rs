//! Renders the Markdown of the manual as text for a terminal.

use console::{Term, style};
use meridian_load::document::wrap_at_spaces;

use crate::commands::manual::inline::{NO_BREAK, render_inline};
use crate::commands::manual::page::{Manual, is_fence, parse_heading};

/// Max line width: longer lines are hard to read, even in a wide terminal.
const MAX_WIDTH: usize = 100;

/// Renders pages for a terminal of a given width.
pub(super) struct Terminal {
    pub(super) manual: Manual,
    /// The names of commands, which hide the topics of the same name.
    pub(super) commands: Vec<String>,
    pub(super) width: usize,
    pub(super) has_styles: bool,
}

impl Terminal {
    /// Detects the width and the color support of standard output.
    pub(super) fn detect(manual: Manual, commands: Vec<String>) -> Self {
        let columns = Term::stdout().size_checked().map(|(_, columns)| usize::from(columns));
        let width = columns.unwrap_or(MAX_WIDTH).clamp(40, MAX_WIDTH);
        Self { manual, commands, width, has_styles: console::colors_enabled() }
    }

    /// The shortest name by which `meridian help` finds a page.
    pub(super) fn shorten_topic<'t>(&self, topic: &'t str) -> &'t str {
        let stem = topic.rsplit('/').next().unwrap_or(topic);
        if self.commands.iter().any(|command| command == stem) { topic } else { stem }
    }

    /// Renders all or part of the page `topic`. `markdown` must have its HTML comments stripped.
    pub(super) fn render_markdown(&self, topic: &str, markdown: &str) -> String {
        let render_text = |text: &str| render_inline(text, &|link| self.describe_link(topic, link));
        let mut text = String::new();
        let mut lines = markdown.lines().peekable();
        while let Some(line) = lines.next() {
            if line.trim().is_empty() {
                end_block(&mut text);
            } else if is_fence(line) {
                end_block(&mut text);
                for code in lines.by_ref().take_while(|line| !is_fence(line)) {
                    text += format!("    {code}").trim_end();
                    text.push('\n');
                }
                end_block(&mut text);
                // Separate adjacent code blocks, or a file and the commands after it would look
                // like one block.
                if lines.clone().find(|line| !line.trim().is_empty()).is_some_and(is_fence) {
                    text += "  --\n";
                }
            } else if let Some((level, heading)) = parse_heading(line) {
                text += &self.render_heading(level, &render_text(heading).replace('`', ""));
                end_block(&mut text);
            } else if is_table_row(line) {
                let more = std::iter::from_fn(|| lines.next_if(|line| is_table_row(line)));
                let rows = [line].into_iter().chain(more.skip(1)); // without the row of dashes
                let cells = |row| split_cells(row).iter().map(|cell| render_text(cell)).collect();
                text += &self.render_table(&rows.map(cells).collect::<Vec<Vec<String>>>());
            } else {
                let (marker, first) = line.split_at(measure_marker(line));
                let more = std::iter::from_fn(|| lines.next_if(|line| is_continuation(line)));
                let paragraph: Vec<&str> = [first].into_iter().chain(more).map(str::trim).collect();
                text += &self.wrap_text(marker, &render_text(&paragraph.join(" ")));
            }
        }
        format!("{}\n", text.trim_end().replace(NO_BREAK, " "))
    }

    /// The text to append to a link's label: the URL, or the command that prints the target.
    fn describe_link(&self, topic: &str, target: &str) -> String {
        if target.contains("://") {
            return format!(" <{target}>");
        }
        let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
        let name = if file.is_empty() { topic } else { file.rsplit('/').next().unwrap_or(file) };
        let Some(page) = self.manual.find_page(name) else { return String::new() };
        let topic = self.shorten_topic(page.topic());
        format!(" (meridian{NO_BREAK}help{NO_BREAK}{topic}{anchor})")
    }

    fn render_heading(&self, level: usize, heading: &str) -> String {
        let rule = match level {
            1 => "=",
            2 => "-",
            _ => ".",
        };
        let rule = rule.repeat(count_columns(heading).min(self.width));
        format!("{}\n{rule}\n", style(heading).bold().force_styling(self.has_styles))
    }

    /// Renders a table with aligned columns. The last column wraps; if it would be too narrow, each
    /// row becomes a list.
    fn render_table(&self, rows: &[Vec<String>]) -> String {
        let Some((header, body)) = rows.split_first() else { return String::new() };
        let measure_column = |column: usize| {
            let cells = rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| count_columns(cell)).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..header.len()).map(measure_column).collect();
        let Some((last, others)) = widths.split_last() else { return String::new() };
        let indent: usize = others.iter().map(|width| width + 2).sum();
        if indent + (*last).min(self.width * 2 / 5) > self.width {
            return body.iter().map(|row| self.render_record(header, row)).collect();
        }
        let rule = others.iter().copied().chain([(*last).min(self.width - indent)]);
        let rule: Vec<String> = rule.map(|width| "-".repeat(width)).collect();
        let lines = [header, &rule].into_iter().chain(body).map(|row| {
            let cells = row.iter().zip(others).map(|(cell, &width)| format!("{cell:<width$}  "));
            let last = row.get(others.len()).map_or("", String::as_str);
            self.wrap_text(&cells.collect::<String>(), last)
        });
        lines.collect()
    }

    fn render_record(&self, header: &[String], row: &[String]) -> String {
        let cells = header.iter().zip(row).enumerate().filter(|(_, (_, cell))| !cell.is_empty());
        let lines = cells.map(|(column, (title, cell))| {
            let marker = if column == 0 { "- " } else { "  " };
            let colon = if title.is_empty() { "" } else { ": " };
            self.wrap_text(marker, &format!("{title}{colon}{cell}"))
        });
        lines.collect()
    }

    /// Starts the first line with `prefix`, and indents the others to match.
    fn wrap_text(&self, prefix: &str, text: &str) -> String {
        let indent = count_columns(prefix);
        let lines = textwrap::wrap(text.trim(), wrap_at_spaces(self.width.saturating_sub(indent)));
        let wrapped = format!("{prefix}{}", lines.join(&format!("\n{:indent$}", "")));
        format!("{}\n", wrapped.trim_end())
    }
}

fn count_columns(text: &str) -> usize {
    text.chars().count()
}

/// Ends the text with exactly one empty line.
fn end_block(text: &mut String) {
    if !text.is_empty() && !text.ends_with("\n\n") {
        text.push('\n');
    }
}

fn is_table_row(line: &str) -> bool {
    line.trim_start().starts_with('|')
}

fn split_cells(row: &str) -> Vec<String> {
    let row = row.trim().replace("\\|", "\0");
    let cells = row.strip_prefix('|').unwrap_or(&row).split_terminator('|');
    cells.map(|cell| cell.trim().replace('\0', "|")).collect()
}

/// The length of the indentation and of the list or quote marker, if any.
fn measure_marker(line: &str) -> usize {
    let text = line.trim_start();
    let is_marker = |word: &&str| match word.strip_suffix('.') {
        Some(number) => number.len() < 3 && number.parse::<u8>().is_ok(),
        None => matches!(*word, "-" | "*" | ">"),
    };
    let marker = text.split_once(' ').map(|(word, _)| word).filter(is_marker);
    line.len() - text.len() + marker.map_or(0, |marker| marker.len() + 1)
}

/// Whether a line continues the paragraph or list item before it.
fn is_continuation(line: &str) -> bool {
    let text = line.trim();
    let starts_block = is_fence(text) || is_table_row(text) || parse_heading(line).is_some();
    !text.is_empty() && !starts_block && measure_marker(text) == 0
}
