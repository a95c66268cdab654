//! The request headers that differ between browsers, and that a seed lacks. An outage report needs
//! them to know which variant a client would get.

use http::header::{ACCEPT, ACCEPT_LANGUAGE, USER_AGENT, VARY};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

pub static NEGOTIATION_HEADERS: [HeaderName; 3] = [ACCEPT, ACCEPT_LANGUAGE, USER_AGENT];

/// A request's values of [`NEGOTIATION_HEADERS`].
#[derive(Debug, Default)]
pub(crate) struct Negotiation {
    values: [String; 3],
    /// `name:value` and a tab for each header that the response varies by. An error does not show
    /// that, so it gets all.
    pub(crate) text: String,
}

impl Negotiation {
    pub(crate) fn read_request(&mut self, request: &HeaderMap) {
        self.text.clear();
        for (name, kept) in NEGOTIATION_HEADERS.iter().zip(&mut self.values) {
            let value = request.get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().clone_into(kept);
        }
    }

    pub(crate) fn read_response(&mut self, status: StatusCode, response: &HeaderMap) {
        for (name, value) in NEGOTIATION_HEADERS.iter().zip(&self.values) {
            let lines = response.get_all(VARY).iter().filter_map(|line| line.to_str().ok());
            let mut members = lines.flat_map(|line| line.split(','));
            if status.is_server_error()
                || members.any(|member| member.trim().eq_ignore_ascii_case(name.as_str()))
            {
                self.text.extend([name.as_str(), ":", value, "\t"]);
            }
        }
    }
}

/// Parses the text of a `Negotiation`. A header that the request lacked has an empty value.
pub(super) fn parse_negotiation(text: &str) -> HeaderMap {
    let parse = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let name = NEGOTIATION_HEADERS.iter().find(|known| known.as_str() == name)?;
        Some((name.clone(), HeaderValue::from_bytes(value.as_bytes()).ok()?))
    };
    text.split('\t').filter_map(parse).collect()
}
