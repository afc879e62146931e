//! Tables in etcdctl's layout: centred headings, right-aligned cells.

use comfy_table::{CellAlignment, LineStyle, presets};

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

    /// The head and the rows without a frame, for simple output. The first `numbers` columns are right-aligned. The
    /// last one is not padded, so it suits names of any length.
    pub(crate) fn plain_lines(&self, numbers: usize) -> Vec<String> {
        let head: Vec<_> = self.head.iter().map(ToString::to_string).collect();
        let rows = || [&head].into_iter().chain(&self.rows);
        let last = head.len() - 1;
        let mut padded = comfy_table::Table::new();
        padded.load_style(presets::NOTHING).add_rows(rows().map(|row| &row[..last]));
        for column in padded.column_iter_mut() {
            column.set_padding((0, 2));
            column.set_cell_alignment(if column.index < numbers { CellAlignment::Right } else { CellAlignment::Left });
        }
        padded.lines().zip(rows()).map(|(line, row)| line + &row[last]).collect()
    }

    pub(crate) fn text(&self) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::ASCII_FULL_CONDENSED.header_separator(LineStyle::new('+', '-', '+', '+')));
        let widths = table.set_header(&self.head).add_rows(&self.rows).column_max_content_widths();
        // The library would put the odd blank on the left of a heading, and etcdctl puts it on the right.
        table.set_header(self.head.iter().zip(widths).map(|(head, width)| format!("{head:^0$}", usize::from(width))));
        table.column_iter_mut().for_each(|column| column.set_cell_alignment(CellAlignment::Right));
        format!("{table}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_characters_keep_the_columns_aligned() {
        let table = Table::new(
            &["N", "KEY", "BY"],
            [["1234", "日本語", "a"], ["5", "", ""]].map(|row| row.map(String::from).into()),
        );
        assert_eq!(table.plain_lines(1), ["   N  KEY     BY", "1234  日本語  a", "   5          "]);
        let rule = "+------+--------+----+";
        let framed = [rule, "|  N   |  KEY   | BY |", rule, "| 1234 | 日本語 |  a |", "|    5 |        |    |", rule];
        assert_eq!(Vec::from_iter(table.text().lines()), framed);
    }
}
