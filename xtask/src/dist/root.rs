//! The image's root file system: the binary, its libraries, CA certificates and BusyBox.
//!
//! BusyBox runs the freeze drill, and the scripts of the Compose file and the Helm chart.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tidewire_testbed::process;

use super::binary::Binary;
use super::image::{DATA_DIRECTORY, USER_ID};
use crate::cargo;

pub(super) fn fill(root: &Path, binary: &Binary) -> Result<()> {
    let mut unpack = Command::new("sh");
    unpack.arg(cargo::repo_root().join("docker/image/unpack-packages.sh")).arg(root);
    let dependencies = format!("{}, busybox", binary.dependencies()?);
    process::run(unpack.args([binary.architecture.debian_name(), &dependencies]))?;

    binary.install(&root.join("usr/local/bin/tidewire"))?;
    let doc = root.join("usr/share/doc/tidewire");
    fs::create_dir(&doc)?;
    fs::copy(cargo::repo_root().join("LICENSE"), doc.join("copyright"))?;
    let user = format!("tidewire:x:{USER_ID}:{USER_ID}::/{DATA_DIRECTORY}:/bin/false");
    fs::write(root.join("etc/passwd"), format!("root:x:0:0::/:/bin/false\n{user}\n"))?;
    fs::write(root.join("etc/group"), format!("root:x:0:\ntidewire:x:{USER_ID}:\n"))?;
    super::normalize_modes(root)?;

    for (directory, mode) in
        [("dev", "755"), ("proc", "755"), ("tmp", "1777"), (DATA_DIRECTORY, "700")]
    {
        process::run(Command::new("install").args(["-d", "-m", mode]).arg(root.join(directory)))?;
    }
    Ok(())
}
