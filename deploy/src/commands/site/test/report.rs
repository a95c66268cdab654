//! The results of a test file, as text, JSON and `JUnit` XML.

use quick_xml::escape::escape;
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Report {
    file: String,
    pub(super) failed: usize,
    pub(super) tests: Vec<TestResult>,
}

#[derive(Serialize)]
pub(super) struct TestResult {
    pub(super) name: String,
    pub(super) seconds: f64,
    pub(super) failure: Option<Failure>,
}

#[derive(Serialize)]
pub(super) struct Failure {
    pub(super) line: usize,
    pub(super) message: String,
    /// What `meridian explain` showed before the request.
    pub(super) explanation: Option<String>,
}

/// Replaces control characters, which XML cannot hold.
fn sanitize(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', "\u{fffd}")
}

impl Report {
    pub(super) fn new(file: String, tests: Vec<TestResult>) -> Self {
        Self { file, failed: tests.iter().filter(|test| test.failure.is_some()).count(), tests }
    }

    fn describe(&self, Failure { line, message, explanation }: &Failure) -> String {
        let before =
            explanation.as_ref().map(|text| format!("\nbefore the request:\n{}", text.trim_end()));
        format!("{}:{line}: {message}{}", self.file, before.unwrap_or_default())
    }

    pub(super) fn format_text(&self) -> String {
        let mut lines: Vec<String> =
            self.tests
                .iter()
                .map(|TestResult { name, failure, .. }| match failure {
                    None => format!("ok    {name}"),
                    Some(failure) => format!("FAIL  {name}\n{}", self.describe(failure))
                        .replace('\n', "\n      "),
                })
                .collect();
        lines.push(format!("{} passed, {} failed", self.tests.len() - self.failed, self.failed));
        lines.join("\n")
    }

    pub(super) fn format_junit(&self) -> String {
        let file = escape(&self.file);
        let count = self.tests.len();
        let failed = self.failed;
        let cases = self.tests.iter().map(|TestResult { name, seconds, failure }| {
            let failure = failure.as_ref().map(|failure| {
                format!(r#"<failure message="{}">{}</failure>"#, escape(&failure.message), escape(self.describe(failure)))
            });
            let name = escape(name);
            let failure = failure.unwrap_or_default();
            format!("<testcase classname=\"{file}\" name=\"{name}\" time=\"{seconds:.3}\">{failure}</testcase>\n")
        });
        sanitize(&format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
             <testsuite name=\"{file}\" tests=\"{count}\" failures=\"{failed}\">\n{}</testsuite>\n</testsuites>\n",
            cases.collect::<String>()
        ))
    }
}
