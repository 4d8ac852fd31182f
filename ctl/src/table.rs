//! Tables and key-value blocks in Nomad's layout.
//!
//! Columns are padded to their widest cell and separated by two spaces; the last is not padded. Keys are padded to the
//! longest key of their block. Control characters are escaped, so that no value can forge a row or control the
//! terminal.

use crate::text::printable;

/// Rows with a header: `Title Case` words, two spaces between columns.
#[derive(Clone, Debug, Default)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table with its header.
    pub fn new<T: ToString>(header: &[T]) -> Self {
        Self { rows: vec![header.iter().map(|cell| printable(&cell.to_string())).collect()] }
    }
    /// Adds a row; an empty cell stays empty.
    pub fn add_row<T: ToString>(&mut self, cells: impl IntoIterator<Item = T>) {
        self.rows.push(cells.into_iter().map(|cell| printable(&cell.to_string())).collect());
    }
    /// Whether there is only the header.
    pub fn is_empty(&self) -> bool {
        self.rows.len() <= 1
    }
    /// Returns the text without a trailing newline.
    pub fn render(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let lines = self.rows.iter().map(|row| {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                line.push_str(cell);
                if column + 1 < row.len() {
                    let pad = widths.get(column).copied().unwrap_or(0).saturating_sub(cell.chars().count());
                    line.push_str(&" ".repeat(pad + 2));
                }
            }
            line
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// `Key   = value` lines.
#[derive(Clone, Debug, Default)]
pub struct KeyValueBlock {
    rows: Vec<(String, String)>,
}

impl KeyValueBlock {
    /// An empty block.
    pub fn new() -> Self {
        Self::default()
    }
    /// Adds a line; an empty value is `<none>`.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.add(key, value);
        self
    }
    /// Adds a line; an empty value is `<none>`.
    pub fn add(&mut self, key: &str, value: impl ToString) {
        let value = printable(&value.to_string());
        self.rows.push((printable(key), if value.is_empty() { "<none>".to_owned() } else { value }));
    }
    /// Returns the text without a trailing newline.
    pub fn render(&self) -> String {
        let width = self.rows.iter().map(|(key, _)| key.chars().count()).max().unwrap_or(0);
        let lines =
            self.rows.iter().map(|(key, value)| format!("{key}{} = {value}", " ".repeat(width - key.chars().count())));
        lines.collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_columns_but_the_last_are_padded() {
        let mut table = Table::new(&["ID", "Status"]);
        table.add_row(["web", "running"]);
        table.add_row(["a-long-name", ""]);
        assert_eq!(table.render(), "ID           Status\nweb          running\na-long-name  ");
        assert_eq!(
            KeyValueBlock::new().with("ID", "web").with("Priority", "").render(),
            "ID       = web\nPriority = <none>"
        );
    }

    #[test]
    fn control_characters_are_escaped() {
        let mut table = Table::new(&["ID"]);
        table.add_row(["a\nb\u{1b}[31m"]);
        assert_eq!(table.render(), "ID\na\\nb\\x1b[31m");
        assert_eq!(KeyValueBlock::new().with("a\r", "b\u{202e}").render(), "a\\r = b\\u{202e}");
    }
}
