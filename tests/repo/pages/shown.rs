//! Compares what a command printed with what the page shows.
//!
//! Figures, hashes and the width of columns differ from run to run: any number is as good as another, and
//! so is any space. A line `...` is any number of lines.

/// The first line of `shown` that `printed` does not have, in this order.
pub(crate) fn missing<'s>(shown: &'s str, printed: &str) -> Option<&'s str> {
    let mut printed = printed.lines().map(loosely);
    shown
        .lines()
        .filter(|line| !line.trim().is_empty() && line.trim() != "...")
        .find(|line| !printed.any(|other| other == loosely(line)))
}

/// A line without what may differ.
fn loosely(line: &str) -> String {
    line.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

/// A word with `#` for its numbers, whatever their unit, and for hashes.
fn word(word: &str) -> String {
    let mut plain = String::new();
    for part in word.split_inclusive(|sign: char| !sign.is_ascii_alphanumeric()) {
        let text = part.trim_end_matches(|sign: char| !sign.is_ascii_alphanumeric());
        let is_hash = text.len() >= 8 && text.chars().all(|sign| sign.is_ascii_hexdigit());
        if is_hash || text.starts_with(|sign: char| sign.is_ascii_digit()) {
            plain.push('#');
        } else {
            plain.extend(text.chars().map(|sign| if sign.is_ascii_digit() { '#' } else { sign }));
        }
        plain.push_str(&part[text.len()..]);
    }
    while plain.contains("#.#") {
        plain = plain.replace("#.#", "#");
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::missing;

    #[test]
    fn figures_may_differ_and_words_may_not() {
        let printed = "node   pid\nfra-1  2345\nReady after 12.5 s: 3 edges.\n  open  it\n";
        assert_eq!(missing("node pid\n...\nReady after 0.3 s: 3 edges.\n", printed), None);
        assert_eq!(missing("fra-1  14\nnode  pid\n", printed), Some("node  pid"));
        assert!(missing("Ready after 0.3 s: 3 nodes.\n", printed).is_some());
        assert_eq!(missing("ttl=58", "ttl=-3"), Some("ttl=58"));
        assert_eq!(missing("12ms /a.3f9a1c2e.css", "1.5s  /a.c2e78553.css"), None);
    }
}
