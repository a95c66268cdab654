//! Environment variables in configuration files: `${NAME}`, or `${NAME:-default}`.
//!
//! One file can thus serve many nodes with different names and addresses. Within a string the value
//! is inserted as text: sizes, times and addresses are strings. Outside a string it becomes a
//! number, `true` or `false`.
//!
//! # Invariants
//! - A variable without a value and default is an error, never an empty text.
//! - No value can end the string or line that contains it.
//! - Errors quote only the names of variables: a secret can contain `${`.

use crate::violation::{KeyPath, Violation, Violations};

const ESCAPE_HINT: &str = "write $${ for these characters themselves";

/// Expands the variables in `text`, the content of `file`, using the lookup function `value`. `$${`
/// becomes a literal `${`. Comment lines stay unchanged.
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
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        if line.trim_start().starts_with('#') {
            out.push_str(line);
            continue;
        }
        let mut reject = |rule: String| {
            let violation = KeyPath::root(file).error(rule);
            errors.push(Violation { line: Some(number), ..violation });
        };
        let mut rest = line;
        while let Some((before, after)) = rest.split_once("${") {
            if let Some(before) = before.strip_suffix('$') {
                out.push_str(before);
                out.push_str("${");
                rest = after;
                continue;
            }
            out.push_str(before);
            let Some((expression, after)) = after.split_once('}') else {
                reject(format!("${{ has no closing brace; {ESCAPE_HINT}"));
                rest = "";
                break;
            };
            match resolve_variable(expression, &value) {
                Ok(value) => out.push_str(&value),
                Err(rule) => reject(rule),
            }
            rest = after;
        }
        out.push_str(rest);
    }
    Violations::check_empty(errors).map(|()| out)
}

fn resolve_variable(
    expression: &str,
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
    let from_env = value(name).filter(|value| !value.is_empty());
    let value = from_env.or_else(|| default.map(str::to_owned));
    let value = value.ok_or_else(|| format!("${{{name}}}: this variable is not set"))?;
    // These characters could end the enclosing TOML string or line.
    if value.chars().any(|c| c.is_control() || c == '"' || c == '\\') {
        return Err(format!(
            "${{{name}}}: must not contain quotes, backslashes or control characters"
        ));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::expand_variables;

    #[test]
    fn replaces_variables_and_reports_errors_by_line() {
        let value = |name: &str| match name {
            "REGION" => Some("fra".to_owned()),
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
            ("a = \"${BAD}\"", Err("must not contain quotes")),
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
