//! Markdown tables with aligned columns, and the statistics in their cells.

pub struct Table {
    columns: Vec<String>,
    pub rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(columns: Vec<String>) -> Self {
        Self { columns, rows: Vec::new() }
    }

    pub fn render(&self) -> String {
        let width = |at: usize| {
            let cells = self.rows.iter().map(|row| row[at].chars().count());
            cells.chain([self.columns[at].chars().count()]).max().unwrap_or(0)
        };
        let widths: Vec<_> = (0..self.columns.len()).map(width).collect();
        let line = |cells: &[String]| {
            let padded: Vec<_> = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}")).collect();
            format!("| {} |\n", padded.join(" | "))
        };
        let rule: Vec<_> = widths.iter().map(|width| format!("{}:", "-".repeat(width.saturating_sub(1)))).collect();
        let rows: String = self.rows.iter().map(|row| line(row)).collect();
        format!("{}{}{rows}", line(&self.columns), line(&rule))
    }
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => values[n / 2],
        n => f64::midpoint(values[n / 2 - 1], values[n / 2]),
    }
}

#[derive(PartialEq)]
pub enum Spread {
    Shown,
    Hidden,
}

pub fn number(value: f64, decimals: usize) -> String {
    if value.is_nan() { "-".to_owned() } else { format!("{value:.decimals$}") }
}

/// Median of the ratios of all rounds, with the smallest and the largest.
pub fn ratio(ratios: Vec<f64>, spread: &Spread) -> String {
    if ratios.is_empty() {
        return "-".to_owned();
    }
    let (least, most) = ratios.iter().fold((f64::MAX, 0.0_f64), |(least, most), one| (least.min(*one), most.max(*one)));
    let rounds = ratios.len();
    let middle = median(ratios);
    if *spread == Spread::Shown && rounds > 1 {
        format!("**{middle:.2}** ({least:.2} to {most:.2})")
    } else {
        format!("**{middle:.2}**")
    }
}

pub fn ms(micros: u32) -> f64 {
    f64::from(micros) / 1e3
}

pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_even_count_is_the_mean_of_the_middle() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert!(median(Vec::new()).is_nan());
    }

    #[test]
    fn ratio_shows_spread_of_several_rounds() {
        assert_eq!(ratio(vec![3.0, 1.0, 2.0], &Spread::Shown), "**2.00** (1.00 to 3.00)");
        assert_eq!(ratio(vec![3.0, 1.0, 2.0], &Spread::Hidden), "**2.00**");
        assert_eq!(ratio(vec![2.0], &Spread::Shown), "**2.00**");
        assert_eq!(ratio(Vec::new(), &Spread::Shown), "-");
    }

    #[test]
    fn table_columns_fit_their_content() {
        let mut table = Table::new(vec!["a".to_owned(), "µs".to_owned()]);
        table.rows.push(vec!["1234".to_owned(), "5".to_owned()]);
        assert_eq!(table.render(), "|    a | µs |\n| ---: | -: |\n| 1234 |  5 |\n");
    }
}
