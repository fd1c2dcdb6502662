//! Draws a time series as SVG. The style sheet replaces the colours and fonts.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;

use askama::filters::HtmlSafe;
use plotters::prelude::{
    AreaSeries, BLACK, BLUE, ChartBuilder, Circle, Color, IntoDrawingArea, SVGBackend,
};

use crate::format::FormatNumber;

const SIZE: (u32, u32) = (400, 200);
/// The largest distance between two points that are still connected by a line.
const GAP_MINUTES: f64 = 1.5;
/// The width in pixels within which only the highest point shows its value on hover.
const HOVER_STEP: i32 = 4;
/// The largest horizontal distance in pixels at which the pointer selects a point.
const HOVER_REACH: i32 = 30;

/// The lowest lag, in offsets, that fills a chart or a bar.
pub(crate) const FULL_LAG_MIN: u32 = 1_000;

/// The vertical axis of a chart.
#[derive(Clone, Copy)]
pub(crate) struct ChartAxis {
    /// The suffixes with their scales, in ascending order.
    units: &'static [(&'static str, f64)],
    /// The axis reaches at least this value, so that a harmless value does not fill the chart.
    min_top: f64,
}

const COUNTS: &[(&str, f64)] = &[("", 1.0), ("k", 1e3), ("M", 1e6), ("G", 1e9)];
const MIB: f64 = 1_048_576.0;

pub(crate) const RATE: ChartAxis = ChartAxis { units: COUNTS, min_top: 10.0 };
pub(crate) const LAG: ChartAxis = ChartAxis { units: COUNTS, min_top: FULL_LAG_MIN as f64 };
pub(crate) const DELAY: ChartAxis =
    ChartAxis { units: &[(" ms", 1.0), (" s", 1e3), (" min", 6e4), (" h", 36e5)], min_top: 2e3 };
/// Reaches at least the default size of a WAL segment.
pub(crate) const WAL: ChartAxis = ChartAxis {
    units: &[(" B", 1.0), (" KiB", 1_024.0), (" MiB", MIB), (" GiB", 1_024.0 * MIB)],
    min_top: 16.0 * MIB,
};

/// The last minutes of a series. Displays as an `svg` element.
pub(crate) struct Chart {
    /// Minutes relative to now, in ascending order, and the value if it is known.
    pub(crate) points: Vec<(f64, Option<f64>)>,
    pub(crate) minutes: f64,
    pub(crate) axis: ChartAxis,
}

/// A point in pixels, with its value.
struct Hover {
    x: i32,
    y: i32,
    label: String,
}

impl Chart {
    /// Splits the visible points at unknown values and at gaps, so that neither is drawn as data.
    fn segments(&self) -> Vec<Vec<(f64, f64)>> {
        let visible: Vec<_> = self.points.iter().filter(|(x, _)| *x >= -self.minutes).collect();
        let runs = visible.chunk_by(|(x, y), (next_x, next_y)| {
            y.is_some() && next_y.is_some() && next_x - x <= GAP_MINUTES
        });
        runs.filter_map(known_points).collect()
    }

    /// Returns the suffix and the scale of the largest unit in which `value` is at least 2, or else
    /// of the smallest unit.
    fn unit(&self, value: f64) -> (&'static str, f64) {
        let units = self.axis.units;
        units.iter().rfind(|(_, scale)| value >= 2.0 * scale).copied().unwrap_or(units[0])
    }

    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn label(&self, minutes: f64, value: f64) -> String {
        let (suffix, scale) = self.unit(value);
        let age = ((-minutes * 6e4) as u64).duration();
        format!("{}{suffix} · {age} ago", (value / scale * 10.0).round() / 10.0)
    }

    /// Draws the chart into `svg`. Returns the points that show their value on hover, from left to
    /// right.
    fn draw(&self, svg: &mut String) -> Result<Vec<Hover>, Box<dyn Error>> {
        let segments = self.segments();
        let max = segments.iter().flatten().fold(self.axis.min_top, |max, (_, y)| y.max(max));
        let (suffix, scale) = self.unit(max);

        let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(8)
            .margin_right(16)
            .x_label_area_size(22)
            .y_label_area_size(64)
            .build_cartesian_2d(-self.minutes..0.0, 0.0..max / scale * 1.1)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .set_all_tick_mark_size(4)
            .bold_line_style(BLACK)
            .x_labels(6)
            .y_labels(5)
            .x_label_formatter(&|x| if *x < -0.01 { format!("{x:.0}m") } else { "now".to_owned() })
            .y_label_formatter(&|y| axis_label(*y, suffix))
            .draw()?;

        let mut points = segments.concat();
        // The map below keeps the last point of each `HOVER_STEP`, which this order makes the
        // highest.
        points.sort_by(|(_, value), (_, other)| value.total_cmp(other));
        let hovers = points.into_iter().map(|(minutes, value)| {
            let (x, y) = chart.backend_coord(&(minutes, value / scale));
            (x / HOVER_STEP, Hover { x, y, label: self.label(minutes, value) })
        });
        let hovers: BTreeMap<_, _> = hovers.collect();

        for segment in segments {
            let points = segment.iter().map(|(x, y)| (*x, y / scale));
            let area = AreaSeries::new(points.clone(), 0.0, BLUE.mix(0.12));
            chart.draw_series(area.border_style(BLUE.stroke_width(2)))?;
            chart.draw_series(
                points.rev().take(1).map(|last| Circle::new(last, 3, BLUE.filled())),
            )?;
        }
        area.present()?;
        Ok(hovers.into_values().collect())
    }
}

/// Returns the points of a run, or `None` if a value is unknown.
fn known_points(run: &[&(f64, Option<f64>)]) -> Option<Vec<(f64, f64)>> {
    run.iter().map(|(x, y)| Some((x.min(0.0), (*y)?))).collect()
}

impl fmt::Display for Chart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut svg = String::new();
        let hovers = self.draw(&mut svg).map_err(|_| fmt::Error)?;
        f.write_str(svg.trim_end().trim_end_matches("</svg>"))?;
        let mut previous_x = 0_i32;
        let (width, height) = SIZE;
        for Hover { x, y, label } in hovers {
            // Each hover rectangle overlaps the previous rectangle, starting no earlier than
            // halfway between their points.
            let left = previous_x.midpoint(x).max(x - HOVER_REACH);
            previous_x = x;
            write!(
                f,
                r#"<g class="hover"><rect x="{left}" width="{}" height="{height}"/>"#,
                x + HOVER_REACH - left
            )?;
            write!(
                f,
                r#"<circle cx="{x}" cy="{y}" r="4"/><text x="{}" y="12">{label}</text></g>"#,
                width - 16
            )?;
        }
        f.write_str("</svg>")
    }
}

/// Formats a value of the vertical axis. Zero needs no unit.
fn axis_label(value: f64, suffix: &str) -> String {
    let rounded = (value * 10.0).round() / 10.0;
    if rounded > 0.0 { format!("{rounded}{suffix}") } else { "0".to_owned() }
}

// The SVG contains only numbers and the constants of this module.
impl HtmlSafe for Chart {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_and_gaps_are_not_connected() {
        let x = [-9.0, -4.9, -4.0, -3.9, -3.8, -1.0];
        let y = [Some(1.0), Some(2.0), Some(3.0), None, Some(4.0), Some(5.0)];
        let chart = Chart { points: x.into_iter().zip(y).collect(), minutes: 5.0, axis: RATE };
        let expected = [vec![(-4.9, 2.0), (-4.0, 3.0)], vec![(-3.8, 4.0)], vec![(-1.0, 5.0)]];
        assert_eq!(chart.segments(), expected);
        let svg = chart.to_string();
        assert_eq!((svg.matches("<polygon").count(), svg.matches("hover").count()), (3, 4));
        assert_eq!(svg.matches("<circle").count(), 3 + 4, "one per segment and hover");
        assert!(svg.contains(">5 · 1m ago<"), "{svg}");
    }

    /// Returns the height in pixels at which a chart draws its highest value.
    fn height(axis: ChartAxis, value: f64) -> i32 {
        let points = vec![(-2.0, Some(0.0)), (-1.0, Some(value))];
        let hovers = Chart { points, minutes: 5.0, axis }.draw(&mut String::new()).unwrap();
        hovers[0].y - hovers[1].y
    }

    #[test]
    fn only_a_large_value_fills_a_chart() {
        for (axis, small) in [(LAG, 1.0), (DELAY, 20.0), (WAL, 50_000.0)] {
            assert!(height(axis, small) < 5, "{small}");
            assert!(height(axis, 1e9) > 100);
        }
    }
}
