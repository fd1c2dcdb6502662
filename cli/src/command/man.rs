//! Implements `tidewire man`.

use std::fs;
use std::path::Path;

use serde_json::json;
use tidewire_client::CommandError;

use crate::args::help;
use crate::output::{self, OutputFormat};

/// Writes one page per command into `dir`.
pub(super) fn run(dir: &Path, format: OutputFormat) -> Result<(), CommandError> {
    let shown = dir.display().to_string();
    fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(help::for_man_pages(), dir))
        .map_err(|error| {
            CommandError::failed(&shown, error).remedy("choose a writable directory")
        })?;
    output::print(format, &json!({ "dir": shown }), |_| format!("wrote man pages to {shown}"))
}
