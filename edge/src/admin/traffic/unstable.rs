//! Finds pages that differ between identical requests, for example by a request id. For those, a
//! difference between two other requests proves nothing. The same applies to a page that only
//! repeats an analytics parameter, as in a login link with `?next=`.
//!
//! # Invariants
//! - A sample is from a public response to a request without credentials or a query, and omits the
//!   differing text.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_wire::traffic::REPEATED_QUERY;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::findings::Suspect;
use tokio::join;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The time between the two requests, in which a timestamp in seconds changes.
const PAUSE: Duration = Duration::from_millis(1_100);
/// Max bytes before the difference in a sample.
const MAX_CONTEXT: usize = 32;
/// A longer word may be a token.
const MAX_WORD: usize = 16;

/// Replaces a visitor's value of a parameter. No encoding changes it.
const PROBE_VALUE: &str = "meridiancompare";
const DIFFERS: &str = "[differs]";

/// Fetches each suspect again. Returns those whose difference proves nothing, with a sample.
pub(super) async fn find_unstable(
    edge: &Arc<Edge>,
    suspects: Vec<Suspect>,
) -> Vec<(Suspect, String)> {
    let checks = suspects.into_iter().map(|suspect| {
        let edge = Arc::clone(edge);
        async move {
            let download = async |delay, url| {
                sleep(delay).await;
                edge.seed_queue.download(url).await
            };
            let Suspect { url, parameter, .. } = &suspect;
            let probe = async {
                let url = format!("{url}?{}={PROBE_VALUE}", parameter.as_ref()?);
                download(Duration::ZERO, url).await
            };
            let (first, second, probed) =
                join!(download(Duration::ZERO, url.clone()), download(PAUSE, url.clone()), probe);
            let first = first?;
            let difference = sample_difference(&first, &second?)
                .or_else(|| sample_repetition(&first, &probed?, parameter.as_ref()?))?;
            Some((suspect, difference))
        }
    });
    checks.collect::<JoinSet<_>>().join_all().await.into_iter().flatten().collect()
}

/// A sample, if `probed` differs from `plain` only in URLs that have the parameter and its value.
fn sample_repetition(plain: &[u8], probed: &[u8], parameter: &str) -> Option<String> {
    let ends_url = |byte: &u8| byte.is_ascii_whitespace() || b"\"'<>".contains(byte);
    let has_query = |text: &str| text.contains(parameter) && text.contains(PROBE_VALUE);
    let mut pairs = plain.split(ends_url).zip(probed.split(ends_url));
    if plain.split(ends_url).count() != probed.split(ends_url).count()
        || !pairs.all(|(own, other)| own == other || str::from_utf8(other).is_ok_and(has_query))
    {
        return None;
    }
    Some(sample_difference(plain, probed)?.replace(DIFFERS, REPEATED_QUERY))
}

/// The text before the first word that differs. `None` if the bodies are equal.
fn sample_difference(one: &[u8], other: &[u8]) -> Option<String> {
    if one == other {
        return None;
    }
    let common = one.iter().zip(other).take_while(|(own, other)| own == other).count();
    let mut pieces: Vec<&[u8]> = Vec::new();
    let mut length = 0;
    let text = one.get(..common)?;
    let words = text.chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric());
    // The last word may be the start of the differing one.
    let partial = usize::from(text.last().is_some_and(u8::is_ascii_alphanumeric));
    for word in words.rev().skip(partial).map(mask_word) {
        length += word.len();
        if length > MAX_CONTEXT {
            break;
        }
        pieces.push(word);
    }
    pieces.reverse();
    Some(format!("{}{DIFFERS}", String::from_utf8_lossy(&pieces.concat()).trim_start()))
}

fn mask_word(word: &[u8]) -> &[u8] {
    match word {
        [byte] if !byte.is_ascii_graphic() => b" ",
        _ if word.len() > MAX_WORD || word.iter().any(u8::is_ascii_digit) => b"*",
        _ => word,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_place_of_a_difference_but_no_values() {
        let rows = [
            (
                r#"{"wgRequestId":"abcdef"}"#,
                r#"{"wgRequestId":"abcxyz"}"#,
                r#"{"wgRequestId":"[differs]"#,
            ),
            ("key=s3cret\n&t=17", "key=s3cret\n&t=18", "key=* &t=[differs]"),
            ("averyveryverylongtoken=a", "averyveryverylongtoken=b", "*=[differs]"),
            ("", "a", "[differs]"),
        ];
        for (one, other, sample) in rows {
            assert_eq!(sample_difference(one.as_bytes(), other.as_bytes()).unwrap(), sample);
        }
        assert_eq!(sample_difference(b"same", b"same"), None);
        let long = "word ".repeat(100);
        assert!(
            sample_difference(long.as_bytes(), format!("{long}x").as_bytes()).unwrap().len() < 50
        );
    }
}
