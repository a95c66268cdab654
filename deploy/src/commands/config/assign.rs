//! Applies the `NAME=VALUE` arguments of `meridian config set`.

use serde_json::{Map, Value};

/// Sets one field of `object`. `a.b=1` sets a field inside `a`, and `null` removes the field.
///
/// # Errors
/// Why `text` is invalid.
pub(super) fn assign_field(object: &mut Value, text: &str) -> Result<(), String> {
    let Some((names, value)) = text.split_once('=') else {
        return Err(format!("{text}: must be NAME=VALUE"));
    };
    let value = serde_json::from_str(value).unwrap_or_else(|_text| Value::from(value));
    let (outer, last) = names.rsplit_once('.').unwrap_or(("", names));
    let mut current = object;
    for name in outer.split('.').filter(|_| !outer.is_empty()) {
        let fields = object_fields(current, names)?;
        current = fields.entry(name).or_insert_with(|| Value::Object(Map::new()));
    }
    let fields = object_fields(current, names)?;
    if last.is_empty() {
        return Err(format!("{text}: must be NAME=VALUE"));
    }
    if value.is_null() {
        fields.remove(last);
    } else {
        fields.insert(last.to_owned(), value);
    }
    Ok(())
}

/// The fields of `value`, which must be an object. The error has only the names, as the new value
/// may be a secret.
fn object_fields<'v>(
    value: &'v mut Value,
    names: &str,
) -> Result<&'v mut Map<String, Value>, String> {
    value.as_object_mut().ok_or_else(|| format!("{names}: the value to change is not an object"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::assign_field;

    #[test]
    fn sets_one_field_and_keeps_the_others() {
        let rows = [
            ("preserve_host=true", json!({"origins": ["o"], "preserve_host": true})),
            ("stale_max=1d", json!({"origins": ["o"], "stale_max": "1d"})),
            ("origins=[\"p\"]", json!({"origins": ["p"]})),
            ("query.sort=true", json!({"origins": ["o"], "query": {"sort": true}})),
            ("origins=null", json!({})),
        ];
        for (text, want) in rows {
            let mut site = json!({"origins": ["o"]});
            assign_field(&mut site, text).unwrap();
            assert_eq!(site, want, "{text}");
        }
        for text in ["preserve_host", "=1", "origins.a=1", "a.=1"] {
            assert!(assign_field(&mut json!({"origins": ["o"]}), text).is_err(), "{text}");
        }
    }
}
