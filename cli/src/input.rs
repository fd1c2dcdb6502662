//! Reads the files that a user names: documents, server settings and secret values.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use tidewire_client::CommandError;
use tidewire_document::{
    ApiVersion, ChannelDocument, ConnectionDocument, Document, DocumentProblems, MAX_BYTES,
    SettingsMapping, api_version,
};
use tidewire_shared::{ByteSize, Channel, Connection, TaskSpec};

use crate::output::{OutputFormat, warn};

const MAX_SIZE: ByteSize = ByteSize(MAX_BYTES as u64);

pub(crate) fn task(file: &Path, format: OutputFormat) -> Result<TaskSpec, CommandError> {
    document(file, format, |text| {
        Document::parse(text).map(|document| (document.spec, document.warnings))
    })
}

pub(crate) fn task_for_display(
    file: &Path,
    format: OutputFormat,
) -> Result<(TaskSpec, ApiVersion), CommandError> {
    document(file, format, |text| {
        let Document { spec, warnings } = Document::parse_for_display(text)?;
        let version = api_version(text).expect("a valid document has a version");
        Ok(((spec, version), warnings))
    })
}

pub(crate) fn connection(file: &Path, format: OutputFormat) -> Result<Connection, CommandError> {
    document(file, format, |text| {
        ConnectionDocument::parse(text).map(|document| (document.connection, document.warnings))
    })
}

pub(crate) fn channel(file: &Path, format: OutputFormat) -> Result<Channel, CommandError> {
    document(file, format, |text| {
        ChannelDocument::parse(text).map(|document| (document.channel, document.warnings))
    })
}

/// Reads a file with one document and prints its warnings.
fn document<T>(
    file: &Path,
    format: OutputFormat,
    parser: impl Fn(&str) -> Result<(T, Vec<String>), DocumentProblems>,
) -> Result<T, CommandError> {
    let (value, warnings) = parse(file, parser)?;
    warnings.iter().for_each(|warning| warn(format, warning));
    Ok(value)
}

/// Reads and parses `file`.
pub(crate) fn parse<T>(
    file: &Path,
    parser: impl Fn(&str) -> Result<T, DocumentProblems>,
) -> Result<T, CommandError> {
    parser(&read_text(file)?).map_err(|problems| failure(file, &problems))
}

/// Reads a server configuration or profiles, and logs the warnings.
pub(crate) fn settings(file: &Path) -> Result<SettingsMapping, CommandError> {
    let settings = parse(file, SettingsMapping::parse)?;
    settings.warnings.iter().for_each(|warning| tracing::warn!("{}:{warning}", file.display()));
    Ok(settings)
}

/// Converts the problems of a file. The object of each is `FILE:LINE:COLUMN: PATH`.
pub(crate) fn failure(file: &Path, problems: &DocumentProblems) -> CommandError {
    let failures = problems.iter().map(|problem| {
        let object = match problem.location() {
            location if location.is_empty() => file.display().to_string(),
            location => format!("{}:{location}", file.display()),
        };
        CommandError::invalid(object, &problem.problem).remedy(&problem.remedy)
    });
    CommandError::all(failures).expect("Problems is never empty")
}

/// Returns `path` itself or, for a directory, its visible YAML and JSON files sorted by name.
pub(crate) fn document_files(path: &Path) -> Result<Vec<PathBuf>, CommandError> {
    if is_stdin(path) || !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in path.read_dir().map_err(|error| unreadable(path, &error))? {
        let entry = entry.map_err(|error| unreadable(path, &error))?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        let is_document = [".yaml", ".yml", ".json"].iter().any(|suffix| name.ends_with(suffix));
        if is_document && !name.starts_with('.') && !entry.path().is_dir() {
            files.push(entry.path());
        }
    }
    if files.is_empty() {
        return Err(invalid(path, "the directory has no .yaml, .yml or .json files")
            .remedy("name each directory with -f; subdirectories are not searched"));
    }
    files.sort();
    Ok(files)
}

/// Reads at most [`MAX_SIZE`] of UTF-8 or UTF-16 text from `file`, or from stdin if it is `-`.
pub(crate) fn read_text(file: &Path) -> Result<String, CommandError> {
    let Some(bytes) = read_bounded(file).map_err(|error| unreadable(file, &error))? else {
        return Err(invalid(file, &format!("the file is larger than {MAX_SIZE}")).remedy(
            "check that this is the right file, or split its documents into several files",
        ));
    };
    decode(&bytes).map_err(|reason| invalid(file, &reason).remedy("save the file as UTF-8"))
}

/// Reads `file` or stdin, and returns `None` if it exceeds `MAX_SIZE`. The read itself is limited
/// too, because a pipe has no size to check beforehand.
fn read_bounded(file: &Path) -> io::Result<Option<Vec<u8>>> {
    let source: Box<dyn Read> = if is_stdin(file) {
        Box::new(io::stdin())
    } else if file.metadata()?.len() > MAX_SIZE.0 {
        return Ok(None);
    } else {
        Box::new(File::open(file)?)
    };
    let mut bytes = Vec::new();
    source.take(MAX_SIZE.0 + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() <= MAX_BYTES).then_some(bytes))
}

/// Detects UTF-16 as YAML does: by a byte order mark, or by a zero byte in the first character.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let encoding = match bytes {
        [0xFF, 0xFE, ..] | [_, 0, ..] => encoding_rs::UTF_16LE,
        [0xFE, 0xFF, ..] | [0, _, ..] => encoding_rs::UTF_16BE,
        _ => encoding_rs::UTF_8,
    };
    let (text, malformed) = encoding.decode_with_bom_removal(bytes);
    if malformed {
        let valid = text.lines().take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER));
        return Err(format!("line {} is not valid {}", valid.count() + 1, encoding.name()));
    }
    Ok(text.into_owned())
}

fn is_stdin(file: &Path) -> bool {
    file == Path::new("-")
}

fn invalid(file: &Path, reason: &str) -> CommandError {
    CommandError::invalid(file.display().to_string(), reason)
}

fn unreadable(file: &Path, error: &io::Error) -> CommandError {
    invalid(file, &error.to_string()).remedy("specify a readable file, or - for stdin")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_with_or_without_a_byte_order_mark() {
        for text in ["name: 订单", "\u{feff}name: 订单"] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes().to_vec(), little, big] {
                assert_eq!(decode(&bytes).unwrap(), "name: 订单");
            }
        }
        assert_eq!(decode(b"a: 1\nb: caf\xe9\n").unwrap_err(), "line 2 is not valid UTF-8");
    }
}
