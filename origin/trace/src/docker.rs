//! Docker's `json-file` logs, which wrap each line of another format:
//!
//! `{"log":"10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] ...\n","stream":"stdout","time":"..."}`

use std::borrow::Cow;

use serde_json::Value;

/// A line as its program has written it.
pub(crate) struct Output<'a> {
    pub(crate) text: Cow<'a, str>,
    pub(crate) is_stderr: bool,
}

/// A line that is not Docker's stays as it is.
pub(crate) fn unwrap_line(line: &str) -> Output<'_> {
    let unwrap = || {
        let entry: Value = serde_json::from_str(line).ok()?;
        let text = entry.get("log")?.as_str()?.trim_end_matches(['\r', '\n']).replace('\n', " ");
        Some(Output { text: text.into(), is_stderr: entry.get("stream")? == "stderr" })
    };
    let unwrapped = line.starts_with("{\"log\":").then(unwrap).flatten();
    unwrapped.unwrap_or(Output { text: line.into(), is_stderr: false })
}
