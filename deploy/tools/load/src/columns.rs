//! Aligns rows of text in columns, for all tables that commands print.

/// Alignment of the cells in a column.
#[derive(Debug, Clone, Copy)]
pub enum Align {
    /// For words.
    Left,
    /// For numbers.
    Right,
}

/// One line per row, with one column per entry of `columns`, two spaces apart.
pub fn align_columns(rows: &[Vec<String>], columns: &[Align]) -> String {
    let mut widths = vec![0; columns.len()];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, (align, width)) in row.iter().zip(columns.iter().zip(&widths)) {
            let padding = " ".repeat(width - cell.chars().count());
            match align {
                Align::Left => line.extend([cell.as_str(), &padding, "  "]),
                Align::Right => line.extend([padding.as_str(), cell, "  "]),
            }
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_short_and_long_rows() {
        let rows = [vec!["a", "1", "ignored"], vec!["éé"], vec!["", "100"]];
        let rows = rows.map(|row| row.into_iter().map(str::to_owned).collect());
        let text = align_columns(&rows, &[Align::Left, Align::Right]);
        assert_eq!(text, "a     1\néé\n    100\n");
    }
}
