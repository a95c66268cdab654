//! Converts the Markdown inside a paragraph or table cell to plain text.

/// Replaces a space at which no line may break, so that commands can be copied.
pub(super) const NO_BREAK: char = '\u{a0}';

/// Max length of a code span that is kept on one line.
const MAX_UNBROKEN: usize = 50;

/// Removes emphasis and escapes, keeps code spans, and adds to each link what `describe_target`
/// returns for it.
pub(super) fn render_inline(markdown: &str, describe_target: &dyn Fn(&str) -> String) -> String {
    let mut text = String::new();
    let mut rest = markdown;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        if let Some((code, tail)) = split_code(rest) {
            let space = if code.len() > MAX_UNBROKEN { ' ' } else { NO_BREAK };
            text.extend(code.chars().map(|c| if c == ' ' { space } else { c }));
            rest = tail;
        } else if let Some((label, _, tail)) = rest.strip_prefix('!').and_then(split_link) {
            text += &format!("[Image: {label}]");
            rest = tail;
        } else if let Some((label, target, tail)) = split_link(rest) {
            text += &render_inline(label, describe_target);
            text += &describe_target(target);
            rest = tail;
        } else if let Some((inner, tail)) = split_emphasis(rest, &text) {
            text += &render_inline(inner, describe_target);
            rest = tail;
        } else if first == '\\' && after.starts_with(|c: char| c.is_ascii_punctuation()) {
            text += &after[..1];
            rest = &after[1..];
        } else {
            text.push(first);
            rest = after;
        }
    }
    text
}

/// A leading code span with its backticks, and the rest.
fn split_code(text: &str) -> Option<(&str, &str)> {
    let inner = text.trim_start_matches('`');
    let ticks = &text[..text.len() - inner.len()];
    let length = inner.find(ticks).filter(|_| !ticks.is_empty())?;
    Some(text.split_at(length + 2 * ticks.len()))
}

/// The label and the target of a leading link, and the rest.
fn split_link(text: &str) -> Option<(&str, &str, &str)> {
    let inner = text.strip_prefix('[')?;
    let mut depth = 1;
    // The label may contain brackets, as in [`[[origin]]`](origins.md).
    let end = inner.find(|c| {
        depth += i32::from(c == '[') - i32::from(c == ']');
        depth == 0
    })?;
    let (label, tail) = inner.split_at(end);
    let (target, tail) = tail.strip_prefix("](")?.split_once(')')?;
    Some((label, target, tail))
}

/// The content of leading `**bold**` or `*italics*`, and the rest. `before` is the preceding text.
fn split_emphasis<'t>(text: &'t str, before: &str) -> Option<(&'t str, &'t str)> {
    let mark = ["**", "*"].into_iter().find(|mark| text.starts_with(mark))?;
    let (inner, tail) = text[mark.len()..].split_once(mark)?;
    let starts_word = before.chars().next_back().is_none_or(|c| " (\"".contains(c));
    (starts_word && !inner.is_empty() && inner.trim() == inner).then_some((inner, tail))
}
