//! Parses, compares and formats the register values of *CAP*: `v1`, `v2` and so on.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_lab::scenarios::{find_staleness, list_values};
use serde_json::Value;

use crate::lab::record::format_duration;

/// Formats the `staleness=884.8ms` parameter of a `Meridian-Consistency` header.
pub(crate) fn format_staleness(consistency: &str) -> String {
    let text = find_staleness(consistency).unwrap_or("unknown");
    let ms = text.strip_suffix("ms").and_then(|ms| ms.parse::<f64>().ok());
    let time = ms.and_then(|ms| Duration::try_from_secs_f64(ms / 1_000.0).ok());
    time.map_or_else(|| text.to_owned(), format_duration)
}

/// For example `v2` or `v2 or v3`.
pub(crate) fn format_versions(versions: &BTreeSet<u64>) -> String {
    versions.iter().map(|version| format!("v{version}")).collect::<Vec<_>>().join(" or ")
}

/// The versions of a register: one, or all that are in conflict.
pub(crate) fn parse_versions(register: &Value) -> BTreeSet<u64> {
    let values = list_values(register).into_iter();
    values.filter_map(|text| text.strip_prefix('v')?.parse().ok()).collect()
}

/// Whether a replica has the `expected` versions. `indeterminate` writes may have added siblings to
/// them, or overwritten them.
pub(crate) fn has_expected(
    actual: &BTreeSet<u64>,
    expected: &BTreeSet<u64>,
    indeterminate: &BTreeSet<u64>,
) -> bool {
    let is_overwritten = || actual.last() > expected.last();
    actual.iter().all(|version| expected.contains(version) || indeterminate.contains(version))
        && (expected.is_subset(actual) || is_overwritten())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::{format_staleness, has_expected, parse_versions};

    #[test]
    fn formats_staleness() {
        let rows = [
            ("level=one; basis=own; staleness=1813.1ms", "1.8 s"),
            ("level=one; staleness=0s", "0s"),
            ("level=one", "unknown"),
        ];
        for (text, want) in rows {
            assert_eq!(format_staleness(text), want, "{text}");
        }
    }

    #[test]
    fn allows_indeterminate_writes_but_no_lost_ones() {
        let set = |versions: &[u64]| BTreeSet::from_iter(versions.iter().copied());
        // Actual, expected and indeterminate versions.
        let complete: [[&[u64]; 3]; 3] =
            [[&[2], &[2], &[]], [&[3], &[2], &[3]], [&[2, 3], &[2], &[3]]];
        let missing: [[&[u64]; 3]; 5] = [
            [&[1], &[2], &[]],
            [&[], &[2], &[]],
            [&[1], &[2], &[3]],
            [&[1, 3], &[2], &[3]],
            [&[3], &[4], &[3]],
        ];
        for (rows, want) in [(complete.as_slice(), true), (missing.as_slice(), false)] {
            for [actual, expected, indeterminate] in rows {
                let found = has_expected(&set(actual), &set(expected), &set(indeterminate));
                assert_eq!(found, want, "{actual:?} {expected:?} {indeterminate:?}");
            }
        }
    }

    #[test]
    fn reads_one_value_or_all_in_conflict() {
        let rows = [
            (json!({"key": "lab/cap", "value": "v3", "position": "01"}), vec![3]),
            (
                json!({"siblings": [{"value": "v4"}, {"removed": true}, {"value": "v3"}], "effective": "v3"}),
                vec![3, 4],
            ),
            (json!({"code": "no_quorum"}), vec![]),
            (json!({"value": "by hand"}), vec![]),
        ];
        for (register, want) in rows {
            assert!(parse_versions(&register).into_iter().eq(want), "{register}");
        }
    }
}
