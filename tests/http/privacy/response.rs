//! A response as a client received it, and the marks that tell where its parts were made.

use std::fmt;

/// Names one response of an origin. It is in a header, in each slice of the body, and in the cookie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) case: u64,
    pub(super) fetch: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Response {
    /// 0: there was no complete response.
    pub(super) status: u16,
    pub(super) header_mark: Option<Mark>,
    pub(super) body_marks: Vec<Mark>,
    pub(super) cookie_marks: Vec<Mark>,
    /// The session that the auth service renewed with a cookie.
    pub(super) renewed_session: Option<String>,
    /// The origin and the target of the error page in its body.
    pub(super) error_page: Option<(String, String)>,
    /// The request for which the function made the fallback page in its body.
    pub(super) fallback_for: Option<String>,
    pub(super) is_rehearsal: bool,
    pub(super) is_compressed: bool,
    /// `Cache-Control` keeps it out of shared caches.
    pub(super) is_private: bool,
    pub(super) etag: Option<String>,
    pub(super) cache_status: String,
    pub(super) delta_status: String,
    /// The header `x-client`.
    pub(super) client: Option<String>,
    /// The report of the function, if it ran: `refused`, or the URL that it got, the last one that it
    /// fetched, and whether that was with `skipAccessRules`.
    pub(super) function: Option<String>,
}

impl Mark {
    /// Parses the text between the angle brackets.
    pub(super) fn parse(tag: &str) -> Option<Self> {
        let (case, fetch) = tag.strip_prefix("mark.")?.split_once('.')?;
        Some(Self { case: case.parse().ok()?, fetch: fetch.parse().ok()? })
    }
}

/// All marks have one length, so that responses with one `ETag` do too.
impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<mark.{:07}.{:04}>", self.case, self.fetch)
    }
}

/// The texts in angle brackets.
fn list_tags(text: &str) -> impl Iterator<Item = &str> {
    text.split('<').skip(1).filter_map(|rest| Some(rest.split_once('>')?.0))
}

impl Response {
    pub(super) fn read_header(&mut self, name: &str, value: &str) {
        let mark = || list_tags(value).find_map(Mark::parse);
        match name {
            "x-csrf-token" | "content-disposition" => self.header_mark = mark(),
            "set-cookie" => match value.strip_prefix("session=") {
                Some(session) => self.renewed_session = Some(session.to_owned()),
                None => self.cookie_marks.extend(mark()),
            },
            "cache-status" if self.cache_status.is_empty() => self.cache_status += value,
            "cache-status" => self.cache_status += &format!(", {value}"),
            "cache-control" => {
                self.is_private |= value.contains("private") || value.contains("no-store")
            }
            "content-encoding" => self.is_compressed = true,
            "delta-status" => self.delta_status += value,
            "etag" => self.etag = Some(value.to_owned()),
            "meridian-outage" => self.is_rehearsal = true,
            "x-client" => self.client = Some(value.to_owned()),
            "x-function" => self.function = Some(value.to_owned()),
            _ => {}
        }
    }

    pub(super) fn read_body(&mut self, body: &str) {
        for tag in list_tags(body) {
            self.body_marks.extend(Mark::parse(tag));
            match tag.split('|').collect::<Vec<_>>()[..] {
                ["error", origin, target] => {
                    self.error_page = Some((origin.to_owned(), target.to_owned()));
                }
                ["fallback", request] => self.fallback_for = Some(request.to_owned()),
                _ => {}
            }
        }
    }

    /// Those of the headers and the body.
    pub(super) fn list_marks(&self) -> impl Iterator<Item = Mark> {
        self.header_mark.into_iter().chain(self.body_marks.iter().copied())
    }

    pub(super) fn reports(&self, cache_status: &str) -> bool {
        self.cache_status.contains(cache_status)
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}]", self.status, self.cache_status)?;
        let parts = [
            ("header", self.header_mark.as_slice()),
            ("body", &self.body_marks),
            ("cookie", &self.cookie_marks),
        ];
        for (part, marks) in parts {
            marks.iter().try_for_each(|mark| write!(f, ", {part} of fetch {}", mark.fetch))?;
        }
        let notes = [
            ("error page", self.error_page.as_ref().map(|page| &page.1)),
            ("fallback for", self.fallback_for.as_ref()),
            ("renews", self.renewed_session.as_ref()),
            ("function:", self.function.as_ref()),
        ];
        for (name, text) in notes {
            text.iter().try_for_each(|text| write!(f, ", {name} {text}"))?;
        }
        Ok(())
    }
}
