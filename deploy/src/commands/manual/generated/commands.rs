//! Generates `reference/commands.md` from the definition of the command line.

use clap::builder::StyledStr;
use clap::{Arg, Command};

use crate::cli::groups::GROUPS;
use crate::cli::help::{build_command, split_examples};
use crate::commands::manual::generated::markdown::{
    escape_text, format_names, format_sentence, format_table,
};
use crate::commands::manual::page::make_anchor;

const INTRODUCTION: &str = "\
# Command reference

This page is generated from the same definitions as `meridian COMMAND --help`. Every command also accepts
`--help` and `--version`. The *local CDN* is the cluster that `meridian up` runs.

The exit status is 0 on success, 1 on failure, 2 for a usage error and 78 for invalid configuration.

";

/// Options that many commands define as `meridian status` does.
const COMMON_OPTIONS: [&str; 4] = ["dir", "control", "edge", "json"];

pub(super) fn generate_page() -> String {
    let mut root = build_command();
    root.build();
    let mut overview = Vec::new();
    let common = describe_common_options(root.find_subcommand("status").unwrap());
    let mut details = format!(
        "## Common options\n\nEach command lists those of them that it accepts.\n\n{}\n",
        common.concat()
    );
    for group in GROUPS {
        details += &format!("## {}\n\n", group.title);
        let mut links = Vec::new();
        for (name, topic) in group.commands {
            let path = format!("meridian {name}");
            links.push(format!("[`{name}`](#{})", make_anchor(&path)));
            let command = root.find_subcommand_mut(name).unwrap();
            details += &describe_command(command, &path, *topic, &common);
        }
        overview.push([group.title.to_owned(), links.join(", ")]);
    }
    format!("{INTRODUCTION}{}{details}", format_table(["Task", "Commands"], &overview))
}

fn describe_common_options(status: &Command) -> [String; 4] {
    COMMON_OPTIONS.map(|name| {
        describe_argument(status.get_arguments().find(|one| one.get_long() == Some(name)).unwrap())
    })
}

fn describe_command(
    command: &mut Command,
    path: &str,
    topic: Option<&str>,
    common: &[String],
) -> String {
    let mut text = format!("### {path}\n\n{}", format_sentence(&to_text(command.get_about())));
    if let Some(topic) = topic {
        // Link by file name rather than title, so that editing another page does not outdate this
        // one.
        let stem = topic.rsplit('/').next().unwrap();
        text += &format!(" Manual: [{stem}](../{topic}.md).");
    }
    let usage = command.render_usage().to_string();
    let (examples, notes) = split_examples(&to_text(command.get_after_help()));
    text += &format!("\n\n```text\n{}\n```\n\n", format!("{usage}\n\n{examples}").trim_end());
    let arguments = command.get_arguments().filter(|argument| {
        !argument.is_hide_set() && !["help", "version"].contains(&argument.get_id().as_str())
    });
    let (positional, options): (Vec<&Arg>, Vec<&Arg>) =
        arguments.partition(|one| one.is_positional());
    // Compare the descriptions: some commands give an option of the same name another meaning.
    let (shared, own): (Vec<&Arg>, Vec<&Arg>) =
        options.into_iter().partition(|one| common.contains(&describe_argument(one)));
    text.extend(positional.into_iter().chain(own).map(describe_argument));
    if !shared.is_empty() {
        let names = shared.iter().map(|one| format!("--{}", one.get_long().unwrap()));
        text += &format!("- [Common options](#common-options): {}.\n", format_names(names));
    }
    text = format!("{}\n\n", text.trim_end());
    for paragraph in
        notes.split("\n\n").filter(|one| !one.is_empty() && !one.starts_with("Manual:"))
    {
        let is_preformatted = paragraph.lines().any(|line| line.starts_with("  "));
        text += &match is_preformatted {
            true => format!("```text\n{paragraph}\n```\n\n"),
            false => format!("{}\n\n", escape_text(paragraph)),
        };
    }
    for subcommand in command.get_subcommands_mut() {
        let path = format!("{path} {}", subcommand.get_name());
        text += &describe_command(subcommand, &path, None, common);
    }
    text
}

fn describe_argument(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let help = format_sentence(&to_text(argument.get_help()));
    let mut text = format!("- {short}`{argument}`: {help}");
    let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy());
    let takes_value = argument.get_action().takes_values();
    let has_default = takes_value && !argument.is_hide_default_value_set();
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    let values = if takes_value { argument.get_possible_values() } else { Vec::new() };
    let (described, plain): (Vec<_>, Vec<_>) =
        values.iter().partition(|one| one.get_help().is_some());
    let notes = [
        ("Values", format_names(plain.iter().map(|value| value.get_name()))),
        ("Default", format_names(defaults.filter(|_| has_default))),
        ("Environment", format_names(argument.get_env().map(|name| name.to_string_lossy()))),
        ("Alias", format_names(aliases.iter().map(|alias| format!("--{alias}")))),
    ];
    for (label, note) in notes.iter().filter(|(_, note)| !note.is_empty()) {
        text += &format!(" {label}: {note}.");
    }
    for value in described {
        let help = format_sentence(&to_text(value.get_help()));
        text += &format!("\n  - `{}`: {help}", value.get_name());
    }
    text + "\n"
}

fn to_text(help: Option<&StyledStr>) -> String {
    help.map(ToString::to_string).unwrap_or_default()
}
