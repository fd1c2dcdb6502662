//! Builds the Debian package with dpkg's tools, from the control files in `docker/debian`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tidewire_testbed::process;

use super::binary::Binary;
use crate::cargo;

const MAINTAINER_SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// Moves `prefix` into a package in `out`, and returns its file name, which starts with `product`.
/// Every product is the package `tidewire`, so that one replaces another without stopping the
/// services.
pub(super) fn build(
    prefix: &Path,
    product: &str,
    version: &str,
    binary: &Binary,
    out: &Path,
) -> Result<String> {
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

    let architecture = binary.architecture.debian_name();
    let mut gencontrol = Command::new("dpkg-gencontrol");
    gencontrol.current_dir(&work).env("DEB_HOST_ARCH", architecture);
    process::run(gencontrol.arg(format!("-Vshlibs:Depends={}", binary.dependencies()?)))?;
    super::normalize_modes(&root)?;

    let name = format!("{product}_{version}_{architecture}.deb");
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
