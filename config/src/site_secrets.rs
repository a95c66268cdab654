//! The secrets of sites: where they are in a site's document, and how they stay hidden.
//!
//! [`SECRETS`] names all places. With a seal file, the control plane stores their texts sealed; edges open them before
//! they read the site. No error message shows them, sealed or not.
//!
//! A sealed text replaces the whole text, except in the line of a field, where the name stays: `Authorization: abc`
//! becomes `Authorization sealed:1:...`. Without the colon, an edge that cannot open it refuses the site instead of
//! sending it to an origin.
//!
//! Absent on purpose: keys and ciphers.

use std::convert::Infallible;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::key::Key;
use crate::old_names::is_new_site_name;

/// A place in a site that holds secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The names of its keys from the site on, without the indexes of arrays. `*`: any name. Renamed keys have
    /// their old names, which are part of what encrypted texts are authenticated with.
    pub path: &'static str,
    /// Its texts are fields, `Name: value`, of which only the value is secret.
    pub is_field: bool,
}

/// All places. A key that gets a secret needs a line here.
pub const SECRETS: [Place; 7] = [
    field("rule.request_set"), // such as the `Authorization` of an origin
    text("rule.passwords.users.*"),
    text("rule.passwords.htpasswd"),
    text("rule.signed.keys"),
    text("function.secrets.*"),
    text("s3.key"),
    text("upstream.s3.key"),
];

const fn text(path: &'static str) -> Place {
    Place { path, is_field: false }
}

const fn field(path: &'static str) -> Place {
    Place { path, is_field: true }
}

/// How a sealed text begins, with the number of its format.
pub const SEALED: &str = "sealed:1:";

/// Whether `text` is sealed.
pub fn is_sealed(text: &str) -> bool {
    text.starts_with(SEALED)
}

/// Passes each secret of `site` to `change`, with the name of its place, and replaces it by what that returns.
///
/// The name of a place has the names of keys and fields, but no indexes: a site can be changed around a sealed text.
///
/// # Errors
/// The first error of `change`. The site is then changed in part.
pub fn replace_secrets<E>(
    site: &mut Value,
    change: &mut impl FnMut(&str, &str) -> Result<Option<String>, E>,
) -> Result<(), E> {
    SECRETS.iter().try_for_each(|place| {
        let steps: Vec<&str> = place.path.split('.').collect();
        replace_within(site, &steps, &mut Vec::new(), place.is_field, change)
    })
}

fn replace_within<E>(
    value: &mut Value,
    steps: &[&str],
    at: &mut Vec<String>,
    is_field: bool,
    change: &mut impl FnMut(&str, &str) -> Result<Option<String>, E>,
) -> Result<(), E> {
    match (value, steps) {
        (Value::Array(elements), _) => elements
            .iter_mut()
            .try_for_each(|element| replace_within(element, steps, at, is_field, change)),
        (Value::Object(fields), [step, rest @ ..]) => {
            for (name, field) in fields.iter_mut().filter(|(name, _)| fits(step, name)) {
                at.push(if *step == "*" { name.clone() } else { (*step).to_owned() });
                let replaced = replace_within(field, rest, at, is_field, change);
                at.pop();
                replaced?;
            }
            Ok(())
        }
        (Value::String(text), []) => {
            let place = at.join(".");
            let new = if is_field {
                let Some((name, secret)) = field_parts(text) else { return Ok(()) };
                let new = change(&format!("{place}.{}", name.to_ascii_lowercase()), secret)?;
                let mark = |new: &String| if is_sealed(new) { ' ' } else { ':' };
                new.map(|new| format!("{name}{}{new}", mark(&new)))
            } else {
                change(&place, text)?
            };
            if let Some(new) = new {
                *text = new;
            }
            Ok(())
        }
        _ => Ok(()), // no site: its check tells why
    }
}

/// The name of a field, and everything behind it, so that opening gives the line as it was.
fn field_parts(line: &str) -> Option<(&str, &str)> {
    match line.split_once(' ') {
        Some((name, text)) if is_sealed(text) => Some((name.trim_end_matches(':'), text)),
        _ => line.split_once(':'),
    }
}

fn fits(step: &str, name: &str) -> bool {
    step == "*" || step == name || is_new_site_name(name, step)
}

/// Whether any secret of `site` is sealed.
pub fn has_sealed(site: &Value) -> bool {
    // An error ends the search.
    let mut found = |_: &str, text: &str| if is_sealed(text) { Err(()) } else { Ok(None) };
    replace_secrets(&mut site.clone(), &mut found).is_err()
}

/// `site` for people: without secrets that are not sealed.
pub fn hidden(site: &Value) -> Value {
    let mut site = site.clone();
    let Ok(()) = replace_secrets(&mut site, &mut |_, text| {
        Ok::<_, Infallible>((!is_sealed(text)).then(|| "…".to_owned()))
    });
    site
}

/// The value at `key`, written as `text`, as far as it may be shown.
pub(crate) fn shown(key: &Key, text: &str) -> Option<String> {
    let Some(secret) = touched(key) else { return Some(text.to_owned()) };
    if !secret.is_inside && !text.starts_with(['[', '{']) {
        return Some(text.to_owned()); // a number or a word has no room for a secret
    }
    if !secret.is_field_line {
        return None;
    }
    let (name, _) = text.split_once(':')?;
    let quote = text.chars().next().filter(|first| ['"', '\''].contains(first));
    Some(format!("{name}: …{}", quote.map(String::from).unwrap_or_default()))
}

/// A key whose value is, has or is part of a secret.
pub(crate) struct Touched {
    /// It is a secret, or part of one.
    is_inside: bool,
    /// It is one line, `Name: value`.
    is_field_line: bool,
}

/// `None`: nothing there is secret. Keys begin at a site, or in the file of an edge.
pub(crate) fn touched(key: &Key) -> Option<Touched> {
    if key.steps().is_empty() {
        return None; // the whole document is never shown
    }
    let names: Vec<&str> = key.names().collect();
    let names = names.strip_prefix(&["site"]).unwrap_or(&names);
    // The bucket of an edge's `[[origin]]` has the same table as a site.
    let names = names.strip_prefix(&["origin"]).filter(|rest| !rest.is_empty()).unwrap_or(names);
    let touches =
        |place: &&Place| place.path.split('.').zip(names).all(|(step, name)| fits(step, name));
    let place = SECRETS.iter().find(touches)?;
    let is_inside = names.len() >= place.path.split('.').count();
    let is_field_line = place.is_field && is_inside && key.is_element();
    Some(Touched { is_inside, is_field_line })
}

/// A secret text. It is written as it is, but never shown by `Debug`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Deserialize, Serialize)]
#[serde(transparent)]
pub struct SecretText(String);

impl Deref for SecretText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<String> for SecretText {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// Fields with secret values, `Name: value`. `Debug` shows only their names.
#[derive(Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(transparent)]
pub struct SecretFields(Vec<String>);

impl Deref for SecretFields {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

impl From<Vec<String>> for SecretFields {
    fn from(lines: Vec<String>) -> Self {
        Self(lines)
    }
}

impl fmt::Debug for SecretFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |line: &String| line.split_once(':').map_or("", |(name, _)| name).to_owned();
        f.debug_list().entries(self.iter().map(name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use serde_json::{Value, json};

    use super::{SEALED, has_sealed, hidden, is_sealed, replace_secrets, shown};
    use crate::key::Key;

    fn site() -> Value {
        json!({"origins": ["o"], "rule": [
            {"name": "a", "request_set": ["Authorization: Basic abc", "X-Key:  b:c "]},
            {"name": "b", "passwords": {"realm": "r", "users": {"ann": "hash", "b.c": "other"}}},
            {"name": "c", "request_set": ["no field", 7], "signed": {"keys": ["s", "t"]}},
        ]})
    }

    #[test]
    fn finds_all_secrets_and_restores_them() {
        let (mut changed, mut places) = (site(), Vec::new());
        let seal = &mut |place: &str, text: &str| {
            places.push(format!("{place}={text}"));
            Ok::<_, Infallible>(Some(format!("{SEALED}{text}")))
        };
        replace_secrets(&mut changed, seal).unwrap();
        let want = [
            "rule.request_set.authorization= Basic abc",
            "rule.request_set.x-key=  b:c ",
            "rule.passwords.users.ann=hash",
            "rule.passwords.users.b.c=other",
            "rule.signed.keys=s",
            "rule.signed.keys=t",
        ];
        assert_eq!(places, want);
        assert_eq!(changed["rule"][0]["request_set"][0], "Authorization sealed:1: Basic abc");
        assert!(has_sealed(&changed) && !has_sealed(&site()));
        assert_eq!(hidden(&changed), changed);
        assert_eq!(
            hidden(&site())["rule"][0]["request_set"],
            json!(["Authorization:…", "X-Key:…"])
        );
        let open = &mut |_: &str, text: &str| {
            Ok::<_, Infallible>(text.strip_prefix(SEALED).map(str::to_owned))
        };
        replace_secrets(&mut changed, open).unwrap();
        assert_eq!(changed, site());
    }

    #[test]
    fn a_sealed_field_may_have_its_colon() {
        for line in ["A sealed:1:x", "A: sealed:1:x", "A:sealed:1:x"] {
            let mut site = json!({"rule": {"request_set": [line]}});
            assert!(has_sealed(&site), "{line}");
            let open = &mut |_: &str, text: &str| {
                assert!(is_sealed(text));
                Ok::<_, Infallible>(Some(" y".to_owned()))
            };
            replace_secrets(&mut site, open).unwrap();
            assert_eq!(site["rule"]["request_set"][0], "A: y");
        }
    }

    #[test]
    fn shows_no_value_that_has_a_secret() {
        let rule =
            |name: &str| Key::default().name("site").index(0).name("rule").index(1).name(name);
        let users = rule("passwords").name("users");
        let rows = [
            (rule("response_set").index(0), "'A: b'", Some("'A: b'")),
            (rule("request_set").index(0), "'A: b'", Some("'A: …'")),
            (rule("request_set").index(0), "A: b", Some("A: …")),
            (rule("request_set").index(0), "'b'", None),
            (rule("request_set"), "['A: b']", None),
            (Key::default().name("rule").index(0), "{ request_set = ['A: b'] }", None),
            (rule("passwords").name("realm"), "'r'", Some("'r'")),
            (users.name("ann"), "'hash'", None),
            (users, "{ ann = 'hash' }", None),
            (Key::default().name("rule").index(0).name("origin"), "'o'", Some("'o'")),
            (Key::default().name("site"), "[{ rule = [] }]", None),
            (Key::default().name("site"), "'127.0.0.1:8080'", Some("'127.0.0.1:8080'")),
            (Key::default().name("site").index(0), "{ rule = [{ request_set = ['A: b'] }] }", None),
        ];
        for (key, text, want) in rows {
            assert_eq!(shown(&key, text).as_deref(), want, "{key}");
        }
    }
}
