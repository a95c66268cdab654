//! Requests and responses as named parts. The name of a part that differs is the kind of a failure.

use std::collections::{BTreeMap, BTreeSet};

use http::HeaderMap;

/// Parts such as `status`, `header vary` and `body user`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Message(pub(super) BTreeMap<String, String>);

/// What one request of a client has caused.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) response: Message,
    pub(super) cache_status: String,
    pub(super) origin_requests: Vec<Message>,
}

#[derive(Debug, Clone)]
pub(super) struct Difference {
    pub(super) part: String,
    pub(super) expected: String,
    pub(super) found: String,
}

impl Message {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let mut message = Self::default();
        for (name, value) in headers {
            message.add(&format!("header {name}"), value.to_str().unwrap());
        }
        message
    }

    pub(super) fn add(&mut self, part: &str, value: &str) {
        let list = self.0.entry(part.to_owned()).or_default();
        list.extend([if list.is_empty() { "" } else { ", " }, value]);
    }

    pub(super) fn add_body(&mut self, body: &str) {
        for line in body.lines() {
            match line.split_once('=').filter(|_| body.starts_with("version=")) {
                Some((name, value)) => self.add(&format!("body {name}"), value),
                None if line.starts_with('.') => self.add("body padding", &line.len().to_string()),
                None => self.add("body", line),
            }
        }
    }

    /// Empty if the part is missing.
    pub(super) fn get(&self, part: &str) -> &str {
        self.0.get(part).map_or("", String::as_str)
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.get(&format!("header {name}"))
    }

    pub(super) fn edit(&mut self, part: &str, change: impl FnOnce(&str) -> String) {
        if let Some(value) = self.0.get_mut(part) {
            *value = change(value);
        }
    }

    /// The status comes first, then the body, then the headers.
    pub(super) fn list_differences(&self, found: &Self) -> Vec<Difference> {
        if self == found {
            return Vec::new();
        }
        let parts = self.0.keys().chain(found.0.keys());
        let parts: BTreeSet<_> = parts.map(|part| (part != "status", part)).collect();
        let differing =
            parts.into_iter().filter(|(_, part)| self.0.get(*part) != found.0.get(*part));
        Vec::from_iter(differing.map(|(_, part)| Difference {
            part: part.clone(),
            expected: self.get(part).to_owned(),
            found: found.get(part).to_owned(),
        }))
    }
}
