//! A unified diff of two site files. Does no I/O.

use similar::TextDiff;

/// The hunks that turn `old` into `new`; empty if they are equal. Line ends are not compared.
pub fn format_diff(old: &str, new: &str) -> String {
    let old = Vec::from_iter(old.lines());
    let new = Vec::from_iter(new.lines());
    TextDiff::from_slices(&old, &new).unified_diff().to_string()
}

#[cfg(test)]
mod tests {
    use super::format_diff;

    #[test]
    fn prints_the_hunks_of_diff_u() {
        let split = |text: &str| text.chars().flat_map(|c| [c, '\n']).collect::<String>();
        for (old, new, want) in [
            ("abc", "abc", ""),
            ("", "ab", "@@ -0,0 +1,2 @@|+a|+b|"),
            ("abcd", "xabd", "@@ -1,4 +1,4 @@|+x| a| b|-c| d|"),
            (
                "abcdefghi",
                "Abcdefgh",
                "@@ -1,4 +1,4 @@|-a|+A| b| c| d|@@ -6,4 +6,3 @@| f| g| h|-i|",
            ),
        ] {
            assert_eq!(format_diff(&split(old), &split(new)).replace('\n', "|"), want);
        }
        let large = format_diff(&"a\n".repeat(2_000), &"b\n".repeat(2_000));
        assert_eq!(large.lines().count(), 4_001);
    }
}
