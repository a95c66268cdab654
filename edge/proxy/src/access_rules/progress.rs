//! The progress of a request through the access rules, from the client's URL to the effective one.

use http::Uri;
use meridian_edge_base::message::header_edits::AccessEffects;
use meridian_edge_site::access_rules::{AccessRules, AuthAliases};
use meridian_edge_site::plan::Plan;
use meridian_edge_site::rules::RuleSet;

use crate::access_rules::credentials::Credentials;
use crate::access_rules::signed_link::SignedLink;

/// Which URL of a request is being checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// The URL with which the request reached the site. All layers apply.
    #[default]
    Client,
    /// Like `Client`, after a signature was removed from the path. That signature is the first in
    /// `Credentials::signatures`.
    SignedLink,
    /// A URL that the site's function fetches before the rewrite. Access rules and the rewrite
    /// apply.
    BeforeRewrite,
    /// The effective URL. Only access rules apply.
    Effective,
}

/// Whether access rules apply to a subrequest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum AccessCheck {
    #[default]
    Required,
    /// The subrequest is for the URL that the function received, whose rules the client has already
    /// passed.
    Passed,
    /// The function has set `skipAccessRules`.
    Skipped,
}

/// The access state of a request when it reaches a function. Subrequests inherit it.
#[derive(Clone, Default)]
pub(crate) struct AccessContext {
    pub(crate) credentials: Credentials,
    pub(crate) passed: AccessRules,
    /// The access rules that have restricted which clients reach this point. Only tracked for sites
    /// with a function.
    pub(crate) guards: RuleSet,
    /// The response to the client will be `private`. Those to subrequests then need not be, so the
    /// function can still cache them.
    pub(super) is_restricted: bool,
    /// The rule whose auth service decides on a miss.
    pub(crate) miss_auth: Option<u16>,
    /// Those of the URL that was checked last.
    pub(super) auth_aliases: AuthAliases,
    /// The function runs for the client's URL only, so the rewrite applies to its subrequests.
    pub(super) is_rewrite_deferred: bool,
    pub(crate) check: AccessCheck,
}

#[derive(Default)]
pub(crate) struct AccessProgress {
    pub(super) stage: Stage,
    /// The rules that match the client's URL, which select security headers and error pages. Empty
    /// for a subrequest of the site's own function.
    pub(crate) client_matched: RuleSet,
    /// For the current URL. It moves to the request when all checks have passed.
    pub(crate) plan: Plan,
    /// The access rules required for the current URL. Computed once, so they stay the same while
    /// layers change the request.
    pub(super) required: Option<AccessRules>,
    /// Number of completed steps for the current URL.
    pub(super) done: usize,
    /// The access rules that the request will have passed if the current step allows it.
    pub(super) pending: AccessRules,
    pub(crate) access: AccessContext,
    /// The layers' changes to the response.
    pub(crate) effects: AccessEffects,
    /// Whether the response has to be `private`.
    pub(crate) is_private: bool,
    /// The rules that matched the URL before the rewrite. Empty without a rewrite.
    pub(super) rewritten_by: RuleSet,
}

impl AccessProgress {
    /// For a client's request.
    pub(crate) fn for_client(plan: Plan) -> Self {
        Self { client_matched: plan.rules(), plan, ..Self::default() }
    }

    /// For a client's request that had a signature in its path.
    pub(crate) fn require_path_signature(&mut self, link: &SignedLink) {
        self.stage = Stage::SignedLink;
        self.access.credentials.signatures.push(link.signature.clone());
    }

    /// For a subrequest of the site's own function.
    pub(crate) fn for_subrequest(plan: Plan, access: AccessContext) -> Self {
        let stage =
            if access.is_rewrite_deferred { Stage::BeforeRewrite } else { Stage::Effective };
        let required = (access.check != AccessCheck::Required).then(AccessRules::default);
        Self { stage, plan, required, access, ..Self::default() }
    }

    /// For a subrequest of another site's function.
    pub(crate) fn for_other_site(plan: Plan, access: &AccessContext) -> Self {
        let credentials = access.credentials.for_other_site();
        Self {
            access: AccessContext { credentials, ..AccessContext::default() },
            ..Self::for_client(plan)
        }
    }

    /// Records that the current step has allowed the request.
    pub(crate) fn complete_step(&mut self, effects: AccessEffects) {
        self.done += 1;
        self.access.passed = self.pending;
        self.effects.merge(effects);
    }

    /// Starts again for the URL that `from` was rewritten to.
    pub(super) fn follow_rewrite(&mut self, from: Uri, plan: Plan) {
        let credentials = &mut self.access.credentials;
        credentials.client_target.get_or_insert_with(|| from.clone());
        credentials.rewritten_from = Some(from);
        self.required = (self.access.check == AccessCheck::Skipped).then(AccessRules::default);
        self.stage = Stage::Effective;
        self.done = 0;
        self.rewritten_by = self.plan.rules();
        self.plan = plan;
    }
}
