//! Implements `tidewire man`.

use std::fs;
use std::path::Path;

use serde_json::json;
use tidewire_client::Failure;

use crate::args::help;
use crate::output::{self, Format};

/// Writes one page per command into `dir`.
pub(super) fn run(dir: &Path, format: Format) -> Result<(), Failure> {
    let shown = dir.display().to_string();
    fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(help::for_man_pages(), dir))
        .map_err(|error| Failure::failed(&shown, error).remedy("choose a writable directory"))?;
    output::print(format, &json!({ "dir": shown }), |_| format!("wrote man pages to {shown}"))
}
