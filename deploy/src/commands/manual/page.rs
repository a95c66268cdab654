//! The embedded pages of the manual, and their sections.

use std::collections::BTreeMap;

/// The pages in `deploy/manual`, as `build.rs` lists them.
pub(super) const MANUAL: Manual = Manual { pages: include!(concat!(env!("OUT_DIR"), "/pages.rs")) };

/// The path of the index page.
const INDEX: &str = "README";

/// A set of pages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Manual {
    pub(super) pages: &'static [Page],
}

/// One Markdown file.
#[derive(Debug)]
pub(super) struct Page {
    /// The path within the manual, without `.md`.
    pub(super) path: &'static str,
    pub(super) text: &'static str,
}

/// A heading, and the text up to the next heading of any level.
#[derive(Debug)]
pub(super) struct Section {
    pub(super) level: usize,
    pub(super) heading: &'static str,
    pub(super) anchor: String,
    pub(super) body: &'static str,
    /// Byte offset of the heading in the page.
    start: usize,
}

impl Manual {
    /// Finds a page by its stem or path, with or without `.md`.
    pub(super) fn find_page(self, name: &str) -> Option<&'static Page> {
        let name = name.strip_suffix(".md").unwrap_or(name);
        let is_named = |page: &&Page| {
            [page.path, page.topic(), page.stem()]
                .iter()
                .any(|alias| alias.eq_ignore_ascii_case(name))
        };
        self.pages.iter().find(is_named)
    }

    /// The page with the section `anchor`: `page` itself, or one to whose section it links.
    /// Installed alerts name sections that have since moved to another page.
    pub(super) fn find_section_page(self, page: &'static Page, anchor: &str) -> &'static Page {
        if page.find_section(anchor).is_some() {
            return page;
        }
        let Some((before, _)) = page.text.split_once(&format!(".md#{anchor})")) else {
            return page;
        };
        let stem = before.rsplit(['(', '/']).next().unwrap_or_default();
        self.find_page(stem).unwrap_or(page)
    }

    /// All pages by directory, in the order in which the index links to them.
    pub(super) fn list_pages(self) -> Vec<&'static Page> {
        const DIRECTORIES: [&str; 6] =
            ["start/", "guides/", "operate/", "reference/", "internals/", "project/"];
        let index = self.find_page(INDEX).map_or("", |page| page.text);
        let mut pages: Vec<&Page> = self.pages.iter().collect();
        pages.sort_by_cached_key(|page| {
            let directory = DIRECTORIES.iter().position(|name| page.path.starts_with(name));
            (directory, index.rfind(&format!("({}.md)", page.path)).unwrap_or(usize::MAX))
        });
        pages
    }
}

impl Page {
    /// Its full name for `meridian help`.
    pub(super) fn topic(&self) -> &'static str {
        if self.is_index() { "manual" } else { self.path }
    }

    /// Its topic without the directory.
    pub(super) fn stem(&self) -> &'static str {
        self.topic().rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn is_index(&self) -> bool {
        self.path == INDEX
    }

    pub(super) fn title(&self) -> &'static str {
        self.text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or(self.path)
    }

    pub(super) fn split_sections(&self) -> Vec<Section> {
        let mut sections: Vec<Section> = Vec::new();
        let mut repeats: BTreeMap<String, usize> = BTreeMap::new();
        let mut in_code = false;
        let mut end = 0;
        let mut body_start = 0;
        for line in self.text.split_inclusive('\n') {
            let start = end;
            end += line.len();
            in_code ^= is_fence(line);
            if let Some((level, heading)) = parse_heading(line).filter(|_| !in_code) {
                let mut anchor = make_anchor(heading);
                let count = repeats.entry(anchor.clone()).or_default();
                if *count > 0 {
                    anchor = format!("{anchor}-{count}");
                }
                *count += 1;
                body_start = end;
                sections.push(Section { level, heading, anchor, body: "", start });
            } else if let Some(section) = sections.last_mut() {
                section.body = &self.text[body_start..end];
            }
        }
        sections
    }

    /// The text of a section, with its heading and its subsections.
    pub(super) fn find_section(&self, anchor: &str) -> Option<&'static str> {
        let mut sections = self.split_sections().into_iter();
        let found = sections.find(|section| section.anchor == anchor)?;
        let next = sections.find(|section| section.level <= found.level);
        Some(&self.text[found.start..next.map_or(self.text.len(), |next| next.start)])
    }
}

pub(super) fn is_fence(line: &str) -> bool {
    line.trim_start().starts_with("```")
}

/// The level and the text of a heading.
pub(super) fn parse_heading(line: &str) -> Option<(usize, &str)> {
    let (marks, text) = line.split_once(' ')?;
    let is_heading = !marks.is_empty() && marks.bytes().all(|mark| mark == b'#');
    is_heading.then(|| (marks.len(), text.trim()))
}

/// The anchor of a heading, as GitHub and the static site derive it.
pub(super) fn make_anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Removes the comment lines that are meant for tests. Comments in code blocks are content.
pub(super) fn strip_comments(markdown: &str) -> String {
    let mut in_code = false;
    let mut in_comment = false;
    let lines = markdown.split_inclusive('\n').filter(|line| {
        in_code ^= is_fence(line) && !in_comment;
        let is_hidden = in_comment || !in_code && line.trim_start().starts_with("<!--");
        in_comment = is_hidden && !line.contains("-->");
        !is_hidden
    });
    lines.collect()
}
