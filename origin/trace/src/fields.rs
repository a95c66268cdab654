//! The fields of tables and logs: the names of columns and keys, and how their values are parsed.
//!
//! Case, spaces and punctuation in names are ignored.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use meridian_config::rows::normalize_name;

use crate::log_entry::{LogEntry, ParsedLine, classify_request, parse_status, split_request_line};
use crate::path::{find_host, key_to_path};
use crate::row::{NO_TIME, Row};
use crate::time::{is_rounded_timestamp, parse_timestamp};
use crate::values::{is_missing, normalize_region, parse_integer, parse_size};

/// The meaning of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    /// The object's key, in a trace made for Meridian.
    Key,
    Size,
    Ttl,
    Region,
    Client,
    Time,
    Date,
    /// `GET /a.gif HTTP/1.1`.
    RequestLine,
    Method,
    Host,
    Target,
    Query,
    Status,
    Sent,
    Range,
    Outcome,
    /// False in the second entry for a request, which a shield of Fastly writes.
    IsEdge,
}

impl Field {
    /// Its name in reports.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Key | Self::Target => "URL",
            Self::Size | Self::Sent => "size",
            Self::Ttl => "TTL",
            Self::Region => "region",
            Self::Client => "client",
            Self::Time => "time",
            Self::Date => "date",
            Self::RequestLine => "request",
            Self::Method => "method",
            Self::Host => "host",
            Self::Query => "query",
            Self::Status => "status",
            Self::Range => "range",
            Self::Outcome => "outcome",
            Self::IsEdge => "tier",
        }
    }
}

/// A field, and the rank of its name among the names for that field: the lowest rank wins.
pub(crate) type Column = (Field, u8);

/// Cloudflare's cache status, whose `stale` differs from ours.
const CLOUDFLARE_OUTCOME: Column = (Field::Outcome, 1);

/// A column named just `host`.
const BARE_HOST: Column = (Field::Host, 2);

/// Max column names that are kept for the report, and their max length.
const MAX_NAMES: usize = 200;
const MAX_NAME_LEN: usize = 64;

/// The column names that occurred in a file, with their meanings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ColumnNames(pub(crate) BTreeMap<String, Option<Column>>);

impl ColumnNames {
    /// Records a name, and returns `column`.
    pub(crate) fn record(&mut self, name: &str, column: Option<Column>) -> Option<Column> {
        let max = if column.is_some() { 2 * MAX_NAMES } else { MAX_NAMES };
        if let Some(known) = self.0.get_mut(name) {
            *known = known.or(column);
        } else if self.0.len() < max && (1..=MAX_NAME_LEN).contains(&name.len()) {
            self.0.insert(name.to_owned(), column);
        }
        column
    }

    /// The columns of a fixed format, separated by spaces.
    pub(crate) fn from_list(list: &str) -> Self {
        Self(list.split(' ').map(|name| (name.to_owned(), log_column(name))).collect())
    }
}

/// Maps a column name of a trace to its field.
pub(crate) fn trace_column(name: &str) -> Option<Column> {
    Some(match normalize_name(name).as_str() {
        "key" => (Field::Key, 0),
        "host" => BARE_HOST,
        "size" => (Field::Size, 0),
        "sizebytes" | "sizeinbytes" | "bytes" => (Field::Size, 1),
        "lifetime" => (Field::Ttl, 0),
        "region" => (Field::Region, 0),
        "client" => (Field::Client, 0),
        "t" => (Field::Time, 0),
        "time" | "timestamp" => (Field::Time, 1),
        "date" => (Field::Date, 0),
        _ => {
            return log_column(name)
                .filter(|(field, _)| matches!(field, Field::Method | Field::Status));
        }
    })
}

/// Maps a name in a log to its field. Covers nginx's variables, Caddy, W3C names (CloudFront, IIS),
/// Cloudflare's Logpush, Fastly, AWS load balancers, Athena, Traefik, OpenTelemetry and Meridian's edges.
pub(crate) fn log_column(name: &str) -> Option<Column> {
    Some(match normalize_name(name).as_str() {
        "request" | "requestline" => (Field::RequestLine, 0),
        "requesturi" | "clientrequesturi" => (Field::Target, 0),
        "uri" | "csuristem" => (Field::Target, 1),
        "url" | "requesturl" | "csuri" | "urlfull" => (Field::Target, 2),
        "path" | "requestpath" | "urlpath" | "clientrequestpath" => (Field::Target, 3),
        "httphost" | "xhostheader" | "hostheader" | "clientrequesthost" | "requesthost" => {
            (Field::Host, 0)
        }
        "cshost" | "serveraddress" | "vhost" | "virtualhost" | "urldomain" => (Field::Host, 1),
        "host" => BARE_HOST,
        "servername" | "domain" | "domainname" | "authority" => (Field::Host, 3),
        "contentrange" | "senthttpcontentrange" | "sccontentrange" => (Field::Range, 0),
        "range" | "httprange" | "csrange" | "scrangestart" => (Field::Range, 1),
        "outcome" | "meridianoutcome" | "upstreamcachestatus" => (Field::Outcome, 0),
        "cachecachestatus" | "cfcachestatus" => CLOUDFLARE_OUTCOME,
        "cache" | "cachestatus" | "xedgeresulttype" | "resulttype" | "responsestate"
        | "fastlyinfostate" => (Field::Outcome, 2),
        "fastlyisedge" => (Field::IsEdge, 0),
        "args" | "querystring" | "csuriquery" => (Field::Query, 0),
        "query" | "urlquery" => (Field::Query, 1),
        "requestmethod" | "method" | "csmethod" | "httprequestmethod" => (Field::Method, 0),
        "clientrequestmethod" | "httpmethod" | "verb" | "requestverb" | "httpverb" => {
            (Field::Method, 1)
        }
        "edgeresponsestatus" | "downstreamstatus" | "httpstatus" | "httpstatuscode"
        | "responsestatus" | "responsecode" | "elbstatuscode" | "elbresponsecode" => {
            (Field::Status, 1)
        }
        "status" | "scstatus" | "statuscode" | "httpresponsestatuscode" => (Field::Status, 0),
        "bodybytessent" | "sccontentlen" | "httpresponsebodysize" => (Field::Sent, 0),
        "edgeresponsebodybytes" | "downstreamcontentsize" | "responsebodysize" | "bodysize" => {
            (Field::Sent, 0)
        }
        "edgeresponsebytes" | "responsesize" | "responsebytes" => (Field::Sent, 2),
        "size" | "bytes" | "bytessent" | "scbytes" | "sentbytes" => (Field::Sent, 1),
        "region" => (Field::Region, 0),
        "remoteaddr" | "remoteip" | "cip" | "peer" | "clienthost" | "requestip" => {
            (Field::Client, 1)
        }
        "clientip" | "client" | "clientaddress" => (Field::Client, 0),
        "msec" | "timeiso8601" | "ts" => (Field::Time, 0),
        "time" | "timestamp" => (Field::Time, 1),
        "timelocal" | "requestdatetime" => (Field::Time, 2),
        "edgestarttimestamp" | "datetime" | "timestart" | "requesttimestamp" | "t" => {
            (Field::Time, 3)
        }
        "date" => (Field::Date, 0),
        "datelocal" => (Field::Date, 1),
        _ => return None,
    })
}

/// The values of one row.
#[derive(Debug, Default)]
pub(crate) struct Fields<'a>(Vec<(Column, Cow<'a, str>)>);

impl<'a> Fields<'a> {
    /// Adds a value, unless it is missing.
    pub(crate) fn add(&mut self, name: Column, value: impl Into<Cow<'a, str>>) {
        let value = value.into();
        if !matches!(value.trim(), "" | "-") {
            self.0.push((name, value));
        }
    }

    fn find(&self, field: Field) -> Option<(Column, &str)> {
        let named = self.0.iter().filter(|((known, _), _)| *known == field);
        named.min_by_key(|((_, rank), _)| *rank).map(|(column, value)| (*column, value.trim()))
    }

    fn get(&self, field: Field) -> Option<&str> {
        self.find(field).map(|(_, value)| value)
    }

    fn get_outcome(&self) -> Option<&str> {
        let (column, value) = self.find(Field::Outcome)?;
        let is_served = column == CLOUDFLARE_OUTCOME && value.eq_ignore_ascii_case("stale");
        Some(if is_served { "hit-stale" } else { value })
    }

    /// The method and the target. A column `request` may have both, or either.
    fn get_request(&self) -> Option<(Option<&str>, &str)> {
        let method = self.get(Field::Method);
        let target = self.get(Field::Target);
        // In S3's log, `request_uri` is a whole request line in quotes.
        let in_target =
            target.map(|line| line.trim_matches('"')).filter(|line| line.contains(" HTTP/"));
        let Some(request) = self.get(Field::RequestLine).or(in_target) else {
            return Some((method, target?));
        };
        let (first, rest) = split_request_line(request);
        if first.starts_with('/') || first.contains("://") {
            return Some((method, request));
        }
        match target {
            Some(target) if rest.is_empty() => Some((method.or(Some(first)), target)),
            _ => Some((Some(first), rest)),
        }
    }

    /// Some logs call the client `host`, as the Common Log Format does. No other name is ambiguous.
    fn get_host(&self) -> Option<&str> {
        let (column, host) = self.find(Field::Host)?;
        let may_be_client = column == BARE_HOST && self.get(Field::Client).is_none();
        (!may_be_client || host.parse::<IpAddr>().is_err()).then_some(host)
    }

    /// Parses these values as a row of a trace.
    pub(crate) fn parse_trace_row(&self) -> ParsedLine {
        let status = self.get(Field::Status).and_then(parse_status);
        let Some(is_write) = classify_request(self.get(Field::Method), status) else {
            return ParsedLine::Ignored;
        };
        match self.to_row() {
            Ok(row) => ParsedLine::Row(Row { is_write, ..row }),
            Err(rule) => ParsedLine::Invalid(rule),
        }
    }

    fn to_row(&self) -> Result<Row, String> {
        let number = |field| self.get(field).filter(|text| !is_missing(text));
        let parse_ttl = |text| {
            let rule = "is not a whole number of seconds, such as 1713";
            parse_integer(text).ok_or_else(|| format!("lifetime {text:?} {rule}"))
        };
        let key = self.get(Field::Key).ok_or("the key is empty")?;
        Ok(Row {
            host: find_host(key, self.get_host()),
            part: None,
            is_write: false,
            lacks_host_column: false,
            lacks_method: false,
            lacks_status: false,
            path: key_to_path(key)?,
            size: number(Field::Size).map(parse_size).transpose()?,
            sent: None,
            outcome: None,
            ttl: number(Field::Ttl).map(parse_ttl).transpose()?,
            region: self.get(Field::Region).map(normalize_region),
            client: self.get(Field::Client).map(str::to_owned),
            time: self.time(),
        })
    }

    /// The time, or why there is none.
    fn time(&self) -> Result<f64, Cow<'static, str>> {
        let date = self.get(Field::Date);
        let time = self.get(Field::Time);
        let text = time.or(date).ok_or(NO_TIME)?;
        if is_rounded_timestamp(text) {
            let rule =
                "was rounded by a spreadsheet: export the log again, with times as whole numbers";
            return Err(format!("{text:?} {rule}").into());
        }
        let with_date = || parse_timestamp(&format!("{} {text}", date?));
        parse_timestamp(text).or_else(with_date).ok_or_else(|| {
            let rule = "neither seconds, such as 0.5, nor a time such as 2000-10-10T13:55:36Z";
            let text =
                date.zip(time).map_or(text.to_owned(), |(date, time)| format!("{date} {time}"));
            format!("{text:?} is {rule}").into()
        })
    }

    /// Parses these values as a log entry.
    pub(crate) fn parse_log_entry(&self) -> ParsedLine {
        if self.get(Field::IsEdge).is_some_and(|value| value.eq_ignore_ascii_case("false")) {
            return ParsedLine::NoPath; // not a client's request: a shield's entry repeats one
        }
        let Some((method, target)) = self.get_request() else { return ParsedLine::NoPath };
        let query = self.get(Field::Query);
        let status = self.get(Field::Status);
        let region = self.get(Field::Region);
        let client = self.get(Field::Client);
        let sent = self.get(Field::Sent);
        let time = self.time();
        let host = self.get_host();
        let range = self.get(Field::Range);
        let outcome = self.get_outcome();
        LogEntry { outcome, method, host, range, target, query, status, sent, region, client, time }
            .classify()
    }
}
