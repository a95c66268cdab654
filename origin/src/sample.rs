//! The built-in sample site, which shows which node served each request.

use std::collections::HashMap;

use bytes::Bytes;
use meridian_config::hex;
use meridian_edge_semantics::validate::{EntityTag, Validators};
use sha2::{Digest, Sha256};

use crate::body::Source;
use crate::listing::{Listing, PageCollector};
use crate::media::content_type;
use crate::representation::{Lookup, Representation};
use crate::target::Target;

/// The files, by path. `/` is `/index.html`.
const FILES: [(&str, &[u8]); 6] = [
    ("/index.html", include_bytes!("sample/index.html")),
    ("/caching.html", include_bytes!("sample/caching.html")),
    ("/404.html", include_bytes!("sample/404.html")),
    ("/styles.css", include_bytes!("sample/styles.css")),
    ("/app.js", include_bytes!("sample/app.js")),
    ("/meridian.svg", include_bytes!("sample/meridian.svg")),
];

/// The sample site.
#[derive(Debug)]
pub(crate) struct Sample {
    files: HashMap<&'static str, Representation>,
}

impl Sample {
    pub(crate) fn new() -> Self {
        let files =
            FILES.into_iter().map(|(path, content)| (path, to_representation(path, content)));
        Self { files: files.collect() }
    }

    /// A page of the list of files.
    pub(crate) fn list(&self, after: Option<&str>) -> Listing {
        let mut collector = PageCollector::new(after);
        for (path, file) in &self.files {
            collector.offer(path, file.length);
        }
        collector.into_page()
    }

    pub(crate) fn find(&self, target: &Target) -> Lookup {
        let path = if target.path == "/" { "/index.html" } else { &*target.path };
        match self.files.get(path) {
            Some(file) => Lookup::Found(file.clone()),
            None => Lookup::Missing(self.files.get("/404.html").cloned()),
        }
    }
}

/// Builds the representation of an embedded file. It has no `Last-Modified`, because there is no
/// meaningful date.
fn to_representation(path: &str, content: &'static [u8]) -> Representation {
    let tag = EntityTag::strong(&hex::encode(&Sha256::digest(content)));
    Representation {
        validators: Validators { etag: tag, ..Validators::default() },
        content_type: content_type(path, content, content.len() as u64),
        ttl: None,
        is_live: false,
        is_growing: false,
        length: u64::try_from(content.len()).unwrap_or(u64::MAX),
        source: Source::Memory(Bytes::from_static(content)),
    }
}

#[cfg(test)]
mod tests {
    use super::{FILES, Sample};
    use crate::representation::Lookup;
    use crate::target::Target;

    #[test]
    fn all_links_lead_to_files() {
        let sample = Sample::new();
        let mut links = 0;
        for (path, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            assert!(!text.contains("//cdn") && !text.contains("src=\"http"), "{path}");
            for attribute in ["href=\"", "src=\""] {
                for rest in text.split(attribute).skip(1) {
                    let link = rest.split(['"', '#']).next().unwrap();
                    if link.is_empty() {
                        continue; // within the page
                    }
                    assert!(link.starts_with('/'), "{path} links to {link}, outside of the site");
                    let found = sample.find(&Target::from_uri(&link.parse().unwrap()));
                    assert!(matches!(found, Lookup::Found(_)), "{path} links to {link}");
                    links += 1;
                }
            }
        }
        assert!(links > 10, "{links}");
    }

    #[test]
    fn missing_files_get_the_error_page() {
        let found = Sample::new().find(&Target::from_uri(&"/nothing".parse().unwrap()));
        let Lookup::Missing(Some(page)) = found else { panic!("{found:?}") };
        assert_eq!(page.content_type, "text/html; charset=utf-8");
    }
}
