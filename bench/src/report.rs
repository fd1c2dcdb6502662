//! Benchmark output: progress on stderr and one table per measurement on stdout.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use comfy_table::{Table, presets};

/// The result table of one measurement.
#[derive(Debug)]
pub(crate) struct ResultTable {
    pub(crate) title: String,
    pub(crate) headers: Vec<&'static str>,
    pub(crate) rows: Vec<Vec<String>>,
}

/// Prints a progress message.
pub(crate) fn step(text: &str) {
    drop(writeln!(std::io::stderr(), "bench: {text}"));
}

/// Prints a measurement.
pub(crate) fn print(results: &ResultTable) {
    let mut table = Table::new();
    table.load_preset(presets::ASCII_MARKDOWN).set_header(&results.headers);
    for row in &results.rows {
        table.add_row(row);
    }
    drop(writeln!(std::io::stdout(), "\n{}\n\n{table}\n", results.title));
}

/// Returns a table row with the median of each figure over the rounds, and its number of decimal
/// places.
pub(crate) fn row_of_medians<const N: usize>(
    title: &str,
    rounds: &[[f64; N]],
    places: [usize; N],
) -> Vec<String> {
    let cell = |(figure, places)| {
        let value = median(&Vec::from_iter(rounds.iter().map(|round: &[f64; N]| round[figure])));
        if value.is_nan() { String::new() } else { format!("{value:.places$}") }
    };
    [title.to_owned()].into_iter().chain((0..N).zip(places).map(cell)).collect()
}

/// Repeats a whole measurement, and returns its table with the median of each number.
pub(crate) fn medians(
    rounds: usize,
    measure: impl Fn() -> Result<ResultTable>,
) -> Result<ResultTable> {
    let tables = (0..rounds).map(|_| measure()).collect::<Result<Vec<_>>>()?;
    let first = tables.first().context("no round was run")?;
    let mut rows = first.rows.clone();
    for (row_index, row) in rows.iter_mut().enumerate() {
        for (column, cell) in row.iter_mut().enumerate() {
            let numbers = tables.iter().map(|table| table.rows[row_index][column].parse().ok());
            if let Some(numbers) = numbers.collect::<Option<Vec<f64>>>() {
                *cell = median(&numbers).to_string();
            }
        }
    }
    let title = format!("{}, medians of {rounds}", first.title);
    Ok(ResultTable { title, headers: first.headers.clone(), rows })
}

/// Returns the median of `values`, which need not be sorted.
pub(crate) fn median(values: &[f64]) -> f64 {
    quantile(values, 0.5)
}

/// Returns the quantile of `values` at `fraction`, from 0 to 1.
pub(crate) fn quantile(values: &[f64], fraction: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let index = (sorted.len().saturating_sub(1) as f64 * fraction).round() as usize;
    sorted.get(index).copied().unwrap_or(f64::NAN)
}
