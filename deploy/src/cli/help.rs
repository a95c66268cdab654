//! Completes the `--help` texts: examples first, commands grouped by task, pointers to the manual.

use std::ffi::OsString;

use clap::{Command, CommandFactory};
use meridian_config::places::places;

use crate::cli::Cli;
use crate::cli::groups::{GROUPS, find_page};

/// The heading that starts the examples in a command's help.
const EXAMPLES: &str = "Examples:\n";

const PLACES_PER_LINE: usize = 5;

/// The command line with its complete help.
pub(crate) fn build_command() -> Command {
    let root = Cli::command().mut_subcommands(move_examples_first).mut_subcommand("up", |up| {
        append_help(up, &format!("Region codes for --regions:\n{}", list_places().trim_end()))
    });
    let root = root.mut_subcommands(|command| match find_page(command.get_name()) {
        Some(page) => append_help(command, &format!("Manual: meridian help {page}")),
        None => command,
    });
    // clap cannot group subcommands. They stay visible to it, for completions and man pages.
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{}\n{{options}}{{after-help}}",
        list_groups(&root),
        style_heading(&root, "Options"),
    );
    root.help_template(template)
}

/// Rewrites `meridian config help get` to `meridian help config get`. Needed because clap's own
/// `help` subcommand can only be turned off for all levels together.
pub(crate) fn hoist_help(root: &Command, mut arguments: Vec<OsString>) -> Vec<OsString> {
    if let [_, name, word, ..] = arguments.as_mut_slice()
        && word == "help"
        && root.find_subcommand(&*name).is_some_and(Command::has_subcommands)
    {
        std::mem::swap(name, word);
    }
    arguments
}

fn style_heading(root: &Command, title: &str) -> String {
    let style = root.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

fn list_groups(root: &Command) -> String {
    let style = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let groups = GROUPS.iter().map(|group| {
        let lines = group.commands.iter().filter_map(|(name, _)| {
            let about = root.find_subcommand(name)?.get_about()?;
            Some(format!("  {style}{name:<width$}{style:#}  {about}\n"))
        });
        format!("{}\n{}\n", style_heading(root, group.title), lines.collect::<String>())
    });
    groups.collect()
}

fn append_help(command: Command, paragraph: &str) -> Command {
    let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    command.after_help(format!("{help}\n\n{paragraph}").trim_start_matches('\n').to_owned())
}

/// Moves the examples of a command and its subcommands to the beginning of their help.
fn move_examples_first(command: Command) -> Command {
    let command = command.mut_subcommands(move_examples_first);
    let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    match (split_examples(&help), command.get_name()) {
        (Some((examples, rest)), _) => command.before_help(examples).after_help(rest),
        (None, name @ ("edge" | "origin" | "control" | "front")) => {
            let examples = format!("{EXAMPLES}  meridian {name} --config {name}.toml");
            command.before_help(examples)
        }
        (None, name @ "stop") => {
            let examples = format!("{EXAMPLES}  meridian {name}");
            command.before_help(examples)
        }
        (None, _) => command,
    }
}

/// Splits `help` into the paragraph with the examples and the remaining text.
fn split_examples(help: &str) -> Option<(String, String)> {
    let (before, after) = help.split_once(EXAMPLES)?;
    let (examples, after) = after.split_once("\n\n").unwrap_or((after, ""));
    let rest = format!("{before}{after}").trim_end().to_owned();
    Some((format!("{EXAMPLES}{examples}"), rest))
}

/// Lists the region codes with their cities, several per line.
fn list_places() -> String {
    let entries: Vec<String> =
        places().iter().map(|place| format!("{} {:<15}", place.code, place.city)).collect();
    let lines = entries.chunks(PLACES_PER_LINE).map(|line| format!("  {}", line.concat()));
    lines.map(|line| line.trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::{build_command, hoist_help};
    use crate::cli::groups::GROUPS;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let root = build_command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut defined: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|group| group.commands).map(|(name, _)| *name).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined, "update GROUPS in cli/groups.rs");
    }

    #[test]
    fn the_main_help_begins_with_five_commands_for_newcomers() {
        let help = build_command().render_help().to_string();
        let first = help.split("\n\n").nth(2).unwrap();
        let words: Vec<&str> =
            first.lines().filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(words, ["Start", "up", "status", "explain", "purge", "help"], "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
    }

    #[test]
    fn help_also_works_after_a_command_with_subcommands() {
        let rows = [
            ("meridian config help get", "meridian help config get"),
            ("meridian net help", "meridian help net"),
            ("meridian publish help", "meridian publish help"), // a directory
            ("meridian config get help", "meridian config get help"), // a key
        ];
        let split = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (typed, want) in rows {
            assert_eq!(hoist_help(&build_command(), split(typed)), split(want));
        }
    }

    #[test]
    fn each_command_begins_its_help_with_an_example() {
        let mut all = build_command();
        all.build();
        for command in all.get_subcommands_mut() {
            let help = command.render_help().to_string();
            let want = format!("Examples:\n  meridian {}", command.get_name());
            assert!(help.starts_with(&want), "{help}");
        }
    }

    #[test]
    fn the_help_of_up_lists_the_places() {
        let mut all = build_command();
        let help = all.find_subcommand_mut("up").unwrap().render_help().to_string();
        for place in ["fra Frankfurt", "syd Sydney", "gru "] {
            assert!(help.contains(place), "no {place} in {help}");
        }
    }
}
