//! Fields of one response that the edge adds or changes for its client, whatever way the response takes.
//!
//! What a site or rule always says is borrowed from there; [`Extra`] has what depends on the request.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_control_node::http1::writer::write_field;
use meridian_edge_access::limit::in_flight::Places;

/// In the value of [`Change::Fill`], where the outcome goes. Hosts have no braces, so clients cannot supply one.
pub(crate) const CACHE_STATUS_MARK: &str = "{$cache_status}";
pub(crate) const UPSTREAM_CACHE_STATUS_MARK: &str = "{$upstream_cache_status}";

/// The outcome of a request, for each of these marks.
pub(crate) type OutcomeWords = [&'static str; 2];

fn fill_outcome(value: &HeaderValue, [own, of_nginx]: OutcomeWords) -> HeaderValue {
    let text = value.to_str().ok().filter(|text| text.contains("{$"));
    let text = text.map(|text| {
        text.replace(CACHE_STATUS_MARK, own).replace(UPSTREAM_CACHE_STATUS_MARK, of_nginx)
    });
    text.and_then(|text| text.try_into().ok()).unwrap_or_else(|| value.clone())
}

/// What becomes of a field.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// It is added, unless the response has one of that name.
    Offer(HeaderValue),
    /// It replaces those of that name.
    Set(HeaderValue),
    /// The same, with the outcome in place of its marks.
    Fill(HeaderValue),
    /// It is one more line.
    Add(HeaderValue),
    /// The response has none of that name.
    Remove,
}

pub(crate) type FieldChange = (HeaderName, Change);

/// What a layer of the access rules does to the response for the client.
#[derive(Debug, Default)]
pub(crate) struct Extra {
    changes: Vec<FieldChange>,
    /// Places in limits of requests in flight, which the request has until its response is sent.
    places: Places,
}

impl Extra {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.places.is_empty()
    }

    /// Adds a change; that of a later layer counts more.
    pub(crate) fn push(&mut self, name: HeaderName, change: Change) {
        self.changes.push((name, change));
    }

    /// Adds the changes of a later layer.
    pub(crate) fn join(&mut self, mut later: Self) {
        self.changes.append(&mut later.changes);
        self.places.append(later.places);
    }

    /// Keeps `places` for the request.
    pub(crate) fn hold(&mut self, places: Places) {
        self.places.append(places);
    }

    /// Takes what is to be held until the response is sent.
    pub(crate) fn take_places(&mut self) -> Places {
        std::mem::take(&mut self.places)
    }
}

/// All changes of one response, in their order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExtraFields<'a> {
    /// Those of the site.
    pub(crate) of_site: &'a [FieldChange],
    /// Those of a rule.
    pub(crate) of_rule: &'a [FieldChange],
    /// Those of this request.
    pub(crate) own: &'a [FieldChange],
}

impl<'a> ExtraFields<'a> {
    /// With what the layers of the access rules add.
    pub(crate) fn and(self, extra: &'a Extra) -> Self {
        Self { own: &extra.changes, ..self }
    }

    fn all(&self) -> impl Iterator<Item = &'a FieldChange> + use<'a> {
        self.of_site.iter().chain(self.of_rule).chain(self.own)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Whether they may take away what a response says: such a response has to be written for its client.
    pub(crate) fn replaces(&self) -> bool {
        self.all()
            .any(|(_, change)| matches!(change, Change::Set(_) | Change::Fill(_) | Change::Remove))
    }

    /// Whether it is enough to write them behind fields that are written already. `has`: whether one of that name is.
    pub(crate) fn only_adds(&self, has: impl Fn(&HeaderName) -> bool) -> bool {
        let takes =
            |change: &Change| matches!(change, Change::Set(_) | Change::Fill(_) | Change::Remove);
        !self.all().any(|(name, change)| takes(change) && has(name))
    }

    /// Writes them behind those fields.
    pub(crate) fn write(
        &self,
        into: &mut Vec<u8>,
        outcome: impl Fn() -> OutcomeWords,
        has: impl Fn(&HeaderName) -> bool,
    ) {
        for (name, change) in self.all() {
            match change {
                Change::Remove => {}
                Change::Offer(_) if has(name) => {}
                Change::Fill(value) => write_field(into, name, &fill_outcome(value, outcome())),
                Change::Offer(value) | Change::Set(value) | Change::Add(value) => {
                    write_field(into, name, value);
                }
            }
        }
    }

    /// The same for a response that is not there yet.
    pub(crate) fn to_vec(self) -> Vec<FieldChange> {
        self.all().cloned().collect()
    }
}

/// Changes `fields`. `has`: whether a field is in a part of the head that is written already.
pub(crate) fn applied(
    changes: Vec<FieldChange>,
    mut fields: HeaderMap,
    outcome: OutcomeWords,
    has: impl Fn(&HeaderName) -> bool,
) -> HeaderMap {
    for (name, change) in changes {
        match change {
            Change::Offer(_) if has(&name) => {}
            Change::Offer(value) => drop(fields.entry(name).or_insert(value)),
            Change::Set(value) => drop(fields.insert(name, value)),
            Change::Fill(value) => drop(fields.insert(name, fill_outcome(&value, outcome))),
            Change::Add(value) => drop(fields.append(name, value)),
            Change::Remove => drop(fields.remove(name)),
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ways_to_write_agree() {
        let value = HeaderValue::from_static;
        let name = HeaderName::from_static;
        let mut extra = Extra::default();
        extra.push(name("x-offered"), Change::Offer(value("new")));
        extra.push(name("x-kept"), Change::Offer(value("new")));
        extra.push(name("x-added"), Change::Add(value("new")));
        extra.push(name("x-set"), Change::Set(value("new")));
        extra.push(name("x-cache"), Change::Fill(value(CACHE_STATUS_MARK)));
        extra.push(name("x-gone"), Change::Remove);
        let of_site = [(name("x-site"), Change::Offer(value("new")))];
        let all = ExtraFields { of_site: &of_site, ..ExtraFields::default() }.and(&extra);
        let said = [("x-kept", "old"), ("x-added", "old")];
        let before: HeaderMap =
            said.map(|(one, text)| (name(one), value(text))).into_iter().collect();
        let has = |name: &HeaderName| before.contains_key(name);
        assert!(all.only_adds(has) && all.replaces());
        let mut written = Vec::new();
        before.iter().for_each(|(name, value)| write_field(&mut written, name, value));
        all.write(&mut written, || ["hit", "HIT"], has);
        let fields = applied(all.to_vec(), before.clone(), ["hit", "HIT"], |_| false);
        let mut lines = Vec::new();
        fields.iter().for_each(|(name, value)| write_field(&mut lines, name, value));
        let sorted = |text: Vec<u8>| {
            let text = String::from_utf8(text).unwrap();
            let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
            lines.sort();
            lines
        };
        assert_eq!(sorted(written), sorted(lines));
        assert!(!all.only_adds(|name| name == "x-set"), "the old line would stay");
        assert!(!all.only_adds(|name| name == "x-gone"));
    }
}
