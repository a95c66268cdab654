//! Recognises the files of HLS and DASH streams, which players request again within seconds.

use crate::media::has_extension;

/// Whether an encoder may be about to write this missing file.
pub(crate) fn is_stream_file(name: &str) -> bool {
    ["m3u8", "mpd", "ts", "m4s"].iter().any(|extension| has_extension(name, extension))
}

/// Whether this is a playlist that will get more segments. One that is empty or cut off counts as
/// live, since it is being written.
pub(crate) fn is_live_playlist(name: &str, content: &[u8]) -> bool {
    let contains = |text: &&str| String::from_utf8_lossy(content).contains(text);
    if has_extension(name, "m3u8") {
        // The second tag marks a list of other playlists.
        return !["#EXT-X-ENDLIST", "#EXT-X-STREAM-INF"].iter().any(contains);
    }
    has_extension(name, "mpd")
        && (["\"dynamic\"", "'dynamic'"].iter().any(contains) || !contains(&"</MPD>"))
}
