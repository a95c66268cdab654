//! `[access_log]`: one line per request, for people and for log analysis tools.

mod platform;

use std::fmt;
use std::num::NonZeroU8;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_range};
use crate::edge::access_log::platform::SYSLOG;
use crate::role::resolve;
use crate::units::{ByteSize, Ratio, serde_as_text};
use crate::violation::{KeyPath, Violation};

/// Combined Log Format, as Apache httpd and nginx write it.
const COMBINED: &str = "{client} - - [{time}] \"{method} {path} {protocol}\" {status} {bytes} \
                        \"{referer}\" \"{user_agent}\"";

/// The access log: one line per request, for people and for tools such as GoAccess. Without this
/// table there is none.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct AccessLog {
    /// The destination: `"stdout"`, `"syslog"`, `"syslog:"` followed by the path of a socket, or
    /// the path of a file. A file is reopened after it has been renamed or removed. `"syslog"`
    /// writes to `/dev/log` (on macOS, `/var/run/syslog`), with facility `local7` and severity
    /// `info`.
    pub to: Destination,
    /// `"combined"` as in Apache httpd and nginx, `"json"` with OpenTelemetry's attribute names, or
    /// a template. Write `{{` and `}}` for literal braces. The variables are `time`, `timestamp`,
    /// `client`, `site`, `host`, `method`, `path`, `protocol`, `scheme`, `tls`, `status`, `bytes`,
    /// `referer`, `user_agent`, `outcome`, `trace_id`, and in seconds `duration`, `first_byte`,
    /// `upstream` and `age`.
    /// Example: `'{client} {host} "{method} {path}" {status} {bytes} {outcome} {duration}'`
    pub format: Format,
    /// The fraction of requests that are logged.
    /// Range: above 0, at most 1.
    pub sample: Ratio,
    /// Logs query strings, also those of referrers. It masks URL signatures, parameters whose names
    /// suggest a token, password, key or session, and values that look random: those with 16
    /// letters and digits in a row, or with frequent changes between small letters, capitals and
    /// digits.
    pub queries: bool,
    /// Memory for lines that have not been written yet. When it is full, lines are dropped and
    /// counted: requests never wait for the log.
    /// Range: 1MiB to 1GiB.
    pub buffer: ByteSize,
    /// Rotates the file when it has reached this size: it is renamed to `FILE.1`, that to `FILE.2`,
    /// and so on. Without this key, the edge leaves rotation to a tool such as logrotate.
    /// Range: 1MiB to 1TiB.
    /// Example: `"100MiB"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotate_size: Option<ByteSize>,
    /// How many rotated files are kept.
    /// Range: 1 to 255.
    /// Default: 5.
    /// Example: `10`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotate_keep: Option<NonZeroU8>,
}

impl Default for AccessLog {
    fn default() -> Self {
        Self {
            to: Destination::Stdout,
            format: Format::combined(),
            sample: Ratio::new(1.0),
            queries: false,            // they may contain names and passwords
            buffer: ByteSize::mib(16), // about a second of output from two busy cores
            rotate_size: None,
            rotate_keep: None,
        }
    }
}

impl AccessLog {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Destination::File(file) | Destination::Syslog(file) = &self.to {
            check_path(&at.key("to"), file, errors);
        }
        if self.sample.get() <= 0.0 {
            let rule = "must be above 0: to turn the log off, remove [access_log]";
            errors.push(at.key("sample").invalid(&self.sample, rule));
        }
        let min = ByteSize::mib(1);
        let max = ByteSize::gib(1);
        check_range(&at.key("buffer"), self.buffer, min, max, errors);
        let Some(size) = self.rotate_size else {
            let needless = |keep| at.key("rotate_keep").invalid(&keep, "needs rotate_size");
            return errors.extend(self.rotate_keep.map(needless));
        };
        check_range(&at.key("rotate_size"), size, min, ByteSize::gib(1_024), errors);
        if !matches!(self.to, Destination::File(_)) {
            errors.push(at.key("rotate_size").invalid(&size, "needs a file in `to`"));
        }
    }

    pub(super) fn resolve(&mut self, dir: &Path) {
        if let Destination::File(file) | Destination::Syslog(file) = &mut self.to {
            resolve(file, dir);
        }
    }
}

/// Where log lines are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// Standard output.
    Stdout,
    /// The syslog socket.
    Syslog(PathBuf),
    /// A file, opened for appending.
    File(PathBuf),
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':') {
            Some(("syslog", socket)) if !socket.is_empty() => Ok(Self::Syslog(socket.into())),
            _ if text == "stdout" => Ok(Self::Stdout),
            _ if text == "syslog" => Ok(Self::Syslog(SYSLOG.into())),
            // A word without a dot or slash is more likely a typing error than the name of a file.
            _ if text.contains(['/', '.']) => Ok(Self::File(text.into())),
            _ => {
                let rule = "must be \"stdout\", \"syslog\", or the path of a file such as \
                            \"/var/log/meridian/access.log\"";
                Err(rule.to_owned())
            }
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => f.write_str("stdout"),
            Self::Syslog(socket) if socket == Path::new(SYSLOG) => f.write_str("syslog"),
            Self::Syslog(socket) => write!(f, "syslog:{}", socket.display()),
            Self::File(file) => file.display().fmt(f),
        }
    }
}

serde_as_text!(Destination);

/// The format of a log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Format {
    /// The format string as configured.
    text: String,
    layout: Layout,
}

/// A parsed format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// A JSON object with the attribute names of OpenTelemetry's HTTP conventions.
    Json,
    /// A template: text with variables.
    Text(Vec<Part>),
}

/// A part of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Literal text.
    Text(String),
    /// A variable.
    Field {
        /// The value to insert.
        field: Field,
        /// Whether the variable is inside quotes, where its value may contain spaces.
        quoted: bool,
    },
}

impl Format {
    /// Combined Log Format.
    pub fn combined() -> Self {
        let layout = Layout::Text(parse_template(COMBINED).unwrap_or_default());
        Self { text: "combined".to_owned(), layout }
    }

    /// The parsed format.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let layout = match text {
            "combined" => return Ok(Self::combined()),
            "json" => Layout::Json,
            text => Layout::Text(parse_template(text)?),
        };
        Ok(Self { text: text.to_owned(), layout })
    }
}

serde_as_text!(Format);

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a template with variables such as `{client}`. `{{` and `}}` are literal braces.
fn parse_template(text: &str) -> Result<Vec<Part>, String> {
    if text.contains(|c: char| c.is_control() && c != '\t') {
        return Err("must be one line, without control characters".to_owned());
    }
    let mut parts = Vec::new();
    let mut literal = String::new();
    let mut rest = text;
    let mut quoted = false;
    let mut has_fields = false;
    while let Some(offset) = rest.find(['{', '}']) {
        let (head, tail) = rest.split_at(offset);
        literal.push_str(head);
        quoted ^= head.matches('"').count() % 2 == 1;
        if let Some(after) = tail.strip_prefix("{{").or_else(|| tail.strip_prefix("}}")) {
            literal.extend(tail.chars().next());
            rest = after;
            continue;
        }
        let field = tail.strip_prefix('{').and_then(|tail| tail.split_once('}'));
        let Some((name, after)) = field else {
            return Err("has an unmatched brace: write {{ or }} for a literal brace".to_owned());
        };
        let field = Field::from_name(name).ok_or_else(|| unknown_variable(name))?;
        if !literal.is_empty() {
            parts.push(Part::Text(std::mem::take(&mut literal)));
        }
        parts.push(Part::Field { field, quoted });
        (has_fields, rest) = (true, after);
    }
    literal.push_str(rest);
    if !has_fields {
        let rule = "must be \"combined\", \"json\", or a template such as \"{client} {status} \
                    {path}\"";
        return Err(rule.to_owned());
    }
    if !literal.is_empty() {
        parts.push(Part::Text(literal));
    }
    Ok(parts)
}

fn unknown_variable(name: &str) -> String {
    let names = Field::ALL.map(Field::name).join(", ");
    format!("has the unknown variable {{{name}}}: expected one of {names}")
}

/// Declares the log variables and their names.
macro_rules! fields {
    ($($(#[$doc:meta])* $field:ident $name:literal,)*) => {
        /// A variable of the access log.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Field {
            $($(#[$doc])* $field,)*
        }

        impl Field {
            /// All variables.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$field),*];

            /// The variable's name in a template.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$field => $name,)*
                }
            }
        }
    };
}

fields! {
    /// When the request arrived, in Combined Log Format.
    Time "time",
    /// When the request arrived, in RFC 3339 with microseconds.
    Timestamp "timestamp",
    /// The address of the client.
    Client "client",
    /// The site that served the request.
    Site "site",
    /// The requested host.
    Host "host",
    /// The method.
    Method "method",
    /// The path, with the query if queries are logged.
    Path "path",
    /// The HTTP version.
    Protocol "protocol",
    /// `http` or `https`.
    Scheme "scheme",
    /// The TLS version.
    Tls "tls",
    /// The response status.
    Status "status",
    /// Bytes of the body that were sent.
    Bytes "bytes",
    /// The `Referer` header.
    Referer "referer",
    /// The `User-Agent` header.
    UserAgent "user_agent",
    /// How the cache was used, as in `Cache-Status` and metrics.
    Outcome "outcome",
    /// Seconds from the request to the last byte.
    Duration "duration",
    /// Seconds from the request to the first byte.
    FirstByte "first_byte",
    /// Seconds that the request waited for an origin or a shield.
    Upstream "upstream",
    /// The `Age` of the response, in whole seconds.
    Age "age",
    /// The trace that the request belongs to.
    TraceId "trace_id",
}

impl Field {
    fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|field| field.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::{Destination, Field, Format, Layout, Part};

    fn parts(text: &str) -> Result<Vec<String>, String> {
        let format: Format = text.parse()?;
        let Layout::Text(parts) = format.layout() else { return Ok(vec!["json".to_owned()]) };
        let shown = parts.iter().map(|part| match part {
            Part::Text(text) => text.clone(),
            Part::Field { field, quoted: true } => format!("\"{}\"", field.name()),
            Part::Field { field, quoted: false } => format!("<{}>", field.name()),
        });
        Ok(shown.collect())
    }

    #[test]
    fn formats_have_text_and_fields() {
        let rows: [(&str, &[&str]); 6] = [
            ("json", &["json"]),
            ("{client}", &["<client>"]),
            (
                "{client} \"{method} {path}\" {status}\t|",
                &["<client>", " \"", "\"method\"", " ", "\"path\"", "\" ", "<status>", "\t|"],
            ),
            ("{{\"s\":{status}}}", &["{\"s\":", "<status>", "}"]),
            ("\"{{{host}\"", &["\"{", "\"host\"", "\""]),
            ("caf\u{e9} {host}", &["caf\u{e9} ", "<host>"]),
        ];
        for (text, want) in rows {
            assert_eq!(
                parts(text).as_deref(),
                Ok(&*want.iter().map(|part| part.to_string()).collect::<Vec<_>>()),
                "{text}"
            );
        }
        let rows = [
            ("", "must be \"combined\""),
            ("common", "must be \"combined\""),
            ("{{client}}", "must be \"combined\""),
            ("{client", "an unmatched brace"),
            ("client}", "an unmatched brace"),
            ("{clinet}", "the unknown variable {clinet}: expected one of time, timestamp, client"),
            ("{client}\n{path}", "must be one line"),
        ];
        for (text, want) in rows {
            let found = parts(text).unwrap_err();
            assert!(found.contains(want), "{text}: {found}");
        }
    }

    #[test]
    fn destinations_are_words_or_paths() {
        let rows = ["stdout", "syslog", "syslog:/run/log.sock", "/var/log/a", "access.log", "a/b"];
        for text in rows {
            let found: Destination = text.parse().unwrap();
            assert_eq!(found.to_string(), text);
        }
        for text in ["", "stdot", "stderr", "syslog:"] {
            let found = text.parse::<Destination>().unwrap_err();
            assert!(found.starts_with("must be \"stdout\""), "{text}: {found}");
        }
    }

    #[test]
    fn every_field_has_its_own_name() {
        for field in Field::ALL {
            assert_eq!(Field::from_name(field.name()), Some(field));
        }
    }
}
