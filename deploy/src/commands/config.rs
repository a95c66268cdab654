//! `meridian config`: reads and writes configuration registers.
//!
//! `config put` accepts the output of `config get`: only the value goes to standard output.

mod assign;
mod example;

use std::io::{self, Read};
use std::path::Path;

use meridian_config::parse_limits::check_parse_limits;
use meridian_config::text::{read_all_text, read_text_file, typography_hint};
use meridian_config::violation::describe_toml_error;
use meridian_control_wire::register::{Conflict, Conflicts, NewValue, Register};
use meridian_report::client::encode_query;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::registers::{
    MAX_FILE_SIZE, TaggedRegister, fetch_ap_etag, fetch_effective, parse_register, register_path,
    write_register,
};
use meridian_support::running_site::{check_register, find_running_site};
use meridian_support::runtime::runtime;
use meridian_support::site_home::Home;
use meridian_support::site_loss::check_change;
use meridian_support::table::Table;
use meridian_support::target::Target;
use serde_json::{Value, json};

use crate::cli::config::{
    ConfigArgs, ConfigCommand, ConfigConflictsArgs, ConfigGetArgs, ConfigPutArgs,
    ConfigResolveArgs, ConfigSetArgs,
};
use crate::commands::config::assign::assign_field;
use crate::commands::config::example::print_example;

/// Runs the command.
pub(crate) fn run_config(args: &ConfigArgs) -> Result<(), CommandError> {
    match &args.command {
        ConfigCommand::Get(args) => run_get(args),
        ConfigCommand::Put(args) => run_put(args),
        ConfigCommand::Set(args) => run_set(args),
        ConfigCommand::Conflicts(args) => list_conflicts(args),
        ConfigCommand::Resolve(args) => resolve_conflict(args),
        ConfigCommand::Example(args) => print_example(args.role),
    }
}

fn run_get(args: &ConfigGetArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    let format = Format::from_flag(args.target.json);
    let runtime = runtime(1)?;
    let read = runtime.block_on(target.control.get_with_etag(&register_path(&args.key)));
    if read.as_ref().is_err_and(ClientError::is_not_found)
        && let Some((edge, site)) =
            runtime.block_on(find_running_site(&target, &args.key, false))?
    {
        print_notice(&format!("from the configuration file of {edge}"));
        let found = json!({"key": args.key, "value": site, "edge": edge});
        return write_result(&found, format, |_| format!("{site:#}"));
    }
    let (register, etag) = read?;
    let found = parse_register(register, etag)?;
    if let (Format::Text, Some(etag)) = (format, &found.etag) {
        print_notice(&format!("etag {etag}"));
    }
    write_result(&found, format, |found| format_value(&found.register))
}

fn run_put(args: &ConfigPutArgs) -> Result<(), CommandError> {
    let value = read_value(&args.value, io::stdin())?;
    let target = Target::find(&args.target)?;
    let written = runtime(1)?.block_on(async {
        let home = Home::check(&target, &args.key).await?;
        if !args.force {
            check_register(&target, &args.key, &value).await?;
            check_change(&target, &args.key, Some(&value), false).await?;
        }
        let mut etag = args.if_match.clone();
        if etag.is_none() {
            home.store_initial(&value).await?;
            etag = fetch_ap_etag(&target.control, &args.key).await?;
        }
        write_register(&target.control, &args.key, &value, etag.as_deref()).await
    })?;
    write_result(&written, Format::from_flag(args.target.json), |written| {
        format_written(&args.key, written)
    })
}

fn format_written(key: &str, written: &TaggedRegister) -> String {
    let etag = written.etag.as_ref().map(|etag| format!(", etag {etag}")).unwrap_or_default();
    format!("wrote {key}{etag}")
}

/// Changes fields of a value, without overwriting concurrent changes.
fn run_set(args: &ConfigSetArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let written = runtime(1)?.block_on(async {
        let home = Home::check(&target, &args.key).await?;
        let (mut value, etag) = fetch_effective(&target, &args.key).await?;
        for change in &args.changes {
            assign_field(&mut value, change).map_err(CommandError::Usage)?;
        }
        if !args.force {
            check_register(&target, &args.key, &value).await?;
            check_change(&target, &args.key, Some(&value), false).await?;
        }
        let etag = home.store_initial(&value).await?.or(etag);
        write_register(&target.control, &args.key, &value, etag.as_deref()).await
    })?;
    write_result(&written, Format::from_flag(args.target.json), |written| {
        format_written(&args.key, written)
    })
}

fn list_conflicts(args: &ConfigConflictsArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    let found: Conflicts = runtime(1)?.block_on(target.control.get("/v1/conflicts"))?;
    write_result(&found, Format::from_flag(args.target.json), format_conflicts)
}

/// A line for each conflicting value, and for each purge whose idempotency key was used twice.
fn format_conflicts(found: &Conflicts) -> String {
    if found.conflicts.is_empty() {
        return "No conflicts.".to_owned();
    }
    let mut table = Table::default()
        .text_col("key")
        .text_col("written by")
        .text_col("at replica")
        .text_col("when")
        .text_col("value");
    for conflict in &found.conflicts {
        match conflict {
            Conflict::Siblings { register, .. } => {
                for sibling in &register.siblings {
                    let value = sibling.value.as_ref();
                    let value = value.map_or("(removed)".to_owned(), Value::to_string);
                    let [key, by, replica, at] =
                        [&register.key, &sibling.by, &sibling.replica, &sibling.at]
                            .map(String::clone);
                    table.add_row([key, by, replica, at, value]);
                }
            }
            Conflict::IdempotencyMismatch { key, purges, at } => {
                for purge in purges {
                    let by = purge.by.clone().unwrap_or_else(|| "-".to_owned());
                    let selectors = purge.selectors.as_ref();
                    let what = selectors.map_or("-".to_owned(), |all| json!(all).to_string());
                    let what = format!("purge {what}");
                    let key = format!("Idempotency-Key {key}");
                    table.add_row([key, by, "-".to_owned(), at.clone(), what]);
                }
            }
        }
    }
    format!("{table}\nChoose with `meridian config resolve KEY VALUE`.")
}

fn resolve_conflict(args: &ConfigResolveArgs) -> Result<(), CommandError> {
    let value = read_value(&args.value, io::stdin())?;
    let target = Target::find(&args.target)?;
    let path = format!("/v1/conflicts/{}/resolve", encode_query(&args.key));
    let runtime = runtime(1)?;
    if !args.force {
        runtime.block_on(check_change(&target, &args.key, Some(&value), false))?;
    }
    let written: Register = runtime.block_on(target.control.post(&path, &NewValue { value }))?;
    write_result(&written, Format::from_flag(args.target.json), |_| {
        format!("resolved {}", args.key)
    })
}

/// Formats the value, or the entire register if it has conflicting values.
fn format_value(register: &Register) -> String {
    match register {
        Register::Single(register) => format!("{:#}", register.value),
        Register::Conflict(register) => format!("{:#}", json!(register)),
    }
}

/// The value from the command line: JSON, `@FILE`, or `-` for standard input.
fn read_value(value: &str, input: impl Read + Send) -> Result<Value, CommandError> {
    let invalid = |source: &str, rule: String| CommandError::Usage(format!("{source}: {rule}"));
    let json = |source: &str, text: &str| {
        serde_json::from_str(text).map_err(|error| {
            let hint = typography_hint(text, error.line());
            invalid(source, format!("is not valid JSON: {error}{hint}"))
        })
    };
    if value == "-" {
        let text = read_all_text(input, MAX_FILE_SIZE);
        let text = text.map_err(|error| invalid("standard input", error.to_string()))?;
        check_parse_limits(&text).map_err(|rule| invalid("standard input", rule))?;
        return json("standard input", &text);
    }
    let Some(file) = value.strip_prefix('@') else {
        return serde_json::from_str(value).map_err(|error| {
            let rule = "is not valid JSON (put text in double quotes, or @ before a file name)";
            let is_structured = value.contains(['{', '[']); // not echoed, since it may contain secrets
            invalid(if is_structured { "the value" } else { value }, format!("{rule}: {error}"))
        });
    };
    let text = read_text_file(Path::new(file), MAX_FILE_SIZE)
        .map_err(|error| invalid(file, error.to_string()))?;
    check_parse_limits(&text).map_err(|rule| invalid(file, rule))?;
    if Path::new(file).extension().is_some_and(|end| end.eq_ignore_ascii_case("toml")) {
        return toml::from_str(&text)
            .map_err(|error| invalid(file, describe_toml_error(&text, &error)));
    }
    json(file, &text)
}

#[cfg(test)]
mod tests {
    use std::io;

    use meridian_control_wire::register::Conflicts;
    use meridian_report::client::Client;
    use meridian_support::registers::{
        fetch_ap_etag, parse_register, register_path, write_register,
    };
    use serde_json::{Value, json};

    use super::{format_conflicts, format_value, read_value};
    use crate::scripted::{Reaction, Scripted};

    #[test]
    fn reads_values_from_arguments_files_and_stdin() {
        let home = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let file = home.path().join(name);
            std::fs::write(&file, text).unwrap();
            format!("@{}", file.display())
        };
        let rows = [
            ("7".to_owned(), json!(7)),
            ("\"a\"".to_owned(), json!("a")),
            ("-".to_owned(), json!([1])),
            (file("a.json", "{\"b\":null}"), json!({"b": null})),
            (file("a.toml", "b = \"1s\"\n[[c]]\nd = 1"), json!({"b": "1s", "c": [{"d": 1}]})),
            (file("b.json", "\u{feff}{\r\n\"b\": null}\r\n"), json!({"b": null})),
            (file("B.TOML", "\u{feff}b = \"1s\"\r\n"), json!({"b": "1s"})),
        ];
        for (text, want) in rows {
            assert_eq!(read_value(&text, "\u{feff}[1]".as_bytes()).unwrap(), want, "{text}");
        }
        let bad = [
            "a".to_owned(),
            "-".to_owned(),
            "@/no/such/file".to_owned(),
            file("b.json", "b = 1"),
            file("b.toml", "{"),
        ];
        for text in bad {
            let error = read_value(&text, io::empty()).unwrap_err();
            assert_eq!(error.exit_code(), 2.into(), "{text}: {error}");
        }
    }

    /// The answer of a replica for a register with two values.
    fn siblings() -> Value {
        json!({"key": "a", "position": "01", "siblings": [
            {"value": 1, "by": "ann", "replica": "control-1", "at": "T1"},
            {"removed": true, "by": "bob", "replica": "control-2", "at": "T2"}]})
    }

    #[test]
    fn get_prints_what_put_accepts() {
        let register = json!({"key": "a", "value": {"b": 1}, "position": "01"});
        let found = parse_register(register, Some("\"1\"".to_owned())).unwrap();
        assert_eq!(format_value(&found.register), "{\n  \"b\": 1\n}");
        assert_eq!(json!(found)["etag"], "\"1\"");
        let several = parse_register(siblings(), None).unwrap();
        assert!(format_value(&several.register).contains("siblings"));
        assert!(parse_register(json!({"key": "a", "vlaue": 1, "position": "01"}), None).is_err());
        assert_eq!(register_path("site/a b?"), "/v1/config/site/a%20b%3F");
    }

    #[tokio::test]
    async fn names_the_replaced_value_only_in_ap_mode() {
        let register = json!({"key": "a", "value": 1, "position": "02"});
        let missing = json!({"code": "not_found", "detail": "there is no register a"});
        let reactions = [
            Reaction::Answer(200, "etag: \"2\"\r\n", register.clone()),
            Reaction::Answer(200, "etag: \"AQ_x\"\r\n", register),
            Reaction::Answer(404, "", missing),
            Reaction::Answer(200, "", siblings()),
        ];
        let control = Scripted::start(reactions).await;
        let client = Client::new(control.url(), None).unwrap();
        assert_eq!(
            fetch_ap_etag(&client, "a").await.unwrap(),
            None,
            "one order: the last one counts"
        );
        assert_eq!(fetch_ap_etag(&client, "a").await.unwrap().as_deref(), Some("\"AQ_x\""));
        assert_eq!(fetch_ap_etag(&client, "a").await.unwrap(), None);
        let error = fetch_ap_etag(&client, "a").await.unwrap_err().to_string();
        assert!(error.contains("config resolve a"), "{error}");
    }

    #[test]
    fn shows_conflicts_with_values_and_authors() {
        let mut register = siblings();
        register["kind"] = json!("siblings");
        register["etag"] = json!("\"1\"");
        let mismatch = json!({"kind": "idempotency_mismatch", "key": "00ff", "at": "T3", "purges": [
            {"id": "k", "selectors": [{"tag": "x"}], "by": "ci"}]});
        let found = json!({"conflicts": [register, mismatch]});
        let table = format_conflicts(&serde_json::from_value(found).unwrap());
        for want in ["ann", "bob", "(removed)", "00ff", "\"x\"", "config resolve"] {
            assert!(table.contains(want), "{want} in\n{table}");
        }
        assert_eq!(format_conflicts(&Conflicts::default()), "No conflicts.");
    }

    #[tokio::test]
    async fn puts_with_a_condition_and_reports_conflicts() {
        let register = json!({"key": "a", "value": 1, "position": "02"});
        let conflict = json!({"code": "rev_conflict", "detail": "it has the ETag \"2\""});
        let reactions = [
            Reaction::Answer(200, "etag: \"2\"\r\n", register),
            Reaction::Answer(412, "", conflict),
        ];
        let control = Scripted::start(reactions).await;
        let client = Client::new(control.url(), None).unwrap();
        let written = write_register(&client, "a", &json!(1), Some("\"1\"")).await.unwrap();
        assert_eq!(written.etag.as_deref(), Some("\"2\""));
        let requests = control.requests();
        assert!(requests[0].starts_with("PUT /v1/config/a HTTP/1.1\r\n"), "{requests:?}");
        assert!(requests[0].contains("if-match: \"1\"\r\n"), "{requests:?}");
        assert!(requests[0].ends_with("{\"value\":1}"), "{requests:?}");
        let error = write_register(&client, "a", &json!(1), Some("\"1\"")).await.unwrap_err();
        assert!(error.to_string().contains("rev_conflict"), "{error}");
        assert_eq!(error.exit_code(), 1.into());
    }
}
