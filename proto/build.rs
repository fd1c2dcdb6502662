//! Compiles each `tidewire/NAME/v1/NAME.proto` without protoc and keeps the descriptors for
//! reflection.

use std::path::PathBuf;

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=tidewire");
    let mut files = Vec::new();
    for package in std::fs::read_dir("tidewire")? {
        let package = package?;
        files.push(package.path().join("v1").join(package.file_name()).with_extension("proto"));
    }
    files.retain(|file| file.is_file());
    files.sort();
    let descriptors = protox::compile(files, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("tidewire.bin"), descriptors.encode_to_vec())?;
    // Box these fields. They are large and rarely set, and would otherwise add kilobytes to every
    // request that holds a task.
    let boxed = [
        "Sasl.oauth",
        "Sasl.aws_iam",
        "SchemaRegistry.oauth",
        "password_token",
        "KafkaTask.schemas",
    ];
    let builder =
        boxed.iter().fold(tonic_prost_build::configure(), |builder, field| builder.boxed(field));
    // Order the maps of documents. Equal requests then have equal encodings, by which the
    // coordinators recognize a retry.
    let ordered = [
        "KafkaEndpoint.properties",
        "KafkaSource.properties",
        "KafkaTarget.properties",
        "NewTopics.configs",
        "CreateTopics.configs",
        "Rename.columns",
    ];
    let builder = ordered.iter().fold(builder, |builder, field| builder.btree_map(field));
    builder.compile_fds(descriptors)?;
    Ok(())
}
