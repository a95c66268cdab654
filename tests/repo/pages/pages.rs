//! All pages of the workspace, and the links between them.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::markdown::{Link, Page};

/// All pages, by their path.
pub(crate) struct Pages {
    root: PathBuf,
    pages: BTreeMap<String, Page>,
}

impl Pages {
    /// Every `.md` file of the workspace that this test belongs to.
    pub(crate) fn of_workspace() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned();
        let mut pages = Vec::new();
        read(&root, &root, &mut pages);
        Self { root, ..Self::new(pages) }
    }

    pub(crate) fn new(pages: Vec<Page>) -> Self {
        let pages = pages.into_iter().map(|page| (page.path.clone(), page)).collect();
        Self { root: PathBuf::from("/nonexistent"), pages }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Page> {
        self.pages.values()
    }

    pub(crate) fn page(&self, path: &str) -> &Page {
        self.pages.get(path).unwrap_or_else(|| panic!("there is no page {path}"))
    }

    /// Links to files that are not there, and to headings that are not there.
    pub(crate) fn broken_links(&self) -> Vec<String> {
        let links = self.all().flat_map(|page| page.links.iter().map(move |link| (page, link)));
        let broken = links.filter(|(page, link)| !self.leads_somewhere(page, link));
        broken.map(|(page, link)| format!("{}:{}: {}", page.path, link.line, link.target)).collect()
    }

    fn leads_somewhere(&self, from: &Page, link: &Link) -> bool {
        let (path, heading) = link.target.split_once('#').unwrap_or((&link.target, ""));
        let path = resolve(&from.path, path);
        match self.pages.get(&path) {
            Some(page) => {
                heading.is_empty() || page.headings.iter().any(|known| known.anchor == heading)
            }
            None => heading.is_empty() && self.root.join(path).exists(),
        }
    }

    /// How many links lead from one page to another.
    pub(crate) fn distance(&self, from: &str, to: &str) -> Option<usize> {
        let mut distances = BTreeMap::from([(from.to_owned(), 0)]);
        let mut queue = VecDeque::from([from.to_owned()]);
        while let Some(path) = queue.pop_front() {
            let distance = distances.get(&path).copied()?;
            if path == to {
                return Some(distance);
            }
            for link in self.pages.get(&path).into_iter().flat_map(|page| &page.links) {
                let next = resolve(&path, link.target.split('#').next().unwrap_or_default());
                if !distances.contains_key(&next) {
                    distances.insert(next.clone(), distance + 1);
                    queue.push_back(next);
                }
            }
        }
        None
    }
}

/// A target as a path from the root; a folder is its page.
fn resolve(from: &str, target: &str) -> String {
    if target.is_empty() {
        return from.to_owned();
    }
    let mut path = Path::new(from).parent().unwrap().to_owned();
    for step in Path::new(target).components() {
        match step {
            Component::ParentDir => drop(path.pop()),
            Component::CurDir => {}
            step => path.push(step),
        }
    }
    path.to_str().unwrap().to_owned()
}

fn read(root: &Path, folder: &Path, pages: &mut Vec<Page>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if name.starts_with('.') || name == "target" || name == "node_modules" {
            continue;
        }
        if path.is_dir() {
            read(root, &path, pages);
        } else if name.ends_with(".md") {
            let text = fs::read_to_string(&path).unwrap();
            pages.push(Page::parse(path.strip_prefix(root).unwrap().to_str().unwrap(), &text));
        }
    }
}
