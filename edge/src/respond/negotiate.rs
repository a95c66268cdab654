//! Chooses the form of a stored response for a request: the original one, or an encoding created
//! from it (RFC 9110 §12.5.3). Also orders the creation of encodings for later requests.
//!
//! If `If-None-Match` names a form that the client has, the response is about that form. A `Range`
//! refers to the unencoded form, which exists from the start and does not change, unless `If-Range`
//! or `If-Match` names another form. An `If-Range` with a date never matches a response with
//! several forms, since they share the date.

use std::borrow::Cow;

use http::{HeaderMap, Method, StatusCode, header};
use meridian_edge_rules::coding::{Accepted, Choice, Coding, choose};
use meridian_edge_rules::derived::{
    ClientCopy, client_copy, derived, forbids_transformation, vary_by_coding, vary_by_dictionary,
};
use meridian_edge_rules::dictionary::{USE_AS_DICTIONARY, add_id, set_pattern};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::validate::{EntityTag, is_named_by_if_match};

use crate::site::Site;
use crate::state::Core;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::encoder::Plan;
use crate::store::encodings::Forms;
use crate::store::header_lines::{Fields, HeaderLines, closed, opened};
use crate::store::key::CacheKey;
use crate::upstream::peer_edges::SITE;

/// The form that a request gets.
#[derive(Debug)]
pub(crate) struct Form<'a, B, F: Clone> {
    pub(crate) head: Cow<'a, StoredHead<F>>,
    pub(crate) body: B,
    /// Whether the edge may use a `Range` with it.
    pub(crate) ranges: bool,
}

/// The form of `stored` for `request`. `None`: the client accepts none of them.
pub(crate) fn of_stored<'a>(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    stored: &'a Stored,
) -> Option<Form<'a, &'a StoredBody, HeaderLines>> {
    // An edge behind this shield needs the unencoded body for its own deltas.
    if stored.is_dictionary()
        && request.headers.contains_key(SITE)
        && let Some(Form { head, ranges, .. }) = of_arriving(request, stored.head(), true)
    {
        return Some(Form { head, body: stored.body(), ranges });
    }
    select_for_client(core, site, request, stored)
}

/// The same for a request that is not from another edge.
pub(crate) fn select_for_client<'a>(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    stored: &'a Stored,
) -> Option<Form<'a, &'a StoredBody, HeaderLines>> {
    match (stored.forms(), &site.compression) {
        (Some(forms), Some(plan)) => among(core, plan, request, stored, forms),
        (None, _) | (_, None) => Some(as_it_came(stored.head(), stored.body())),
    }
}

/// The same for a response that is still arriving: only the original form exists.
pub(crate) fn of_arriving<'a, F: Fields>(
    request: &RequestView<'_>,
    head: &'a StoredHead<F>,
    has_forms: bool,
) -> Option<Form<'a, (), F>> {
    let whole = as_it_came(head, ());
    if !has_forms {
        return Some(whole);
    }
    let accepted = Accepted::of(request.headers);
    match client_copy(request, head, accepted) {
        Some(ClientCopy::Identity) => Some(whole),
        Some(ClientCopy::Coded(coding, tag)) => Some(unmade(head, coding, tag, ())),
        None if accepted.accepts_identity() => {
            Some(Form { ranges: !is_dated(request.headers), ..whole })
        }
        None => None,
    }
}

/// Whether the edge may create encodings of a response of `site` once it is stored. If so, the
/// response varies by `Accept-Encoding`.
pub(crate) fn will_have_forms(
    site: &Site,
    status: StatusCode,
    fields: &mut HeaderMap,
    length: Option<u64>,
) -> bool {
    let plan = site.compression.as_ref();
    let concerned = plan.is_some_and(|plan| plan.concerns(status, fields, length));
    if concerned {
        vary_by_coding(fields);
    }
    concerned
}

/// Room for the encodings of a response that is about to be stored, if it may have any and is
/// complete.
pub(crate) fn first_forms(
    site: &Site,
    key: &CacheKey,
    head: &mut StoredHead,
    body: &StoredBody,
) -> Option<Forms<StoredBody>> {
    let concerned = will_have_forms(site, head.status, &mut head.headers, Some(body.len()));
    (concerned && body.is_whole()).then(|| {
        announce_dictionary(site, key, &mut head.headers);
        Forms::new(key.clone(), body.clone())
    })
}

/// Makes a response with forms a dictionary for its other versions, if a rule or the origin names them (RFC 9842).
pub(crate) fn announce_dictionary(site: &Site, key: &CacheKey, headers: &mut HeaderMap) {
    let resource = key.resource();
    if let Some(parts) = site.rules.find_delta_pattern(resource.target) {
        set_pattern(headers, &parts);
    }
    if headers.contains_key(USE_AS_DICTIONARY)
        && site.config.compression.max_deltas() > 0
        && resource.places().last().is_some_and(|of_client| add_id(headers, of_client.target))
    {
        vary_by_dictionary(headers);
    }
}

/// Creates the best encoding for requests like this one, after `stored` was stored.
pub(crate) fn prepare(core: &Core, site: &Site, request: &HeaderMap, stored: Option<&Stored>) {
    if let (Some(forms), Some(plan)) = (stored.and_then(Stored::forms), &site.compression) {
        order(core, plan, forms, choose(Accepted::of(request), offer(plan, request)));
    }
}

/// Whether `request` would get an encoding of `stored` that is not made yet.
pub(crate) fn lacks_form(site: &Site, request: &HeaderMap, stored: &Stored) -> bool {
    let (Some(forms), Some(plan)) = (stored.forms(), &site.compression) else { return false };
    let best = choose(Accepted::of(request), offer(plan, request));
    matches!(best, Choice::Coded(coding) if forms.bodies().coded(coding).is_none())
}

/// The original form.
pub(crate) fn as_it_came<B, F: Clone>(head: &StoredHead<F>, body: B) -> Form<'_, B, F> {
    Form { head: Cow::Borrowed(head), body, ranges: true }
}

/// A form that the client has, but the edge has not: only for a 304.
fn unmade<B, F: Fields>(
    head: &StoredHead<F>,
    coding: Coding,
    tag: EntityTag,
    body: B,
) -> Form<'_, B, F> {
    let head = closed(&derived(&opened(head), coding, Some(tag), 0));
    Form { head: Cow::Owned(head), body, ranges: false }
}

fn among<'a>(
    core: &Core,
    plan: &Plan,
    request: &RequestView<'_>,
    stored: &'a Stored,
    forms: &'a Forms<StoredBody>,
) -> Option<Form<'a, &'a StoredBody, HeaderLines>> {
    let fields = request.headers;
    let whole = as_it_came(stored.head(), stored.body());
    let coded = |coding| {
        let (head, body) = forms.form(stored.head(), coding)?;
        Some(Form { head: Cow::Borrowed(head), body, ranges: true })
    };
    let accepted = Accepted::of(fields);
    match client_copy(request, stored.head(), accepted) {
        Some(ClientCopy::Identity) => return Some(whole),
        Some(ClientCopy::Coded(coding, tag)) => {
            let same = |form: &Form<'_, _, _>| form.head.validators.etag.as_ref() == Some(&tag);
            let made = coded(coding).filter(same);
            return made.or_else(|| Some(unmade(stored.head(), coding, tag, stored.body())));
        }
        None => {}
    }
    if *request.method == Method::GET && fields.contains_key(header::RANGE) {
        let if_range = fields.get(header::IF_RANGE);
        if if_range.is_some() || fields.contains_key(header::IF_MATCH) {
            let tag = if_range.and_then(|field| EntityTag::parse(field.as_bytes()));
            let names = |form: &Form<'_, _, _>| {
                let ours = &form.head.validators;
                ours.etag.as_ref().zip(tag.as_ref()).is_some_and(|(own, tag)| own.strong_eq(tag))
                    || is_named_by_if_match(fields, ours)
            };
            if accepted.accepts_identity() && names(&whole) {
                return Some(whole);
            }
            let wanted = Coding::ALL.into_iter().filter(|coding| accepted.accepts(*coding));
            if let Some(form) = wanted.filter_map(coded).find(names) {
                return Some(form);
            }
        }
        if if_range.is_none() && accepted.accepts_identity() {
            return Some(whole);
        }
    }
    order(core, plan, forms, choose(accepted, offer(plan, fields)));
    let made = offer(plan, fields).filter(|coding| forms.bodies().coded(*coding).is_some());
    let form = match choose(accepted, made) {
        Choice::Identity => whole,
        Choice::Coded(coding) => coded(coding).unwrap_or(whole),
        Choice::NotAcceptable => return None,
    };
    Some(Form { ranges: !is_dated(fields), ..form })
}

/// The encodings allowed for a request: none if it forbids transformations.
fn offer(plan: &Plan, request: &HeaderMap) -> impl Iterator<Item = Coding> {
    let forbidden = forbids_transformation(request, &header::CACHE_CONTROL);
    plan.codings.iter().copied().filter(move |_| !forbidden)
}

fn order(core: &Core, plan: &Plan, forms: &Forms<StoredBody>, choice: Choice) {
    if let Choice::Coded(coding) = choice
        && forms.bodies().coded(coding).is_none()
    {
        core.edge.compressor.order(forms.bodies(), coding, plan.levels);
    }
}

/// Whether `If-Range` is anything else than a single tag.
fn is_dated(request: &HeaderMap) -> bool {
    let field = request.get(header::IF_RANGE);
    field.is_some_and(|field| EntityTag::parse(field.as_bytes()).is_none())
}
