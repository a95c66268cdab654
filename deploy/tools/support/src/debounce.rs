//! Waits until a changed file has stopped changing.

/// Debounces changes of a polled file. An editor may still be writing it, so a change is reported
/// only after two consecutive polls see the same content.
#[derive(Debug)]
pub struct Debouncer<T> {
    /// The content that was last loaded or rejected.
    loaded: Option<T>,
    /// The content at the last poll.
    pub last: Option<T>,
}

impl<T: Clone + PartialEq> Debouncer<T> {
    /// `initial` is the content that the node was started with.
    pub fn new(initial: Option<T>) -> Self {
        Self { loaded: initial.clone(), last: initial }
    }

    /// Records that the node is loading `content` now.
    pub fn mark_loaded(&mut self, content: Option<T>) {
        self.loaded.clone_from(&content);
        self.last = content;
    }

    /// Records a poll. Returns whether `content` is a stable change that should be loaded.
    pub fn observe(&mut self, content: T) -> bool {
        let is_stable = self.last.as_ref() == Some(&content);
        let is_loaded = self.loaded.as_ref().is_none_or(|loaded| *loaded == content);
        if is_stable || self.loaded.is_none() {
            self.loaded = Some(content.clone());
        }
        self.last = Some(content);
        is_stable && !is_loaded
    }
}

#[cfg(test)]
mod tests {
    use super::Debouncer;

    #[test]
    fn a_file_counts_when_it_is_written() {
        let mut watched = Debouncer { loaded: None, last: None };
        let looks = [
            ("one", false), // what the node has started with
            ("one", false),
            ("two: ha", false), // an editor writes
            ("two: half", false),
            ("two: half", true),
            ("two: half", false),
            ("three", false),
            ("two: half", false), // taken back
            ("two: half", false),
            ("", false),
            ("", true), // refused, which is said once
            ("", false),
        ];
        for (look, (content, counts)) in looks.into_iter().enumerate() {
            assert_eq!(watched.observe(content), counts, "look {look}: {content}");
        }
    }
}
