//! Environment variables in configuration files: `${NAME}`, or `${NAME:-default}`.
//!
//! One file can thus serve many nodes with different names and addresses. Within a string the value
//! is inserted as text: sizes, times and addresses are strings. Outside a string it becomes a
//! number, `true`, `false` or a list.
//!
//! # Invariants
//! - A variable without a value and default is an error, never an empty text.
//! - No value can end the string or line that contains it, or add a key.
//! - Errors quote only the names of variables: a secret can contain `${`.

use std::sync::LazyLock;

use regex::Regex;

use crate::violation::{KeyPath, Violation, Violations};

const ESCAPE_HINT: &str = "write $${ for these characters themselves";

/// Splits any text into TOML's comments, its four kinds of string, and what is between them. A string
/// that is not closed is left for the parser to report.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let kinds = [
        r"#.*",
        r#""{3}(?s:\\.?|[^\\])*?(?:"{3,5}|\z)"#,
        r"'{3}(?s:.)*?(?:'{3,5}|\z)",
        r#""(?:\\.?|[^"\\\n])*"?"#,
        r"'[^'\n]*'?",
        r#"(?:\$\{[^}\n]*|[^#"'])+"#,
    ];
    Regex::new(&kinds.join("|")).expect("the expression is valid")
});

/// Expands the variables in `text`, the content of `file`, using the lookup function `value`. `$${`
/// becomes a literal `${`. Comments stay unchanged, and so do lines of a string that start with `#`.
pub(crate) fn expand_variables(
    file: &str,
    text: &str,
    value: impl Fn(&str) -> Option<String>,
) -> Result<String, Violations> {
    if !text.contains("${") {
        return Ok(text.to_owned());
    }
    let mut out = String::with_capacity(text.len());
    let mut errors = Vec::new();
    let mut lines = (1..).zip(text.lines().map(|line| line.trim_start().starts_with('#')));
    let mut line = lines.next();
    for token in TOKEN.find_iter(text).map(|token| token.as_str()) {
        let converted = convert_literal_string(token);
        let token = converted.as_deref().unwrap_or(token);
        for part in token.split_inclusive('\n') {
            let (number, is_comment) = line.unwrap_or_default();
            if is_comment || token.starts_with('#') {
                out.push_str(part);
            } else {
                for rule in expand_part(part, token.starts_with('"'), &value, &mut out) {
                    errors
                        .push(Violation { line: Some(number), ..KeyPath::root(file).error(rule) });
                }
            }
            if part.ends_with('\n') {
                line = lines.next();
            }
        }
    }
    Violations::check_empty(errors).map(|()| out)
}

/// Rewrites a string in single quotes that has variables, because only double quotes allow escapes.
fn convert_literal_string(token: &str) -> Option<String> {
    let quotes = if token.starts_with("'''") { "'''" } else { "'" };
    let rest = token.strip_prefix(quotes).filter(|rest| rest.contains("${"))?;
    let open = "\"".repeat(quotes.len());
    let (content, close) = rest.strip_suffix(quotes).map_or((rest, ""), |content| (content, &open));
    Some(format!("{open}{}{close}", escape_text(content)))
}

fn escape_text(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// Appends one line of a token to `out`, and returns the rules that its variables break.
fn expand_part(
    mut rest: &str,
    is_string: bool,
    value: impl Fn(&str) -> Option<String>,
    out: &mut String,
) -> Vec<String> {
    let mut errors = Vec::new();
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        if before.ends_with('$') {
            out.push('{');
            rest = after;
            continue;
        }
        let Some((expression, after)) = after.split_once('}') else {
            errors.push(format!("${{ has no closing brace; {ESCAPE_HINT}"));
            return errors;
        };
        match resolve_variable(expression, is_string, &value) {
            Ok(value) => out.push_str(&value),
            Err(rule) => errors.push(rule),
        }
        rest = after;
    }
    out.push_str(rest);
    errors
}

/// The TOML that replaces `${expression}`.
fn resolve_variable(
    expression: &str,
    is_string: bool,
    value: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let (name, default) = match expression.split_once(":-") {
        Some((name, default)) => (name, Some(default)),
        None => (expression, None),
    };
    let is_name = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if !is_name {
        return Err(format!("${{...}} must contain the name of a variable; {ESCAPE_HINT}"));
    }
    // As in a shell, an empty variable is treated as unset.
    let Some(value) = value(name).filter(|value| !value.is_empty()) else {
        let default = default.map(str::to_owned); // a part of the file, so already escaped
        return default.ok_or_else(|| format!("${{{name}}}: this variable is not set"));
    };
    if value.contains(char::is_control) {
        return Err(format!("${{{name}}}: must not contain line breaks or control characters"));
    }
    if is_string {
        return Ok(escape_text(&value));
    }
    let is_word = value.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b));
    if !is_word && format!("[{value}]").parse::<toml::Value>().is_err() {
        return Err(format!("${{{name}}}: is text, so write it in quotes: \"${{{name}}}\""));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::expand_variables;

    proptest! {
        #[test]
        fn a_value_stays_text_in_every_kind_of_string(value in r#"['"\\#${}=, né]{1,8}"#) {
            let strings = [
                ("'@'", "@"),
                (r#"'"@\'"#, r#""@\"#),
                (r#""\"'#@\\""#, r#""'#@\"#),
                ("'''\n'@\\\n@''''", "'@\\\n@'"),
                (r#""""\"""@"""""#, r#""""@""#),
            ];
            for (string, want) in strings {
                let text = format!("a = ['', {string}] # it's\nb = {string}").replace('@', "${V}");
                let text = expand_variables("f", &text, |_| Some(value.clone())).unwrap();
                let table: toml::Table = text.parse().unwrap();
                let want = toml::Value::from(want.replace('@', &value));
                prop_assert_eq!([&table["a"][1], &table["b"]], [&want; 2], "{}", text);
            }
        }
    }

    #[test]
    fn replaces_variables_and_reports_errors_by_line() {
        let value = |name: &str| match name {
            "REGION" => Some("fra".to_owned()),
            "NAME" => Some("Anna's".to_owned()),
            "LIST" => Some("'a', 'b'".to_owned()),
            "KEYS" => Some("1, c = 2".to_owned()),
            "END" => Some("1] #".to_owned()),
            "EMPTY" => Some(String::new()),
            "BAD" => Some("a\"\nlisten = \"0.0.0.0:1".to_owned()),
            _ => None,
        };
        let rows = [
            ("a = \"x\"", Ok("a = \"x\"")),
            ("a = \"${REGION}-${N:-1}\"", Ok("a = \"fra-1\"")),
            ("a = \"${EMPTY:-b}\"", Ok("a = \"b\"")),
            ("# ${NOBODY}\na = 1", Ok("# ${NOBODY}\na = 1")),
            ("a = \"$${REGION}\"", Ok("a = \"${REGION}\"")),
            ("\na = \"${NOBODY}\"", Err("f: ${NOBODY}: this variable is not set (line 2)")),
            ("a = \"${EMPTY}\"", Err("f: ${EMPTY}: this variable is not set (line 1)")),
            ("a = \"${RE GION}\"", Err("the name of a variable")),
            ("a = \"${BAD}\"", Err("must not contain line breaks")),
            ("a = '${NAME}'", Ok("a = \"Anna's\"")),
            (r"a = '${N:-C:\a}'", Ok(r#"a = "C:\\a""#)),
            ("a = ${N:-'#'} # it's ${NOBODY}", Ok("a = '#' # it's ${NOBODY}")),
            ("a = [${LIST}]", Ok("a = ['a', 'b']")),
            ("a = ${NAME}", Err("write it in quotes")),
            ("a = { b = ${KEYS} }", Err("write it in quotes")),
            ("a = [${END}, 2]", Err("write it in quotes")),
            ("a = \"\"\"\n# ${A}\n${B}\"\"\"", Err("f: ${B}: this variable is not set (line 3)")),
            ("a = \"${REGION", Err("no closing brace")),
        ];
        for (text, want) in rows {
            let got = expand_variables("f", text, value).map_err(|found| found.to_string());
            match want {
                Ok(want) => assert_eq!(got.as_deref(), Ok(want), "{text}"),
                Err(want) => assert!(got.as_ref().is_err_and(|got| got.contains(want)), "{got:?}"),
            }
        }
    }
}
