//! How far a request has come through the access rules, on its way from the client's URL to the effective one.

use std::sync::Arc;

use http::Uri;

use crate::access_rules::credentials::Credentials;
use crate::access_rules::signed_link::SignedLink;
use crate::http::extra_fields::Extra;
use crate::purge::seen_as::SeenAs;
use crate::site::access_rules::AccessRules;
use crate::site::rules::Matched;

/// Which URL of a request is being checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// The one with which it reached the site. All layers apply.
    #[default]
    Client,
    /// The same, after a signature was taken out of its path. That is the first of the credentials' signatures.
    SignedLink,
    /// One that the site's function fetches before the rewrite. Access rules and the rewrite apply.
    BeforeRewrite,
    /// The effective one. Only access rules apply.
    Effective,
}

/// Whether access rules apply to a subrequest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum AccessCheck {
    #[default]
    Required,
    /// It is for the URL that the function received, which the client has passed.
    Passed,
    /// The function has set `skipAccessRules`.
    Skipped,
}

/// What a request has when it reaches a function. The subrequests start with it.
#[derive(Clone, Default)]
pub(crate) struct Clearance {
    pub(super) credentials: Credentials,
    pub(crate) passed: AccessRules,
    /// The rules that have restricted which clients get here. Only for sites with a function.
    pub(super) guards: Matched,
    /// The rule whose auth service decides on a miss.
    pub(crate) miss_auth: Option<u16>,
    /// The function runs for the client's URL only, so the rewrite applies to its subrequests.
    pub(super) is_rewrite_deferred: bool,
    pub(super) check: AccessCheck,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Progress {
    pub(super) stage: Stage,
    /// The rules that match the client's URL, which choose security headers and error pages. None for a subrequest of
    /// the site's own function.
    pub(crate) client_matched: Matched,
    /// The rules that match the current URL.
    pub(crate) matched: Matched,
    /// Its access rules. They stay the same while layers change the request.
    pub(super) required: Option<AccessRules>,
    /// The number of its steps that are done.
    pub(super) done: usize,
    /// The access rules that it has passed if the current step lets it go on.
    pub(super) pending: AccessRules,
    pub(crate) clearance: Clearance,
    /// What the layers add to the response.
    pub(crate) extra: Extra,
    /// Where the client sees the response, if that is not the current URL.
    pub(crate) seen_as: Option<Arc<SeenAs>>,
    /// The rules that matched the URL before the rewrite. None without a rewrite.
    pub(super) rewritten_by: Matched,
}

impl Progress {
    /// For a client's request that matches these rules.
    pub(crate) fn of_client(matched: Matched) -> Self {
        Self { client_matched: matched, matched, ..Self::default() }
    }

    /// For a client's request that had a signature in its path.
    pub(crate) fn require_path_signature(&mut self, link: &SignedLink) {
        self.stage = Stage::SignedLink;
        self.clearance.credentials.signatures.push(link.signature.clone());
    }

    /// For a subrequest of the site's own function.
    pub(crate) fn of_subrequest(
        matched: Matched,
        clearance: Clearance,
        seen_as: Option<Arc<SeenAs>>,
    ) -> Self {
        let stage =
            if clearance.is_rewrite_deferred { Stage::BeforeRewrite } else { Stage::Effective };
        let required = (clearance.check != AccessCheck::Required).then(AccessRules::default);
        Self { stage, matched, required, clearance, seen_as, ..Self::default() }
    }

    /// For a subrequest of another site's function.
    pub(crate) fn of_other_site(matched: Matched, clearance: &Clearance) -> Self {
        let credentials = clearance.credentials.for_other_site();
        Self {
            clearance: Clearance { credentials, ..Clearance::default() },
            ..Self::of_client(matched)
        }
    }

    /// Records that the current step has let the request go on.
    pub(crate) fn complete_step(&mut self, extra: Extra) {
        self.done += 1;
        self.clearance.passed = self.pending;
        self.extra.join(extra);
    }

    /// Starts again for the URL that `from` was rewritten to, which matches these rules.
    pub(super) fn follow_rewrite(&mut self, from: Uri, matched: Matched, seen_as: Arc<SeenAs>) {
        let credentials = &mut self.clearance.credentials;
        credentials.client_target.get_or_insert_with(|| from.clone());
        credentials.rewritten_from = Some(from);
        self.required = (self.clearance.check == AccessCheck::Skipped).then(AccessRules::default);
        self.stage = Stage::Effective;
        self.done = 0;
        self.rewritten_by = self.matched;
        self.matched = matched;
        self.seen_as = Some(seen_as);
    }
}
