//! Draws each resource over time, with one line for each member.

use super::usage::{Series, Usage};

const COLUMNS: usize = 2;
const PANEL_WIDTH: f64 = 420.0;
const PANEL_HEIGHT: f64 = 220.0;
/// Margins of a panel, for its title and scales.
const LEFT: f64 = 44.0;
const RIGHT: f64 = 16.0;
const TOP: f64 = 34.0;
const BOTTOM: f64 = 28.0;
/// Okabe and Ito's palette, for red-green colour blindness.
const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"];

pub fn svg(usage: &Usage) -> String {
    let mut panels: Vec<Vec<&Series>> = Vec::new();
    for series in &usage.series {
        match panels.iter_mut().find(|panel| panel[0].resource == series.resource) {
            Some(panel) => panel.push(series),
            None => panels.push(vec![series]),
        }
    }
    let (width, height) = (PANEL_WIDTH * COLUMNS as f64, PANEL_HEIGHT * panels.len().div_ceil(COLUMNS) as f64);
    let mut lines = vec![
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}""#),
        format!(r#" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="11">"#),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
    ];
    for (number, series) in panels.iter().enumerate() {
        let (x, y) = ((number % COLUMNS) as f64 * PANEL_WIDTH, (number / COLUMNS) as f64 * PANEL_HEIGHT);
        lines.push(format!(r#"<g transform="translate({x},{y})">"#));
        lines.extend(panel(&usage.minutes, series));
        lines.push("</g>".to_owned());
    }
    lines.join("\n") + "\n</svg>\n"
}

/// Both axes begin at zero.
fn panel(minutes: &[f64], series: &[&Series]) -> Vec<String> {
    let end = minutes.last().map_or(1.0, |last| last.ceil());
    let top = series.iter().flat_map(|series| &series.values).fold(1.0, |top, value| value.ceil().max(top));
    let x = |minute: f64| LEFT + minute / end * (PANEL_WIDTH - LEFT - RIGHT);
    let y = |value: f64| PANEL_HEIGHT - BOTTOM - value / top * (PANEL_HEIGHT - TOP - BOTTOM);
    let text =
        |x: f64, y: f64, style: &str, text: &str| format!(r#"<text x="{x:.0}" y="{y:.0}" {style}>{text}</text>"#);
    let mut lines = vec![text(LEFT, 20.0, r#"font-size="13""#, series[0].resource)];
    for share in [0.0, 0.5, 1.0] {
        let (value, minute) = ((top * share).round(), (end * share).round());
        lines.push(format!(r#"<path d="M{LEFT} {:.0}H{:.0}" stroke="gainsboro"/>"#, y(value), x(end)));
        lines.push(text(LEFT - 6.0, y(value) + 4.0, r#"text-anchor="end""#, &value.to_string()));
        lines.push(text(x(minute), y(0.0) + 16.0, r#"text-anchor="end""#, &format!("{minute} min")));
    }
    for (number, (series, colour)) in series.iter().zip(COLOURS).enumerate() {
        lines.push(text(
            PANEL_WIDTH * 0.66 + 24.0 * number as f64,
            20.0,
            &format!(r#"fill="{colour}""#),
            &series.owner,
        ));
        let points =
            minutes.iter().zip(&series.values).map(|(minute, value)| format!("{:.1},{:.0} ", x(*minute), y(*value)));
        lines.push(format!(r#"<polyline points="{}" fill="none" stroke="{colour}"/>"#, points.collect::<String>()));
    }
    lines
}
