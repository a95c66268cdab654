//! Applies the `rewrite` of a rule to a target.

use std::sync::Arc;

use http::{HeaderMap, Uri};

use crate::http::destination::Destination;
use crate::purge::seen_as::SeenAs;
use crate::site::Site;
use crate::site::cache_key::format_purge_target;
use crate::site::evaluate::asked;
use crate::site::rules::Matched;

/// The target by which key and origin know a request, and where its client sees the response. `None`: no rule
/// rewrites it. The rules for what is stored are those that match the new target.
pub(crate) fn rewrite_target(
    site: &Site,
    matched: Matched,
    scheme: &str,
    target: &Destination<'_>,
    fields: &HeaderMap,
    seen_as: Option<&SeenAs>,
) -> Option<(Uri, Arc<SeenAs>)> {
    let to =
        target.replace_target(&site.rewrite(matched)?.target(&asked(scheme, target, fields)))?;
    if Destination::resolve(&to).format_target() == target.format_target() {
        return None;
    }
    Some((to, SeenAs::at(&format_purge_target(site, target), seen_as)))
}
