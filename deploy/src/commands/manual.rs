//! `meridian help`: the help of commands, and the manual that is embedded in the program.
//!
//! - [`page`] the pages and their sections · [`keys`] the entries of the configuration reference
//! - [`search`] full-text search · [`terminal`] and [`inline`] Markdown as text for a terminal
//! - `generated` tests that keep the references of commands, API and metrics up to date

#[cfg(test)]
mod generated;
mod inline;
mod keys;
mod page;
mod search;
mod terminal;
#[cfg(test)]
mod tests;

use clap::Command;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, escape_line, write_result, write_unescaped};
use serde::Serialize;

use crate::cli::help::{build_command, show_all_commands};
use crate::cli::manual::HelpArgs;
use crate::commands::manual::keys::{Key, REFERENCE, find_keys, parse_keys};
use crate::commands::manual::page::{MANUAL, Manual, Page, strip_comments};
use crate::commands::manual::search::{Match, search_manual};
use crate::commands::manual::terminal::Terminal;

/// With more matching keys than this, only their names are printed.
const MAX_FULL_KEYS: usize = 6;

const MAX_SUGGESTIONS: usize = 5;

/// The result of `meridian help`, and its output with `--json`.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Help {
    Command { command: String, text: String },
    Topics { topics: Vec<Topic> },
    Page { topic: &'static str, title: &'static str, markdown: String },
    Keys { keys: Vec<Key>, related: Vec<Match> },
    Search { query: String, results: Vec<Match> },
}

#[derive(Debug, Serialize)]
struct Topic {
    topic: &'static str,
    title: &'static str,
}

/// Prints the help for the words on the command line.
pub(crate) fn print_help(args: &HelpArgs) -> Result<(), CommandError> {
    let help = if args.all {
        let text = show_all_commands(build_command()).render_help().to_string();
        Help::Command { command: String::new(), text }
    } else {
        look_up(MANUAL, &escape_line(&args.words.join(" ")))?
    };
    let terminal = Terminal::detect(MANUAL, list_commands());
    if args.json {
        return write_result(&help, Format::Json, |_| String::new());
    }
    write_unescaped(&render_help(&help, &terminal))
}

fn list_commands() -> Vec<String> {
    build_command().get_subcommands().map(|command| command.get_name().to_owned()).collect()
}

fn look_up(manual: Manual, query: &str) -> Result<Help, CommandError> {
    let lowercase = query.to_lowercase();
    let words: Vec<&str> = lowercase.split_whitespace().collect();
    if let Some(help) = find_command(&words) {
        return Ok(help);
    }
    if words == ["topics"] {
        let pages = manual.list_pages().into_iter();
        let topics = pages.map(|page| Topic { topic: page.topic(), title: page.title() });
        return Ok(Help::Topics { topics: topics.collect() });
    }
    let name = words.join("-");
    let (topic, anchor) = name.split_once('#').unwrap_or((&name, ""));
    if let Some(page) = manual.find_page(topic) {
        return Ok(select_section(manual.find_section_page(page, anchor), anchor));
    }
    let all_keys = manual.find_page(REFERENCE).map(parse_keys).unwrap_or_default();
    let keys = find_keys(&all_keys, &words.join("_"));
    let mut results = search_manual(manual, query);
    // Treat several words as a search, even if they happen to spell a key.
    if !keys.is_empty() && (words.len() == 1 || results.is_empty()) {
        results.retain(|found| !found.topic.starts_with("reference/"));
        results.truncate(3);
        return Ok(Help::Keys { keys, related: results });
    }
    // For a mistyped key or topic, suggest similar names: a search for its parts would match many
    // pages.
    let similar = suggest_names(manual, &all_keys, &name);
    let is_mistyped = words.len() == 1 && name.contains(['.', '/']) && !similar.is_empty();
    if results.is_empty() || is_mistyped {
        let suggestions: String =
            similar.iter().map(|name| format!("\n  meridian help {name}")).collect();
        let lead = if similar.is_empty() { "" } else { "\nDid you mean:" };
        return Err(CommandError::Usage(format!(
            "no command, topic, key or page matches {query:?}{lead}{suggestions}\n\
             `meridian help topics` lists the pages, and `meridian help --all` the commands."
        )));
    }
    Ok(Help::Search { query: query.to_owned(), results })
}

/// The help of a command or subcommand; without words, that of the program.
fn find_command(words: &[&str]) -> Option<Help> {
    let mut root = build_command().bin_name("meridian");
    root.build();
    let found = words.iter().try_fold(&mut root, Command::find_subcommand_mut)?;
    Some(Help::Command { command: words.join(" "), text: found.render_help().to_string() })
}

/// An entire page or, with an anchor, one section and its subsections.
fn select_section(page: &Page, anchor: &str) -> Help {
    // A section may have been renamed since a message or script named it.
    let section = if anchor.is_empty() { None } else { page.find_section(anchor) };
    let markdown = strip_comments(section.unwrap_or(page.text));
    Help::Page { topic: page.topic(), title: page.title(), markdown }
}

/// The commands, topics and keys that are spelled most like `query`.
fn suggest_names(manual: Manual, keys: &[Key], query: &str) -> Vec<String> {
    let topics = manual.pages.iter().flat_map(|page| [page.stem(), page.topic()]);
    let key_names = keys.iter().flat_map(|key| [key.key.as_str(), key.last_part()]);
    let names = list_commands().into_iter().chain(topics.chain(key_names).map(str::to_owned));
    let mut close: Vec<(usize, String)> = names
        .map(|name| (strsim::damerau_levenshtein(&name, query), name))
        .filter(|(distance, _)| *distance <= (query.len() / 3).min(3))
        .collect();
    close.sort();
    close.dedup();
    close.into_iter().take(MAX_SUGGESTIONS).map(|(_, name)| name).collect()
}

fn render_help(help: &Help, terminal: &Terminal) -> String {
    match help {
        Help::Command { text, .. } => text.clone(),
        Help::Topics { topics } => render_topics(topics, terminal),
        Help::Page { topic, markdown, .. } => terminal.render_markdown(topic, markdown),
        Help::Keys { keys, related } if related.is_empty() => render_keys(keys, terminal),
        Help::Keys { keys, related } => {
            let keys = render_keys(keys, terminal);
            format!("{keys}\nSee also:\n{}", render_matches(related, terminal))
        }
        Help::Search { query, results } => {
            format!("Best matches for {query:?}:\n{}", render_matches(results, terminal))
        }
    }
}

fn render_topics(topics: &[Topic], terminal: &Terminal) -> String {
    let mut text =
        "Read a page with `meridian help TOPIC`, or search with any other words.\n".to_owned();
    let find_directory =
        |topic: &Topic| topic.topic.split_once('/').map(|(directory, _)| directory);
    for group in topics.chunk_by(|item, next| find_directory(item) == find_directory(next)) {
        text.push('\n');
        if let Some(directory) = group.first().and_then(find_directory) {
            text += &format!("{directory}/\n");
        }
        for Topic { topic, title } in group {
            text += &format!("  {:<19} {title}\n", terminal.shorten_topic(topic));
        }
    }
    text
}

fn render_keys(keys: &[Key], terminal: &Terminal) -> String {
    if keys.len() > MAX_FULL_KEYS {
        let lines = keys.iter().map(|key| format!("  {:<40}{}\n", key.key, key.files.join(", ")));
        let lines: String = lines.collect();
        return format!("Several keys match. Describe one with `meridian help KEY`:\n{lines}");
    }
    let entries = keys.iter().map(|key| {
        let children: String = key.children.iter().map(|child| format!("- `{child}`\n")).collect();
        let lead = if children.is_empty() { "" } else { "Keys in this table:" };
        let name = &key.key;
        let files = key.files.join(", ");
        let markdown = format!("## {name} ({files})\n\n{}\n\n{lead}\n\n{children}", key.markdown);
        terminal.render_markdown(REFERENCE, &markdown)
    });
    entries.collect::<Vec<_>>().join("\n")
}

fn render_matches(matches: &[Match], terminal: &Terminal) -> String {
    let entries = matches.iter().map(|found| {
        let topic = terminal.shorten_topic(found.topic);
        match &found.section {
            Some(section) => format!(
                "\n  {}: {}\n    meridian help {topic}#{}\n",
                found.title, section.heading, section.anchor
            ),
            None => format!("\n  {}\n    meridian help {topic}\n", found.title),
        }
    });
    entries.collect()
}
