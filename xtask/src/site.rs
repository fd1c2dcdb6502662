//! `cargo x site`: renders the manual with mdBook, and checks its links.
//!
//! The pages keep their paths in the repository, so that their links work in both places. The table
//! of contents is derived from `docs/README.md`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tidewire_testbed::process;

use crate::cargo;
use crate::tool::Tool;

const MDBOOK: Tool = Tool { name: "mdbook", version: "0.5.2" };
const LYCHEE: Tool = Tool { name: "lychee", version: "0.23.0" };

/// The pages, and the other files that they link to.
const CONTENTS: [&str; 7] = [
    "docs",
    "examples",
    ":(glob)*.md",
    "LICENSE",
    "node/cdc/schemas",
    "proto/tidewire",
    "shared/src/errors/remedy.rs",
];
/// mdBook's settings and scripts, and their names beside the sources.
const SETTINGS: [(&str, &str); 3] = [
    ("xtask/web/site/book.toml", "book.toml"),
    ("xtask/web/site/diagrams.js", "diagrams.js"),
    ("xtask/web/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js", "mermaid.js"),
];

/// Builds the site, and returns its directory. The packages of `xtask/web` must be installed.
pub(crate) fn build() -> Result<PathBuf> {
    let (root, work) = (cargo::repo_root(), tempfile::tempdir()?);
    let mut list = Command::new("git");
    list.current_dir(root).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let files = process::run(list.args(CONTENTS))?;
    let sources = files.lines().map(|file| (file, format!("src/{file}")));
    for (from, to) in sources.chain(SETTINGS.map(|(from, to)| (from, to.to_owned()))) {
        let to = work.path().join(to);
        fs::create_dir_all(to.parent().unwrap_or_else(|| work.path()))?;
        fs::copy(root.join(from), to).with_context(|| format!("copy {from}"))?;
    }
    let page = |path: &str| fs::read_to_string(root.join("docs").join(path));
    let summary = summary(&page("README.md")?, &page("adr/README.md")?);
    fs::write(work.path().join("src/SUMMARY.md"), summary)?;

    let site = std::path::absolute(cargo::target().join("site"))?;
    MDBOOK.run(["build", text(work.path())?, "--dest-dir", text(&site)?])?;
    let options = ["--offline", "--include-fragments", "--no-progress", "--exclude-path=404.html"];
    LYCHEE.run(options.into_iter().chain([&*format!("{}/**/*.html", text(&site)?)]))?;
    Ok(site)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}

/// Returns mdBook's table of contents. Each heading of the `index` starts a part. The first link of
/// a row is a chapter, and any other one is a section of it.
fn summary(index: &str, decisions: &str) -> String {
    let mut summary = "[Tidewire](README.md)\n\n- [All pages](docs/README.md)\n".to_owned();
    for line in index.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            summary += &format!("\n# {heading}\n\n");
        }
        for (number, (title, path)) in links(line).enumerate() {
            let indent = if number == 0 { "" } else { "  " };
            let path =
                path.strip_prefix("../").map_or_else(|| format!("docs/{path}"), str::to_owned);
            summary += &format!("{indent}- [{title}]({path})\n");
        }
    }
    // The index lists some decisions twice, which mdBook refuses. Their paths sort by number.
    let decisions: BTreeMap<_, _> =
        decisions.lines().flat_map(links).map(|(title, path)| (path, title)).collect();
    for (path, title) in decisions {
        summary += &format!("  - [{title}](docs/adr/{path})\n");
    }
    summary
}

/// Returns the title and the target of each link in a line.
fn links(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split('[').skip(1).filter_map(|rest| rest.split_once(')')?.0.split_once("]("))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_become_chapters_and_further_links_their_sections() {
        let index = "| [Changes](../CHANGELOG.md) | |\n## Reference\n| [Formats](f/README.md) | [`a`](f/a.md) |";
        let expected = "- [Changes](CHANGELOG.md)\n\n# Reference\n\n- [Formats](docs/f/README.md)\n  \
                        - [`a`](docs/f/a.md)\n  - [Why](docs/adr/1.md)\n";
        assert!(summary(index, "* [Why](1.md)\n* [Why](1.md)").ends_with(expected));
    }
}
