//! `--function FILE`: every edge watches the file, and reloads it on save.

use crate::log::WARNING_PREFIX;

/// Suppresses repeated log messages about the function. Holds the last one that any edge has
/// logged.
#[derive(Debug, Default)]
pub(crate) struct LogDedup(Option<String>);

impl LogDedup {
    /// Records `text`. Returns whether it repeats the last message about the function, as when
    /// several edges log the same event.
    pub(crate) fn is_repeat(&mut self, text: &str) -> bool {
        let is_function_log = text.trim_start_matches(WARNING_PREFIX).starts_with("function ");
        if !is_function_log {
            return false;
        }
        let is_same = self.0.as_deref() == Some(text);
        self.0 = Some(text.to_owned());
        is_same
    }
}

#[cfg(test)]
mod tests {
    use super::LogDedup;

    #[test]
    fn edges_repeat_each_other_only_about_functions() {
        let mut last = LogDedup::default();
        let lines = [
            ("function loaded file=\"a.js\" version=\"1\"", false),
            ("function loaded file=\"a.js\" version=\"1\"", true),
            ("sites changed", false),
            ("sites changed", false),
            ("warning: function not loaded", false),
            ("warning: function not loaded", true),
            ("function loaded file=\"a.js\" version=\"1\"", false),
        ];
        for (line, is_repeated) in lines {
            assert_eq!(last.is_repeat(line), is_repeated, "{line}");
        }
    }
}
