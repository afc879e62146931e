//! Tables in etcdctl's layout: centred headings, right-aligned cells.

use crate::output::ByteStyle;
use crate::text::printable;

/// A response as tables. It has none if etcdctl has none, and one row would add nothing to the simple output.
pub(crate) trait Tabular {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        None
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Table {
    head: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(head: &[&'static str], rows: impl IntoIterator<Item = Vec<String>>) -> Self {
        let cells = |row: Vec<String>| row.iter().map(|cell| printable(cell).replace('\t', "\\t")).collect();
        Self { head: head.to_vec(), rows: rows.into_iter().map(cells).collect() }
    }

    fn widths(&self) -> Vec<usize> {
        let width = |column: usize| {
            let cells = self.rows.iter().map(|row| row[column].chars().count());
            cells.chain([self.head[column].chars().count()]).max().unwrap_or(0)
        };
        (0..self.head.len()).map(width).collect()
    }

    /// The head and the rows without a frame, for simple output. The first `numbers` columns are right-aligned. The
    /// last one is not padded, so it suits names of any length.
    pub(crate) fn plain_lines(&self, numbers: usize) -> Vec<String> {
        let (widths, head) = (self.widths(), self.head.iter().map(ToString::to_string).collect());
        let cell = |(column, cell): (usize, &String)| match widths[column] {
            _ if column + 1 == widths.len() => cell.clone(),
            width if column < numbers => format!("{cell:>width$}  "),
            width => format!("{cell:<width$}  "),
        };
        [&head].into_iter().chain(&self.rows).map(|row| row.iter().enumerate().map(cell).collect()).collect()
    }

    pub(crate) fn text(&self) -> String {
        let widths = self.widths();
        let rule: String = widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect::<String>() + "+\n";
        let mut text = rule.clone();
        for (&head, &width) in self.head.iter().zip(&widths) {
            text.push_str(&format!("| {head:^width$} "));
        }
        text.push_str("|\n");
        text.push_str(&rule);
        for row in &self.rows {
            for (cell, &width) in row.iter().zip(&widths) {
                text.push_str(&format!("| {cell:>width$} "));
            }
            text.push_str("|\n");
        }
        text.push_str(&rule);
        text
    }
}
