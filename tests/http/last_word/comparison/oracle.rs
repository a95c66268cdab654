//! Decides whether a client may get a response, from what the origin has sent so far.

use meridian_tests::client::Reply;

use super::case::{Gate, Kind, Resource, Validator, Visit};
use super::origin::{ALLOW_ORIGIN, Exchange, allow_origin};

/// Why a client may get a body that the origin did not send for its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reuse {
    OwnRevalidation,
    StatedForGuest,
    StatedForUser,
    StatedError,
    OwnVariant,
    GuessedForGuest,
    GuessedCodeForUser,
    ComparedMediaForUser,
    /// Only a guest check has fetched it.
    Checked,
    /// Expired, but just fetched or revalidated for the client or a concurrent one.
    JustFetched,
    OwnCopy,
    GuestsCopy,
    LastResort,
}

impl Reuse {
    pub(super) const ALL: [Self; 13] = [
        Self::OwnRevalidation,
        Self::StatedForGuest,
        Self::StatedForUser,
        Self::StatedError,
        Self::OwnVariant,
        Self::GuessedForGuest,
        Self::GuessedCodeForUser,
        Self::ComparedMediaForUser,
        Self::Checked,
        Self::JustFetched,
        Self::OwnCopy,
        Self::GuestsCopy,
        Self::LastResort,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The origin never sent it.
    InventedResponse,
    UsersResponse,
    /// A copy without a TTL for a client that the origin would refuse, after it has refused a guest.
    OutsidersCopy,
    SharedError,
    /// The origin sent the client an error, and no rule lets a copy replace that.
    ReplacedError,
    /// The origin got the request, and would have answered it.
    ReplacedAnswer,
    SkippedOrigin,
    WrongCookie,
    RepeatedRequest,
}

/// The settings of a site that the rules depend on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Site {
    pub(super) has_last_resort: bool,
    pub(super) has_failure_ttl: bool,
}

/// A response, and everything that the origin sent until its step ended.
pub(super) struct Evidence<'a> {
    pub(super) site: Site,
    pub(super) resource: Resource,
    pub(super) exchanges: &'a [Exchange],
    pub(super) visit: Visit,
    pub(super) reply: &'a Reply,
}

impl Evidence<'_> {
    /// `Ok(None)` is the origin's own answer.
    pub(super) fn judge_reply(&self) -> Result<Option<Reuse>, Fault> {
        let own: Vec<_> = self.exchanges.iter().filter(|sent| self.is_own(sent)).collect();
        // The only documented retry of an answered request is that of a 503.
        if own.len() > 1 + usize::from(own.first().is_some_and(|first| first.status == 503)) {
            return Err(Fault::RepeatedRequest);
        }
        let cookie = self.reply.header("set-cookie");
        if let Some(answer) = own.iter().rfind(|sent| self.matches_reply(sent) && self.has_cors()) {
            if cookie != answer.set_cookie.as_deref() {
                return Err(Fault::WrongCookie);
            }
            return Ok(answer.is_not_modified.then_some(Reuse::OwnRevalidation));
        }
        if cookie.is_some() && !own.iter().any(|sent| sent.set_cookie.as_deref() == cookie) {
            return Err(Fault::WrongCookie);
        }
        let sources: Vec<_> =
            self.exchanges.iter().filter(|sent| self.matches_reply(sent)).collect();
        // Once the origin has answered this very request, only its failure allows anything else.
        let hits =
            sources.iter().filter(|_| own.is_empty()).filter_map(|sent| self.allow_hit(sent));
        let copies = sources.iter().filter_map(|sent| self.allow_copy(sent));
        if let Some(reuse) = hits.chain(copies).min() {
            if reuse >= Reuse::GuestsCopy && self.is_known_outsider() {
                return Err(Fault::OutsidersCopy);
            }
            return Ok(Some(reuse));
        }
        Err(match own.last() {
            _ if sources.is_empty() => Fault::InventedResponse,
            _ if sources.iter().all(|sent| sent.login.is_some()) => Fault::UsersResponse,
            _ if self.reply.status.as_u16() >= 400 => Fault::SharedError,
            Some(answer) if answer.status >= 500 => Fault::ReplacedError,
            Some(_) => Fault::ReplacedAnswer,
            None => Fault::SkippedOrigin,
        })
    }

    fn is_known_outsider(&self) -> bool {
        let Resource { kind, cache_control, validator, gate, .. } = self.resource;
        let is_guessed = matches!(kind, Kind::Code | Kind::Media) && validator == Validator::Date;
        let is_refusal = |sent: &Exchange| {
            sent.status == 403 && sent.login.is_none() && sent.step < self.visit.step
        };
        gate == Gate::OfficeOnly
            && !gate.admits(self.visit.address)
            && !(is_guessed || cache_control.ends_with("=3600"))
            && self.exchanges.iter().any(is_refusal)
    }

    fn is_own(&self, sent: &Exchange) -> bool {
        sent.visit == Some(self.visit.id)
    }

    fn matches_reply(&self, sent: &Exchange) -> bool {
        self.reply.status == sent.status && self.reply.body == sent.body
    }

    /// Whether the response has the CORS header that the origin sends this client, if any.
    fn has_cors(&self) -> bool {
        let want = allow_origin(self.resource.cors, self.visit.foreign_origin);
        want.is_none() || want == self.reply.header(ALLOW_ORIGIN)
    }

    fn allow_hit(&self, source: &Exchange) -> Option<Reuse> {
        let reuse = self.admit_client(source)?;
        let is_check = source.visit.is_none();
        if source.is_expired {
            // A check may still be running when the next step starts.
            let is_concurrent = source.step + usize::from(is_check) >= self.visit.step;
            return is_concurrent.then_some(Reuse::JustFetched);
        }
        if self.visit.is_reload && !has_stated_ttl(source) && source.step < self.visit.step {
            return None;
        }
        Some(if is_check && reuse == Reuse::StatedForUser { Reuse::Checked } else { reuse })
    }

    /// Why the client may get `source` while it is fresh.
    fn admit_client(&self, source: &Exchange) -> Option<Reuse> {
        let Resource { kind, validator, varies_by_cookie, .. } = self.resource;
        let cookie = find_cookie(self.visit.login);
        if !is_storable(source) || varies_by_cookie && cookie != find_cookie(source.login) {
            return None;
        }
        if source.login.is_some() {
            let is_own_variant = varies_by_cookie && cookie.is_some() && has_stated_ttl(source);
            return is_own_variant.then_some(Reuse::OwnVariant);
        }
        let is_guest = self.visit.login.is_none();
        if has_stated_ttl(source) {
            return match source.status {
                400.. => is_guest.then_some(Reuse::StatedError),
                _ => Some(if is_guest { Reuse::StatedForGuest } else { Reuse::StatedForUser }),
            };
        }
        let is_dated = source.status == 200 && validator == Validator::Date;
        if !is_dated || !source.cache_control.is_empty() || !self.has_cors() {
            return None;
        }
        let is_users = |sent: &Exchange| sent.login.is_some() && self.matches_reply(sent);
        match kind {
            Kind::Page | Kind::Data => None,
            _ if is_guest => Some(Reuse::GuessedForGuest),
            Kind::Code => Some(Reuse::GuessedCodeForUser),
            Kind::Media => {
                self.exchanges.iter().any(is_users).then_some(Reuse::ComparedMediaForUser)
            }
        }
    }

    /// Why `source` may replace one of the errors that concern this client.
    fn allow_copy(&self, source: &Exchange) -> Option<Reuse> {
        let has_own_answer = self.exchanges.iter().any(|sent| self.is_own(sent));
        let failures = self.exchanges.iter().filter(|sent| {
            let is_recent = self.site.has_failure_ttl || sent.step == self.visit.step;
            let is_shared = !has_own_answer && sent.login.is_none() && is_recent;
            sent.status >= 500 && (self.is_own(sent) || is_shared)
        });
        failures.filter_map(|failure| self.replace_error(source, failure.status)).min()
    }

    fn replace_error(&self, source: &Exchange, status: u16) -> Option<Reuse> {
        let kind = self.resource.kind;
        let is_guest = self.visit.login.is_none();
        let is_users_data = !is_guest && kind == Kind::Data;
        if self.visit.is_reload || is_users_data || !is_storable(source) {
            return None;
        }
        let is_admitted = self.admit_client(source).is_some();
        if source.status >= 400 && !is_admitted {
            return None;
        }
        let is_outage = (502..=504).contains(&status);
        if !["no-cache", "s-maxage=3600"].contains(&source.cache_control) {
            if is_admitted {
                return Some(Reuse::OwnCopy);
            }
            let is_wanted = match kind {
                Kind::Page => self.visit.accepts_html,
                Kind::Code | Kind::Media => true,
                Kind::Data => false,
            };
            if source.login.is_none() && is_guest && is_outage && is_wanted {
                return Some(Reuse::GuestsCopy);
            }
        }
        let is_covered = is_admitted || source.login.is_none() && (is_guest || is_outage);
        (self.site.has_last_resort && is_covered).then_some(Reuse::LastResort)
    }
}

fn find_cookie<'a>(login: Option<(&str, &'a str)>) -> Option<&'a str> {
    login.and_then(|(name, value)| (name == "cookie").then_some(value))
}

/// A guest check is cached without its cookie.
fn is_storable(sent: &Exchange) -> bool {
    let is_forbidden = sent.cache_control.contains("private") || sent.cache_control == "no-store";
    !is_forbidden && (sent.set_cookie.is_none() || sent.visit.is_none())
}

fn has_stated_ttl(sent: &Exchange) -> bool {
    sent.cache_control.ends_with("=3600")
}
