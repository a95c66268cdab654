//! Reads the body of an error response: a problem document (RFC 9457), or anything else.

use serde_json::Value;

/// Max characters quoted from a body that is not a problem document: enough to recognize an error
/// page.
const MAX_EXCERPT: usize = 200;

/// The parsed body of an error response.
#[derive(Debug)]
pub struct ErrorBody {
    /// The machine-readable error code, if the body is a problem document.
    pub code: Option<String>,
    /// The human-readable message, or the start of the body if it is not a problem document.
    pub detail: String,
    /// One line for each invalid value.
    pub violations: Vec<String>,
}

impl ErrorBody {
    /// Parses an error body. Never fails.
    pub fn parse(body: &[u8]) -> Self {
        let problem: Value = serde_json::from_slice(body).unwrap_or_default();
        let violations = problem.get("violations").and_then(Value::as_array);
        let detail = get_str(&problem, "detail").or_else(|| get_str(&problem, "title"));
        Self {
            code: detail.and(get_str(&problem, "code")).map(str::to_owned),
            detail: detail.map_or_else(|| excerpt(body), str::to_owned),
            violations: violations.into_iter().flatten().map(format_violation).collect(),
        }
    }
}

fn get_str<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str()
}

fn excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().take(MAX_EXCERPT).collect()
}

fn format_violation(violation: &Value) -> String {
    let member = |name| get_str(violation, name).unwrap_or_default();
    let rule = member("rule");
    match (member("key"), member("value")) {
        ("", _) => rule.to_owned(),
        (key, "") => format!("{key}: {rule}"),
        (key, value) => format!("{key} = {value}: {rule}"),
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorBody;

    fn problem(body: &[u8]) -> (Option<String>, String) {
        let ErrorBody { code, detail, .. } = ErrorBody::parse(body);
        (code, detail)
    }

    #[test]
    fn shortens_errors_that_are_not_problems() {
        let body =
            br#"{"title":"Forbidden","code":"forbidden","detail":"scope operate is missing"}"#;
        let want = (Some("forbidden".to_owned()), "scope operate is missing".to_owned());
        assert_eq!(problem(body), want);
        assert_eq!(problem(b"<h1>\n oops</h1>"), (None, "<h1> oops</h1>".to_owned()));
        assert_eq!(problem(b"[1]"), (None, "[1]".to_owned()));
        assert_eq!(ErrorBody::parse(b"[1]").violations, Vec::<String>::new());
        let body = br#"{"violations":[{"key":"a","value":"7","rule":"must be 1"},
            {"key":"b","value":null,"rule":"is required"}]}"#;
        assert_eq!(ErrorBody::parse(body).violations, ["a = 7: must be 1", "b: is required"]);
    }
}
