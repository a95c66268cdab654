//! Full-text search. The manual is small enough to scan for each query, so there is no index.

use serde::Serialize;

use crate::commands::manual::page::{Manual, Page, Section, strip_comments};

const MAX_RESULTS: usize = 6;

/// Words that carry no meaning in a question.
const STOP_WORDS: &str = "a an and are at be by can do does for from how i in is it my of on or out \
                          s the to what when where why with";

/// A page that matches a query.
#[derive(Debug, Serialize)]
pub(super) struct Match {
    pub(super) topic: &'static str,
    pub(super) title: &'static str,
    /// The section that matches best, unless that is the top of the page.
    pub(super) section: Option<Heading>,
}

#[derive(Debug, Serialize)]
pub(super) struct Heading {
    pub(super) heading: String,
    pub(super) anchor: String,
}

/// The words of a section.
struct Document {
    section: Section,
    heading: Vec<String>,
    body: Vec<String>,
}

/// A word of the query. Rare words weigh more.
struct Term {
    word: String,
    weight: f64,
}

/// The best pages for a query, best first.
pub(super) fn search_manual(manual: Manual, query: &str) -> Vec<Match> {
    let pages: Vec<(&Page, Vec<Document>)> =
        manual.pages.iter().map(|page| (page, index_page(page))).collect();
    let documents = || pages.iter().flat_map(|(_, documents)| documents);
    let weigh_word = |word: String| {
        let count = documents().filter(|document| document.has_word(&word)).count();
        Term { word, weight: (1.0 + documents().count() as f64 / (count + 1) as f64).ln() }
    };
    let terms: Vec<Term> = split_words(query).into_iter().map(weigh_word).collect();
    let mut scored: Vec<(f64, Match)> =
        pages.iter().filter_map(|(page, documents)| score_page(page, documents, &terms)).collect();
    scored.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    scored.into_iter().take(MAX_RESULTS).map(|(_, found)| found).collect()
}

fn index_page(page: &Page) -> Vec<Document> {
    let index_section = |section: Section| Document {
        heading: split_words(section.heading),
        body: split_words(&strip_comments(section.body)),
        section,
    };
    page.split_sections().into_iter().map(index_section).collect()
}

fn score_page(page: &Page, documents: &[Document], terms: &[Term]) -> Option<(f64, Match)> {
    let is_present = |term: &&Term| documents.iter().any(|document| document.has_word(&term.word));
    // Require only two thirds of the terms: a long question may contain a word that its answer does
    // not.
    if terms.is_empty() || terms.iter().filter(is_present).count() * 3 < terms.len() * 2 {
        return None;
    }
    let title = split_words(&format!("{} {}", page.title(), page.stem()));
    let scores =
        documents.iter().map(|document| (document.score(&title, terms), &document.section));
    // Reversed, so that the earliest section wins a tie: `max_by` returns the last maximum.
    let (score, best) = scores.rev().max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    // Rank the references and the index lower: they mention everything, but a guide explains it.
    let is_secondary = page.is_index()
        || ["reference/", "internals/"].iter().any(|name| page.path.starts_with(name));
    let section = (best.level > 1)
        .then(|| Heading { heading: best.heading.replace('`', ""), anchor: best.anchor.clone() });
    let found = Match { topic: page.topic(), title: page.title(), section };
    Some((if is_secondary { score / 2.0 } else { score }, found))
}

impl Document {
    fn has_word(&self, word: &str) -> bool {
        count_word(&self.heading, word) + count_word(&self.body, word) > 0
    }

    fn score(&self, title: &[String], terms: &[Term]) -> f64 {
        let mut score = 0.0;
        let mut covered = 0.0;
        for term in terms {
            let in_title = count_word(title, &term.word).min(1);
            let in_heading = count_word(&self.heading, &term.word).min(1);
            let in_body = count_word(&self.body, &term.word) as f64;
            // Repetitions add less and less, so that long sections do not always win.
            let points = (2 * in_title + 2 * in_heading) as f64 + 2.0 * in_body / (in_body + 1.5);
            score += term.weight * points;
            covered += if points > 0.0 { term.weight } else { 0.0 };
        }
        let has_phrase = [&self.heading, &self.body].iter().any(|words| {
            let mut runs = words.windows(terms.len());
            runs.any(|run| run.iter().zip(terms).all(|(word, term)| is_match(word, &term.word)))
        });
        let coverage = covered / terms.iter().map(|term| term.weight).sum::<f64>();
        score * coverage * if has_phrase { 1.5 } else { 1.0 }
    }
}

fn count_word(words: &[String], wanted: &str) -> usize {
    words.iter().filter(|word| is_match(word, wanted)).count()
}

/// Whether `word` matches `wanted`. Terms of four or more letters also match as a prefix: `auth`
/// matches `authentication`, but `ip` does not match `ipv6`.
fn is_match(word: &str, wanted: &str) -> bool {
    word == wanted || wanted.len() > 3 && word.starts_with(wanted)
}

/// The meaningful words of a text, lowercased and stemmed.
fn split_words(text: &str) -> Vec<String> {
    let stop_words: Vec<&str> = STOP_WORDS.split(' ').collect();
    let lowercase = text.to_lowercase();
    let words = lowercase.split(|c: char| !c.is_alphanumeric());
    let words = words.filter(|word| !word.is_empty() && !stop_words.contains(word));
    words.map(|word| stem_word(word).to_owned()).collect()
}

/// Maps `purge`, `purges`, `purged` and `purging` to one word.
fn stem_word(word: &str) -> &str {
    if word.ends_with("ss") || word == "https" {
        return word;
    }
    let mut stems =
        ["ing", "ed", "es", "s", "e"].into_iter().filter_map(|end| word.strip_suffix(end));
    stems.find(|stem| stem.len() > 2).unwrap_or(word)
}
