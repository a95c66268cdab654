//! One page: its headings, links and blocks of code.

/// A page.
#[derive(Debug)]
pub(crate) struct Page {
    /// From the root of the workspace.
    pub(crate) path: String,
    pub(crate) text: String,
    pub(crate) headings: Vec<Heading>,
    pub(crate) links: Vec<Link>,
    pub(crate) blocks: Vec<Block>,
    /// Its text without code, by line.
    pub(crate) prose: Vec<(usize, String)>,
    /// The options of the cluster that its commands talk to.
    pub(crate) cluster: Option<Vec<String>>,
    /// Whether the replicas of that cluster keep their default timeouts.
    pub(crate) has_default_timeouts: bool,
}

/// A heading; its anchor is what a link to it ends with.
#[derive(Debug)]
pub(crate) struct Heading {
    line: usize,
    level: usize,
    pub(crate) anchor: String,
}

/// A link to another place of the project.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) line: usize,
    pub(crate) target: String,
}

/// A block of code.
#[derive(Debug, Default)]
pub(crate) struct Block {
    pub(crate) line: usize,
    pub(crate) language: String,
    pub(crate) text: String,
    pub(crate) mark: Mark,
}

/// What a comment says of the block after it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) enum Mark {
    #[default]
    None,
    NotRun(String),
    File(String),
}

impl Page {
    pub(crate) fn parse(path: &str, text: &str) -> Self {
        let mut page = Self {
            path: path.to_owned(),
            text: text.to_owned(),
            headings: Vec::new(),
            links: Vec::new(),
            blocks: Vec::new(),
            prose: Vec::new(),
            cluster: None,
            has_default_timeouts: false,
        };
        let mut open: Option<Block> = None;
        let mut mark = Mark::None;
        for (index, line) in text.lines().enumerate() {
            if let Some(mut block) = open.take() {
                if line.trim() == "```" {
                    page.blocks.push(block);
                } else {
                    block.text.push_str(line);
                    block.text.push('\n');
                    open = Some(block);
                }
            } else if let Some(language) = line.trim_start().strip_prefix("```") {
                let mark = std::mem::take(&mut mark);
                let language = language.to_owned();
                open = Some(Block { line: index + 1, language, text: String::new(), mark });
            } else if let Some(comment) = comment(line) {
                mark = page.comment(comment);
            } else {
                page.prose(index + 1, line);
            }
        }
        assert!(open.is_none(), "{path}: a block has no end");
        page
    }

    fn comment(&mut self, comment: &str) -> Mark {
        match comment.split_once(": ") {
            Some(("not run", reason)) => Mark::NotRun(reason.to_owned()),
            Some(("file", name)) => Mark::File(name.to_owned()),
            Some((kind @ ("cluster" | "cluster with default timeouts"), options)) => {
                self.has_default_timeouts = kind != "cluster";
                self.cluster = Some(options.split_whitespace().map(str::to_owned).collect());
                Mark::None
            }
            _ => panic!("{}: what does <!-- {comment} --> mean?", self.path),
        }
    }

    fn prose(&mut self, line: usize, text: &str) {
        let level = text.chars().take_while(|sign| *sign == '#').count();
        if level > 0 {
            let first = anchor(&text[level..]);
            let mut anchor = first.clone();
            // GitHub and mdBook number the anchors of a repeated heading.
            let mut repeats = 0;
            while self.headings.iter().any(|heading| heading.anchor == anchor) {
                repeats += 1;
                anchor = format!("{first}-{repeats}");
            }
            self.headings.push(Heading { line, level, anchor });
        }
        // Code has brackets of its own.
        let plain: String = text.split('`').step_by(2).collect();
        for rest in plain.split("](").skip(1) {
            let target = rest.split(')').next().unwrap_or_default().to_owned();
            if !target.contains("://") {
                self.links.push(Link { line, target });
            }
        }
        self.prose.push((line, plain));
    }

    /// The text below a heading, up to the next one of its level.
    pub(crate) fn section(&self, anchor: &str) -> Option<String> {
        let at = self.headings.iter().position(|heading| heading.anchor == anchor)?;
        let heading = self.headings.get(at)?;
        let mut next = self.headings.iter().skip(at + 1);
        let end =
            next.find(|next| next.level <= heading.level).map_or(usize::MAX, |next| next.line);
        let lines = self.text.lines().take(end.saturating_sub(1)).skip(heading.line);
        Some(lines.collect::<Vec<_>>().join("\n"))
    }

    /// Whether some of its blocks are run.
    pub(crate) fn has_commands(&self) -> bool {
        self.blocks.iter().any(Block::is_run)
    }
}

impl Block {
    /// Whether it has commands that are run.
    pub(crate) fn is_run(&self) -> bool {
        self.mark == Mark::None && matches!(self.language.as_str(), "sh" | "console")
    }
}

fn comment(line: &str) -> Option<&str> {
    line.trim().strip_prefix("<!-- ")?.strip_suffix(" -->")
}

/// What GitHub makes of a heading.
fn anchor(heading: &str) -> String {
    let kept =
        heading.trim().chars().filter(|sign| sign.is_alphanumeric() || " -_".contains(*sign));
    kept.flat_map(char::to_lowercase).map(|sign| if sign == ' ' { '-' } else { sign }).collect()
}
