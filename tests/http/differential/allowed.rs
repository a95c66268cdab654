//! The differences that are no failure. `deploy/manual/internals/hops.md` gives the reason for each.

use serde_json::Value;

use crate::differential::case::{Case, Change};
use crate::differential::message::{Difference, Exchange, Message};
use crate::differential::origin::ERROR_PAGE;
use crate::differential::samples::Class;
use crate::differential::script::{Round, Step};

/// They describe the route, the time or the framing of one message.
const PER_MESSAGE: [&str; 10] = [
    "header age",
    "header cache-status",
    "header cdn-loop",
    "header connection",
    "header content-length",
    "header date",
    "header proxy-status",
    "header server-timing",
    "header transfer-encoding",
    "header via",
];

fn remove_per_message(message: &mut Message) {
    for part in PER_MESSAGE {
        message.0.remove(part);
    }
}

fn cut_at(value: &str, mark: &str) -> String {
    value.split(mark).next().unwrap().to_owned()
}

pub(super) fn normalize_request(request: &mut Message) {
    remove_per_message(request);
    request.edit("header x-deadline", |_| "a time".to_owned());
    request.edit("header x-amz-date", |_| "a time".to_owned());
    request.edit("header authorization", |value| cut_at(value, "Credential="));
}

pub(super) fn normalize_response(response: &mut Message) {
    // `browser_ttl` adds the age to `max-age`. All TTLs and ages of the test are whole hours.

    response.edit("header cache-control", |value| {
        let round = |directive: &str| match directive.strip_prefix("max-age=") {
            Some(seconds) => format!("max-age={}h", seconds.parse::<u64>().unwrap() / 3600),
            None => directive.to_owned(),
        };
        value.split(", ").map(round).collect::<Vec<_>>().join(", ")
    });
    remove_per_message(response);
    response.0.remove("header content-encoding");
    response.edit("header etag", |value| cut_at(value, "-gzip").replace('"', ""));
    response.edit("header ratelimit", |value| cut_at(value, ";w="));
    response.edit("header set-cookie", |value| {
        let hide = |one| if str::starts_with(one, "affinity=") { "affinity" } else { one };
        value.split(", ").map(hide).collect::<Vec<_>>().join(", ")
    });
}

fn is_vary_by_coding(difference: &Difference) -> bool {
    let strip = |vary: &str| vary.replace("Accept-Encoding", "").replace(", ", "");
    difference.part == "header vary" && strip(&difference.expected) == strip(&difference.found)
}

/// Two exchanges for the same step.
pub(super) struct Pair<'p> {
    pub(super) case: &'p Case,
    pub(super) step: &'p Step,
    pub(super) expected: &'p Exchange,
    pub(super) found: &'p Exchange,
}

impl Pair<'_> {
    fn has_any(&self, test: impl Fn(&Exchange) -> bool) -> bool {
        test(self.expected) || test(self.found)
    }

    /// Whether a refresh may be running, so that later steps depend on when it ends.
    pub(super) fn starts_refresh(&self) -> bool {
        let is_stale = |one: &Exchange| {
            let status = &one.cache_status;
            status.is_empty() || status.contains("hit; ttl=-") || status.contains("hit; ttl=0")
        };
        // If the response to credentials does not replace an expired one, an anonymous fetch does.
        let leaves_expired = |one: &Exchange| {
            let is_hidden = one.cache_status.is_empty() && self.step.round >= Round::Purged;
            is_hidden
                || one.cache_status.split(", ").any(|hop| {
                    (hop.contains("fwd=stale") || hop.contains("fwd=miss"))
                        && !hop.contains("stored")
                        && !hop.contains("fwd-status=5")
                })
        };
        let request = &self.step.request;
        let has_credentials = request.has_header("cookie") || request.has_header("authorization");
        self.case.uses("/rule/stale_while_revalidate") && self.has_any(is_stale)
            || has_credentials && self.has_any(leaves_expired)
    }

    /// For all properties.
    pub(super) fn allows_background_work(&self, difference: &Difference) -> bool {
        let part = difference.part.as_str();
        if part.starts_with("origin") {
            let has_range = |one: &Exchange| {
                one.origin_requests.iter().any(|sent| !sent.header("range").is_empty())
            };
            let has_slices = self.case.uses("/slice_size") && self.has_any(has_range);
            return self.starts_refresh() || has_slices;
        }

        // With a hit-for-miss mark from before a site change, a file is fetched in one piece.
        let may_be_sliced = self.case.script.page.is_large && self.case.uses("/slice_size");
        if may_be_sliced && self.case.change.is_some() && is_vary_by_coding(difference) {
            return true;
        }
        part != "status" && self.has_any(|one| one.response.get("body") == ERROR_PAGE)
    }

    /// Whether a cluster may cache other responses than one edge from this step on.
    pub(super) fn may_diverge(&self) -> bool {
        // Edges fetch error pages while their sites still differ, and then skip the parent for a while.
        let is_moved = self.case.change.as_ref().is_some_and(|one| {
            one.sample.get("shielded").is_some() || self.case.uses("/rule/error_pages")
        });
        self.case.topology.has_parents()
            && ((is_moved && self.step.round > Round::Cold) || self.differs_in_marks())
    }

    /// Whether one deployment has passed on a client's own condition, range or parameter, and the
    /// other has fetched for its cache. The hit-for-miss marks of each edge decide that.
    fn differs_in_marks(&self) -> bool {
        let request = &self.step.request;
        let has_own_input = request.has_header("if-")
            || request.has_header("range")
            || request.target.contains('?');
        // The test's clients accept no trailers, and request no whole slices.
        let is_for_cache = |one: &Exchange| {
            one.origin_requests.iter().any(|sent| {
                !sent.header("te").is_empty() || sent.header("range").len() > "bytes=0-11".len()
            })
        };
        // A request to a bucket or for a part has no `TE`. For the cache, it still loses the client's
        // condition, and always names its encodings.
        let is_sent_once = |name: &&str| {
            let has = |one: &Exchange| {
                one.origin_requests.iter().any(|sent| !sent.header(name).is_empty())
            };
            has(self.expected) != has(self.found)
        };
        let mut signs = vec!["if-none-match", "if-modified-since"];
        signs.retain(|name| {
            request.has_header(name) && (self.case.uses("/s3") || self.case.uses("/upstream/s3"))
        });
        signs.extend(request.has_header("range").then_some("accept-encoding"));
        let is_new_edge = self.case.script.is_roaming && signs.iter().any(is_sent_once);
        has_own_input
            && !self.has_any(|one| one.origin_requests.is_empty())
            && (is_for_cache(self.expected) != is_for_cache(self.found) || is_new_edge)
    }

    /// A child may get a sliced file in one piece, or have newer settings than the cached response.
    fn may_compress_differently(&self) -> bool {
        let is_changed = |key| self.case.change.iter().any(|one| one.sample.get(key).is_some());
        self.case.script.page.is_large || ["compression", "profile"].into_iter().any(is_changed)
    }

    /// Whether a child has relayed its parent's hit to a logged-in client in place of a 304.
    fn is_relayed_hit(&self) -> bool {
        let statuses = [self.expected, self.found].map(|one| one.response.get("status"));
        let is_uncached = ["detail=cookie", "detail=authorization"]
            .iter()
            .any(|detail| self.found.cache_status.contains(detail));
        statuses == ["304", "200"] && is_uncached && self.found.origin_requests.is_empty()
    }

    /// For property A.
    pub(super) fn allows_in_cluster(&self, difference: &Difference) -> bool {
        let part = difference.part.as_str();
        if part == "origin header x-country" {
            let is_forged = !self.step.request.is_from_proxy;
            return is_forged && self.case.topology.has_front_door && difference.found.is_empty();
        }
        if is_vary_by_coding(difference) && self.may_compress_differently() || self.is_relayed_hit()
        {
            return true;
        }
        // A cached response keeps the old rule's headers, but an edge without a copy applies the new rule.
        let is_retained =
            self.case.change.as_ref().is_some_and(|one| may_change(&one.sample, part));
        (is_retained && self.step.round > Round::Cold)
            || (part == "header ratelimit" && self.case.script.is_roaming)
    }

    /// For property C: whether a response may stay cached, although a cold edge would send another.
    pub(super) fn allows_old_response(&self, change: &Change) -> bool {
        match change.class {
            Class::Content | Class::Audience => false,
            Class::Members => {
                change.sample.get("hosts").is_none() && self.case.uses("/backup_origins")
            }
            Class::Retained | Class::ClientHeaders | Class::None => {
                let drops_parameters =
                    ["/query", "/rule/query", "/preset"].iter().any(|key| self.case.uses(key));
                !self.case.script.page.declares_all_input()
                    || (drops_parameters && self.step.request.target.contains('?'))
            }
        }
    }

    /// For property B.
    pub(super) fn allows_for_edit(&self, difference: &Difference) -> bool {
        let edit = self.case.edit.as_ref().unwrap();
        let lacks_validators =
            may_change(edit, "header etag") && self.step.request.has_header("if-");
        (lacks_validators && self.expected.response.get("status") == "304")
            || may_change(edit, &difference.part)
    }
}

/// Whether `part` is one of the headers in the `changes` of a sample.
fn may_change(sample: &Value, part: &str) -> bool {
    let Some(name) = part.strip_prefix("header ") else { return false };
    let mut patterns = sample["changes"].as_array().into_iter().flatten().filter_map(Value::as_str);
    patterns.any(|one| one.strip_suffix('*').map_or(name == one, |prefix| name.starts_with(prefix)))
}
