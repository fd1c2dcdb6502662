//! Builds the Debian package with dpkg's tools, from the control files in `docker/debian`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tidewire_testbed::process;

use crate::cargo;

const MAINTAINER_SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// Moves `prefix` into a package in `out`, and returns the package's file name.
pub(super) fn build(prefix: &Path, version: &str, out: &Path) -> Result<String> {
    // dpkg's tools expect the layout of a source package, with the files to install in debian/tmp.
    let work = tempfile::tempdir()?;
    let debian = work.path().join("debian");
    let root = debian.join("tmp");
    let sources = cargo::repo_root().join("docker/debian");
    fs::create_dir_all(root.join("DEBIAN"))?;
    fs::rename(prefix, root.join("usr"))?;
    // Debian's zsh searches site-functions only under /usr/local.
    let zsh = root.join("usr/share/zsh");
    fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))?;
    fs::copy(sources.join("control"), debian.join("control"))?;
    for script in MAINTAINER_SCRIPTS {
        fs::copy(sources.join(script), root.join("DEBIAN").join(script))?;
    }
    // In Debian versions, a tilde sorts a pre-release before its release.
    let version = version.replace('-', "~");
    fs::write(debian.join("changelog"), changelog(&version)?)?;

    // Derives Depends from the symbols that the binary imports.
    process::run(
        Command::new("dpkg-shlibdeps").current_dir(&work).arg("debian/tmp/usr/bin/tidewire"),
    )?;
    process::run(Command::new("dpkg-gencontrol").current_dir(&work))?;
    super::normalize_modes(&root)?;

    let architecture = process::run(Command::new("dpkg").arg("--print-architecture"))?;
    let name = format!("tidewire_{version}_{}.deb", architecture.trim());
    let options = ["--root-owner-group", "-Zgzip", "-z6", "--build"];
    process::run(Command::new("dpkg-deb").args(options).arg(&root).arg(out.join(&name)))?;
    Ok(name)
}

/// Returns the changelog from which `dpkg-gencontrol` reads the version. It is not installed.
fn changelog(version: &str) -> Result<String> {
    let date = process::run(Command::new("date").arg("--rfc-email"))?;
    Ok(format!(
        "tidewire ({version}) stable; urgency=medium\n\n  * See CHANGELOG.md.\n\n \
         -- Tidewire maintainers <maintainers@tidewire.invalid>  {date}"
    ))
}
