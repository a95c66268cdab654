//! Text for people.

/// Max entries of a list in a line of text.
const MAX_LISTED: usize = 8;

/// The first of `texts` with commas, and the number of the others.
pub fn format_list<'t>(texts: impl IntoIterator<Item = &'t String>) -> String {
    let mut texts = texts.into_iter().map(String::as_str);
    let first = texts.by_ref().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    match texts.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Quotes `word` for a POSIX shell or fish.
pub fn quote_word(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only NUL can fail").into_owned()
}

/// Rounds the durations that `Debug` has written into `text`, such as `136.124516ms`, to three
/// digits. A duration is a whole word, or the whole value of a `name=value` field.
pub fn round_durations(text: &str) -> String {
    let words = text.split(' ').map(|word| round_duration(word).unwrap_or_else(|| word.to_owned()));
    words.collect::<Vec<_>>().join(" ")
}

fn round_duration(word: &str) -> Option<String> {
    let (name, value) = word.split_at_checked(word.find('=').map_or(0, |index| index + 1))?;
    let (number, rest) = value.split_at_checked(value.find(|c| !matches!(c, '0'..='9' | '.'))?)?;
    let (whole, fraction) = number.split_once('.')?;
    let decimals = 3_usize.saturating_sub(whole.len());
    let unit = rest.trim_end_matches([',', ';', ':', ')', '}', '"']);
    if !["s", "ms", "µs"].contains(&unit) || fraction.len() <= decimals {
        return None;
    }
    Some(format!("{name}{:.decimals$}{rest}", number.parse::<f64>().ok()?))
}

#[cfg(test)]
mod tests {
    use super::round_durations;

    #[test]
    fn rounds_only_durations() {
        let text = "after 1.999999s: unheard=136.124516ms wait=12.3456µs";
        assert_eq!(round_durations(text), "after 2.00s: unheard=136ms wait=12.3µs");
        let others = "2s  1.5s 10.0.0.1:80 1.2.3456s ratio=0.123456 url=/a?t=1.23456s 1.23456sec";
        assert_eq!(round_durations(others), others);
    }
}
