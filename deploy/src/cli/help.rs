//! Completes the `--help` texts: commands grouped by task, pointers to the manual, examples last.
//! Also suggests commands for the words that other programs use.

use std::ffi::OsString;

use clap::{Command, CommandFactory};
use meridian_config::places::places;

use crate::cli::Cli;
use crate::cli::groups::{GROUPS, MAIN_USES, find_page};

/// The heading that starts the examples in a command's help.
const EXAMPLES: &str = "Examples:\n";

/// The start of the main help, as a template of clap.
const INTRODUCTION: &str = "{about}\n\n{usage-heading} {usage}\n\n";

const MORE: &str =
    "`meridian help --all` lists all commands; `meridian help WORDS` searches the manual.";

const PLACES_PER_LINE: usize = 5;

/// Commands of other programs: what people type, what it does, and the command for that.
const EQUIVALENTS: &[(&[&str], &str, &str)] = &[
    (&["start", "run", "serve", "dev"], "run a CDN on this machine", "up"),
    (&["down", "quit", "shutdown", "kill", "-s stop", "-s quit"], "stop the local CDN", "stop"),
    (&["restart", "-s reload", "config reload"], "apply a changed configuration", "reload"),
    (
        &["validate", "test", "configtest", "lint", "-t", "config check", "config validate"],
        "validate a configuration file",
        "check FILE",
    ),
    (
        &["cache clear", "cache flush", "cache purge", "clear", "clear-cache", "flush"],
        "clear the whole cache",
        "purge --all",
    ),
    (&["invalidate", "ban"], "remove a URL from the cache", "purge URL"),
    (&["cache warm", "warm", "prefetch", "preload"], "warm the cache", "seed URL"),
    (&["cache", "inspect", "debug", "why"], "see whether a URL is cached", "explain URL"),
    (&["ps", "stats", "health", "info"], "see the nodes and their hit ratios", "status"),
    (&["tail"], "watch requests", "traffic tail"),
    (&["top"], "list the top URLs", "traffic top"),
    (&["deploy"], "deploy a static site", "publish DIR"),
    (&["bench", "benchmark", "load run"], "run a load test", "load"),
    (&["dashboard", "ui"], "open the web console", "open --console"),
    (&["sites", "site ls"], "list the sites", "site list"),
    (&["site create"], "add a site", "site add NAME HOST --origin URL"),
    (&["site show"], "print a site", "site get NAME"),
    (&["site update", "site apply"], "change a site", "site put NAME FILE"),
    (&["site delete", "site rm"], "remove a site", "site remove NAME"),
    (&["-v"], "print the version", "version"),
];

/// The command line with its complete help.
pub(crate) fn build_command() -> Command {
    let root = Cli::command().mut_subcommands(complete_examples).mut_subcommand("up", |up| {
        append_help(up, &format!("Region codes for --regions:\n{}", list_places().trim_end()))
    });
    let root = root.mut_subcommands(|command| match find_page(command.get_name()) {
        Some(page) => append_help(command, &format!("Manual: meridian help {page}")),
        None => command,
    });
    let root = move_examples_last(root);
    let groups = MAIN_USES.iter().map(|(title, names)| list_commands(&root, title, names));
    let template = format!("{INTRODUCTION}{}{MORE}", groups.collect::<String>());
    root.help_template(template)
}

/// Makes the help of `root` list every command, its options and examples.
pub(crate) fn show_all_commands(root: Command) -> Command {
    let groups = GROUPS.iter().map(|group| {
        let names: Vec<&str> = group.commands.iter().map(|(name, _)| *name).collect();
        list_commands(&root, group.title, &names)
    });
    let template = format!(
        "{INTRODUCTION}{}{}\n{{options}}{{after-help}}",
        groups.collect::<String>(),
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

/// Names the right command if `arguments` start with a command of another program.
pub(crate) fn suggest_command(arguments: &[OsString]) -> Option<String> {
    let starts_with = |typed: &str| {
        let mut arguments = arguments.iter().skip(1);
        typed.split(' ').all(|word| arguments.next().is_some_and(|argument| argument == word))
    };
    EQUIVALENTS.iter().find_map(|(spellings, purpose, command)| {
        let typed = spellings.iter().find(|typed| starts_with(typed))?;
        Some(format!("there is no command `{typed}`; to {purpose}, use `meridian {command}`"))
    })
}

fn style_heading(root: &Command, title: &str) -> String {
    let style = root.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

/// clap cannot group subcommands. They all stay visible to it, for completions and man pages.
fn list_commands(root: &Command, title: &str, names: &[&str]) -> String {
    let style = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let lines = names.iter().filter_map(|name| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(format!("  {style}{name:<width$}{style:#}  {about}\n"))
    });
    format!("{}\n{}\n", style_heading(root, title), lines.collect::<String>())
}

fn append_help(command: Command, paragraph: &str) -> Command {
    let help = read_after_help(&command);
    command.after_help(format!("{help}\n\n{paragraph}").trim_start_matches('\n').to_owned())
}

fn read_after_help(command: &Command) -> String {
    command.get_after_help().map(ToString::to_string).unwrap_or_default()
}

/// Adds examples to the commands that share their arguments, and so their text, with others. A
/// subcommand without examples gets those of its parent that use it.
fn complete_examples(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let (examples, _) = split_examples(&read_after_help(&command));
    match name.as_str() {
        "origin" | "control" | "front" => {
            append_help(command, &format!("{EXAMPLES}  meridian {name} --config {name}.toml"))
        }
        "stop" if examples.is_empty() => {
            append_help(command, &format!("{EXAMPLES}  meridian stop"))
        }
        _ => command.mut_subcommands(|subcommand| {
            if read_after_help(&subcommand).contains(EXAMPLES) {
                return subcommand;
            }
            let path = ["meridian", name.as_str(), subcommand.get_name()];
            let lines = examples.lines().filter(|line| line.split_whitespace().take(3).eq(path));
            let paragraph = format!("{EXAMPLES}{}", lines.collect::<Vec<_>>().join("\n"));
            append_help(subcommand, &paragraph)
        }),
    }
}

/// Moves the examples of a command and its subcommands to the end of their help.
fn move_examples_last(command: Command) -> Command {
    let (examples, notes) = split_examples(&read_after_help(&command));
    let help = format!("{notes}\n\n{examples}").trim_matches('\n').to_owned();
    command.mut_subcommands(move_examples_last).after_help(help)
}

/// Splits `help` into its examples and the remaining text. The examples continue while paragraphs
/// contain a command line.
pub(crate) fn split_examples(help: &str) -> (String, String) {
    let mut examples = Vec::new();
    let mut notes = Vec::new();
    for paragraph in help.split("\n\n") {
        let has_command = paragraph.lines().any(|line| line.starts_with("  meridian "));
        if paragraph.starts_with(EXAMPLES) || (has_command && !examples.is_empty()) {
            examples.push(paragraph);
        } else {
            notes.push(paragraph);
        }
    }
    (examples.join("\n\n"), notes.join("\n\n"))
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

    use clap::{Command, Parser};

    use super::{
        EQUIVALENTS, build_command, hoist_help, read_after_help, show_all_commands, split_examples,
        suggest_command,
    };
    use crate::cli::Cli;
    use crate::cli::groups::{GROUPS, MAIN_USES};

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let root = build_command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut defined: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|group| group.commands).map(|(name, _)| *name).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined, "update GROUPS in cli/groups.rs");
    }

    #[test]
    fn the_main_help_fits_one_screen() {
        let help = build_command().render_help().to_string();
        for name in MAIN_USES.iter().flat_map(|(_, names)| *names) {
            assert!(help.contains(&format!("\n  {name} ")), "no {name} in {help}");
        }
        assert!(help.lines().count() <= 24 && help.contains("help --all"), "{help}");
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

    /// Splits a line like a shell, up to a redirection, a pipe or the comment after two spaces.
    fn split_words(line: &str) -> Vec<String> {
        let mut words = vec![String::new()];
        let mut quote = None;
        for c in line.split("  ").next().unwrap().chars() {
            match (quote, c) {
                (None, '<' | '>' | '|') => break,
                (None, ' ') => words.push(String::new()),
                (None, '\'' | '"') => quote = Some(c),
                (Some(open), _) if open == c => quote = None,
                _ => words.last_mut().unwrap().push(c),
            }
        }
        words.retain(|word| !word.is_empty());
        words
    }

    fn check_help(command: &mut Command, path: &str) {
        let help = command.render_help().to_string();
        let flatten = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let about = command.get_about().unwrap().to_string();
        assert!(flatten(&help).starts_with(&about), "{path}: {help}");
        let (examples, _) = split_examples(&read_after_help(command));
        assert!(flatten(&help).ends_with(&flatten(&examples)), "{path}: {help}");
        assert!(examples.contains(path), "{path} has no example");
        for line in examples.replace("\\\n    ", "").lines().filter(|line| line.starts_with("  ")) {
            let words = split_words(&line[line.find("meridian ").unwrap()..]);
            if let Err(error) = Cli::try_parse_from(words) {
                panic!("{line}: {error}");
            }
        }
        for subcommand in command.get_subcommands_mut() {
            let path = format!("{path} {}", subcommand.get_name());
            check_help(subcommand, &path);
        }
    }

    #[test]
    fn each_help_begins_with_the_purpose_and_ends_with_valid_examples() {
        let mut root = show_all_commands(build_command());
        root.build();
        check_help(&mut root, "meridian");
    }

    #[test]
    fn suggests_valid_commands_for_unknown_ones() {
        let root = build_command();
        for (spellings, _, command) in EQUIVALENTS {
            let valid =
                format!("meridian {command}").replace("URL", "http://a.example").to_lowercase();
            assert!(Cli::try_parse_from(split_words(&valid)).is_ok(), "{valid}");
            for typed in *spellings {
                let found = typed.split(' ').try_fold(&root, Command::find_subcommand);
                assert!(found.is_none(), "{typed} is a command");
                let line = format!("meridian {typed} more");
                let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
                let suggestion = suggest_command(&arguments).unwrap();
                assert!(suggestion.ends_with(&format!("`meridian {command}`")), "{suggestion}");
            }
        }
        assert_eq!(suggest_command(&["meridian".into(), "site".into()]), None);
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
