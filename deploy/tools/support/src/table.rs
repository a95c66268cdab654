//! Aligned text tables.

use std::fmt;

use meridian_load::columns::{Align, align_columns};

use crate::output::escape_line;

/// Rows under a header; columns are two spaces apart.
#[derive(Debug, Clone, Default)]
pub struct Table {
    titles: Vec<String>,
    columns: Vec<Align>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Adds a left-aligned column.
    #[must_use]
    pub fn text_col(mut self, title: &str) -> Self {
        self.titles.push(title.to_owned());
        self.columns.push(Align::Left);
        self
    }

    /// Adds a right-aligned column.
    #[must_use]
    pub fn num_col(mut self, title: &str) -> Self {
        self.titles.push(title.to_owned());
        self.columns.push(Align::Right);
        self
    }

    /// Adds a row; missing cells at its end are empty.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(|cell| escape_line(&cell)).collect());
    }

    /// The table after an empty line, or nothing if it has no rows.
    pub fn format_section(&self) -> String {
        if self.rows.is_empty() { String::new() } else { format!("\n{self}") }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows: Vec<_> = [&self.titles].into_iter().chain(&self.rows).cloned().collect();
        f.write_str(&align_columns(&rows, &self.columns))
    }
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn aligns_columns_by_characters() {
        let mut table = Table::default().text_col("city").num_col("n").text_col("end");
        table.add_row(["São Paulo".to_owned(), "7".to_owned(), "x".to_owned()]);
        table.add_row(["Rome".to_owned(), "12345".to_owned()]);
        let want = "city           n  end\nSão Paulo      7  x\nRome       12345\n";
        assert_eq!(table.to_string(), want);
    }
}
