//! The static files of the web UI. A new file needs a row here; a test compares the rows with the
//! directory.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::header::HeaderValue;

/// The name, the media type and the content of each file.
static FILES: &[(&str, &str, &[u8])] = &[
    ("alarm.svg", IMAGE, include_bytes!("../web/alarm.svg")),
    ("breaker.js", SCRIPT, include_bytes!("../web/breaker.js")),
    ("chart.js", SCRIPT, include_bytes!("../web/chart.js")),
    ("charts.css", STYLE, include_bytes!("../web/charts.css")),
    ("conflicts.js", SCRIPT, include_bytes!("../web/conflicts.js")),
    ("console.css", STYLE, include_bytes!("../web/console.css")),
    ("control.js", SCRIPT, include_bytes!("../web/control.js")),
    ("drains.js", SCRIPT, include_bytes!("../web/drains.js")),
    ("draw.js", SCRIPT, include_bytes!("../web/draw.js")),
    ("edges.js", SCRIPT, include_bytes!("../web/edges.js")),
    ("explain.js", SCRIPT, include_bytes!("../web/explain.js")),
    ("figures.js", SCRIPT, include_bytes!("../web/figures.js")),
    ("index.html", HTML, include_bytes!("../web/index.html")),
    ("lab.js", SCRIPT, include_bytes!("../web/lab.js")),
    ("land.js", SCRIPT, include_bytes!("../web/land.js")),
    ("lifelines.js", SCRIPT, include_bytes!("../web/lifelines.js")),
    ("live.js", SCRIPT, include_bytes!("../web/live.js")),
    ("load.js", SCRIPT, include_bytes!("../web/load.js")),
    ("main.js", SCRIPT, include_bytes!("../web/main.js")),
    ("map-health.js", SCRIPT, include_bytes!("../web/map-health.js")),
    ("map.js", SCRIPT, include_bytes!("../web/map.js")),
    ("meridian.svg", IMAGE, include_bytes!("../web/meridian.svg")),
    ("messages.js", SCRIPT, include_bytes!("../web/messages.js")),
    ("origins-status.js", SCRIPT, include_bytes!("../web/origins-status.js")),
    ("origins.js", SCRIPT, include_bytes!("../web/origins.js")),
    ("outage-pages.js", SCRIPT, include_bytes!("../web/outage-pages.js")),
    ("outage.js", SCRIPT, include_bytes!("../web/outage.js")),
    ("parts.js", SCRIPT, include_bytes!("../web/parts.js")),
    ("problems.js", SCRIPT, include_bytes!("../web/problems.js")),
    ("purges.js", SCRIPT, include_bytes!("../web/purges.js")),
    ("sites-common.js", SCRIPT, include_bytes!("../web/sites-common.js")),
    ("sites-detail.js", SCRIPT, include_bytes!("../web/sites-detail.js")),
    ("sites-editor.js", SCRIPT, include_bytes!("../web/sites-editor.js")),
    ("sites-history.js", SCRIPT, include_bytes!("../web/sites-history.js")),
    ("sites-rollout.js", SCRIPT, include_bytes!("../web/sites-rollout.js")),
    ("sites-trial.js", SCRIPT, include_bytes!("../web/sites-trial.js")),
    ("sites.css", STYLE, include_bytes!("../web/sites.css")),
    ("sites.js", SCRIPT, include_bytes!("../web/sites.js")),
    ("stats.js", SCRIPT, include_bytes!("../web/stats.js")),
    ("traffic-causes.js", SCRIPT, include_bytes!("../web/traffic-causes.js")),
    ("traffic-charts.js", SCRIPT, include_bytes!("../web/traffic-charts.js")),
    ("traffic-common.js", SCRIPT, include_bytes!("../web/traffic-common.js")),
    ("traffic-tail.js", SCRIPT, include_bytes!("../web/traffic-tail.js")),
    ("traffic-top.js", SCRIPT, include_bytes!("../web/traffic-top.js")),
    ("traffic.css", STYLE, include_bytes!("../web/traffic.css")),
    ("traffic.js", SCRIPT, include_bytes!("../web/traffic.js")),
];

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

/// Where the static files come from.
#[derive(Debug)]
pub(crate) enum Assets {
    /// Embedded in the binary.
    Embedded,
    /// Read from a directory, so that a change needs no rebuild.
    Dir(PathBuf),
}

impl Assets {
    pub(crate) fn new(dir: Option<PathBuf>) -> Self {
        dir.map_or(Self::Embedded, Self::Dir)
    }

    /// The media type and the content for a path; `None`: there is no such file.
    pub(crate) fn find(&self, path: &str) -> Option<(HeaderValue, Bytes)> {
        let name = path.strip_prefix('/')?;
        let name = if name.is_empty() { "index.html" } else { name };
        match self {
            Self::Embedded => {
                let (_, content_type, bytes) = FILES.iter().find(|(known, ..)| *known == name)?;
                Some((HeaderValue::from_static(content_type), Bytes::from_static(bytes)))
            }
            Self::Dir(dir) => {
                let content_type = media_type(name)?;
                let bytes = std::fs::read(dir.join(name)).ok()?;
                Some((HeaderValue::from_static(content_type), bytes.into()))
            }
        }
    }
}

/// The media type for the extension; `None` if the name is not valid for a static file.
fn media_type(name: &str) -> Option<&'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    // No slashes and no leading dot, so the name cannot escape the directory.
    if !name.bytes().all(is_plain) || name.starts_with('.') {
        return None;
    }
    match Path::new(name).extension()?.to_str()? {
        "html" => Some(HTML),
        "css" => Some(STYLE),
        "js" => Some(SCRIPT),
        "svg" => Some(IMAGE),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::{Assets, FILES, media_type};

    #[test]
    fn has_all_files_of_the_folder() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let there = std::fs::read_dir(folder).unwrap();
        let there: BTreeSet<String> =
            there.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        let listed: BTreeSet<String> = FILES.iter().map(|(name, ..)| (*name).to_owned()).collect();
        assert_eq!(listed, there);
        for (name, kind, _) in FILES {
            assert_eq!(media_type(name), Some(*kind), "{name}");
        }
    }

    #[test]
    fn finds_only_files_of_the_page() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        for files in [Assets::Embedded, Assets::Dir(folder)] {
            for (path, want) in [
                ("/", true),
                ("/index.html", true),
                ("/nothing.html", false),
                ("/../Cargo.toml", false),
                ("/../src/lib.rs", false),
                ("//etc/passwd", false),
                ("/.html", false),
                ("", false),
            ] {
                assert_eq!(files.find(path).is_some(), want, "{path}");
            }
        }
    }
}
