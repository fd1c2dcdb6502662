//! Writes an image with one layer, in OCI's format and in Docker's. `docker/Dockerfile` has the
//! same settings.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use tidewire_testbed::process;

use super::binary::Architecture;

pub(super) const USER_ID: u32 = 10001;
/// The home and the volume of the user, relative to the root.
pub(super) const DATA_DIRECTORY: &str = "var/lib/tidewire";
const PORTS: [u16; 4] = [7400, 7480, 7481, 7490];
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Returns how the image runs.
pub(super) fn settings(version: &str) -> Value {
    json!({
        "User": format!("{USER_ID}:{USER_ID}"),
        "Env": [
            "PATH=/usr/local/bin:/usr/bin",
            "TIDEWIRE_COORDINATOR_HTTP_LISTEN=0.0.0.0:7480",
            "TIDEWIRE_NODE_HTTP_LISTEN=0.0.0.0:7481",
            format!("TIDEWIRE_RUN_DATA_DIR=/{DATA_DIRECTORY}/data"),
        ],
        "Volumes": {format!("/{DATA_DIRECTORY}"): {}},
        "ExposedPorts": Map::from_iter(PORTS.map(|port| (format!("{port}/tcp"), json!({})))),
        "Labels": {
            "org.opencontainers.image.title": "Tidewire",
            "org.opencontainers.image.description": "Exactly-once replication from PostgreSQL and Kafka into Kafka",
            "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
            "org.opencontainers.image.version": version,
        },
        // Docker's extension of the format.
        "Healthcheck": {"Test": ["CMD", "tidewire", "health"]},
        "Entrypoint": ["tidewire"],
        "Cmd": ["--help"],
    })
}

pub(super) fn build(
    root: &Path,
    architecture: Architecture,
    version: &str,
    oci_archive: &Path,
    docker_archive: &Path,
) -> Result<()> {
    let work = tempfile::tempdir()?;
    let layout = work.path();
    fs::create_dir_all(layout.join("blobs/sha256"))?;

    let files = layout.join("layer.tar");
    write_layer(root, &files)?;
    let created = jiff::Timestamp::now().to_string();
    let config = json!({
        "architecture": architecture.debian_name(),
        "os": "linux",
        "created": created,
        "history": [{"created": created, "created_by": "cargo x dist"}],
        "config": settings(version),
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sha256(&files)?)]},
    });
    process::run(Command::new("gzip").arg("--no-name").arg(&files))?;
    let layer = add_blob(layout, "layer.tar.gz", "application/vnd.oci.image.layer.v1.tar+gzip")?;
    let config = add_json(layout, &config, "application/vnd.oci.image.config.v1+json")?;
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [layer]});
    let mut manifest = add_json(layout, &manifest, MANIFEST_TYPE)?;
    manifest["annotations"] = json!({
        "org.opencontainers.image.ref.name": version,
        "io.containerd.image.name": format!("docker.io/library/tidewire:{version}"),
    });

    // `docker load` reads the OCI index only if it stores images in containerd.
    let docker_manifest = json!([{
        "Config": blob_path(&config)?,
        "Layers": [blob_path(&layer)?],
        "RepoTags": [format!("tidewire:{version}")],
    }]);
    let mut tar = super::tar(layout, oci_archive);
    for (name, content) in [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        ("index.json", json!({"schemaVersion": 2, "manifests": [manifest]})),
        ("manifest.json", docker_manifest),
    ] {
        fs::write(layout.join(name), content.to_string())?;
        tar.arg(name);
    }
    process::run(tar.arg("blobs"))?;

    // Podman prefers the OCI index if an archive has one, and then ignores the health check.
    process::run(super::tar(layout, docker_archive).args(["manifest.json", "blobs"])).map(drop)
}

/// Archives `root`. The data directory belongs to the user, and everything else to root.
fn write_layer(root: &Path, layer: &Path) -> Result<()> {
    let data = format!("./{DATA_DIRECTORY}");
    process::run(super::tar(root, layer).args(["--exclude", &data, "."]))?;
    let mut append = Command::new("tar");
    append.args(["owner", "group"].map(|option| format!("--{option}=tidewire:{USER_ID}")));
    process::run(append.current_dir(root).args(["--append", "--file"]).arg(layer).arg(data))
        .map(drop)
}

fn add_json(layout: &Path, content: &Value, media_type: &str) -> Result<Value> {
    fs::write(layout.join("blob.json"), content.to_string())?;
    add_blob(layout, "blob.json", media_type)
}

/// Moves a file of the layout to its blobs, and returns its descriptor.
fn add_blob(layout: &Path, name: &str, media_type: &str) -> Result<Value> {
    let file = layout.join(name);
    let digest = format!("sha256:{}", sha256(&file)?);
    let descriptor =
        json!({"mediaType": media_type, "digest": digest, "size": file.metadata()?.len()});
    fs::rename(file, layout.join(blob_path(&descriptor)?))?;
    Ok(descriptor)
}

fn blob_path(descriptor: &Value) -> Result<String> {
    let digest = descriptor["digest"].as_str().context("the descriptor has no digest")?;
    Ok(format!("blobs/{}", digest.replace(':', "/")))
}

fn sha256(file: &Path) -> Result<String> {
    let line = process::run(Command::new("sha256sum").arg(file))?;
    Ok(line.split_once(' ').context("sha256sum printed no checksum")?.0.to_owned())
}
