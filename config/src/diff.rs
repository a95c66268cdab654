//! A unified diff of two site files. Does no I/O.

/// Number of unchanged lines shown around a change.
const CONTEXT: usize = 3;
/// Max size of the LCS table (old lines times new lines). Beyond it, the changed part is shown as
/// replaced.
const MAX_CELLS: usize = 1 << 20;

/// A line with its diff prefix: a space, `-` or `+`.
type Edit<'t> = (char, &'t str);

/// The hunks that turn `old` into `new`; empty if they are equal.
pub fn format_diff(old: &str, new: &str) -> String {
    let edits = list_edits(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    let marked = edits.iter().enumerate().map(|(index, edit)| {
        let mut near =
            (index.saturating_sub(CONTEXT)..=index + CONTEXT).filter_map(|index| edits.get(index));
        (near.any(|(mark, _)| *mark != ' '), *edit)
    });
    let mut text = String::new();
    let mut old_line = 0;
    let mut new_line = 0;
    for run in Vec::from_iter(marked).chunk_by(|a, b| a.0 == b.0) {
        let count = |other: char| run.iter().filter(|(_, (mark, _))| *mark != other).count();
        let old_count = count('+');
        let new_count = count('-');
        if matches!(run, [(true, _), ..]) {
            let from = old_line + old_count.min(1);
            let to = new_line + new_count.min(1);
            text.extend([format!("@@ -{from},{old_count} +{to},{new_count} @@\n")]);
            text.extend(run.iter().map(|(_, (mark, line))| format!("{mark}{line}\n")));
        }
        (old_line, new_line) = (old_line + old_count, new_line + new_count);
    }
    text
}

fn list_edits<'t>(old: &[&'t str], new: &[&'t str]) -> Vec<Edit<'t>> {
    let common_len = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    // Strip the common prefix and suffix, to keep the quadratic LCS table small.
    let (head, old) = old.split_at(common_len);
    let (_, new) = new.split_at(common_len);
    let common_len = old.iter().rev().zip(new.iter().rev()).take_while(|(a, b)| a == b).count();
    let (old, tail) = old.split_at(old.len() - common_len);
    let (new, _) = new.split_at(new.len() - common_len);
    let table = count_common_lines(old, new);
    let common =
        |i: usize, j: usize| table.get(old.len() - i).and_then(|row| row.get(new.len() - j));
    let mut edits: Vec<Edit<'t>> = head.iter().map(|line| (' ', *line)).collect();
    let mut i = 0;
    let mut j = 0;
    loop {
        let (mark, line) = match (old.get(i), new.get(j)) {
            (Some(a), Some(b)) if a == b => (' ', a),
            (Some(a), b) if b.is_none() || common(i + 1, j) >= common(i, j + 1) => ('-', a),
            (_, Some(b)) => ('+', b),
            (_, None) => break,
        };
        edits.push((mark, line));
        (i, j) = (i + usize::from(mark != '+'), j + usize::from(mark != '-'));
    }
    edits.extend(tail.iter().map(|line| (' ', *line)));
    edits
}

/// At `[i][j]`, the length of the longest common subsequence of the last `i` and `j` lines.
fn count_common_lines(old: &[&str], new: &[&str]) -> Vec<Vec<u32>> {
    if old.len().saturating_mul(new.len()) > MAX_CELLS {
        return Vec::new();
    }
    let mut table = Vec::new();
    let mut above = vec![0_u32; new.len() + 1];
    for a in old.iter().rev() {
        let mut row = vec![0];
        let mut left = 0_u32;
        for (b, (diagonal, up)) in new.iter().rev().zip(above.iter().zip(above.iter().skip(1))) {
            left = if a == b { diagonal + 1 } else { left.max(*up) };
            row.push(left);
        }
        table.push(std::mem::replace(&mut above, row));
    }
    table.push(above);
    table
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
