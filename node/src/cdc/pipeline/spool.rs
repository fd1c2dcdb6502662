//! A queue of stream batches that continues in temporary files when it outgrows its memory.
//!
//! The batches contain the values of masked and excluded columns. The files therefore have no name,
//! and each is encrypted with a key that only this process has.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use tidewire_shared::{Fault, FaultKind};

use crate::runtime::blocking::blocking;

/// The size at which the spool starts a new file. A file is deleted once all its batches have been
/// taken.
const FILE_BYTES: u64 = 32 << 20;
/// The least memory that is counted for a batch, because even a short batch can keep a buffer of
/// this size alive.
const MIN_BATCH_BYTES: usize = 16 << 10;

/// The sizes at which a spool uses files, and at which it is full.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpoolLimits {
    pub(super) memory: usize,
    pub(super) files: usize,
}

pub(super) struct Spool {
    limits: SpoolLimits,
    directory: PathBuf,
    batches: VecDeque<Stored>,
    memory_bytes: usize,
    file_bytes: usize,
    /// The end of the newest file.
    end: Option<Place>,
    /// Whether a write has failed since the spool was last empty.
    has_failed: bool,
}

enum Stored {
    Memory(Bytes),
    File { place: Place, length: usize },
}

#[derive(Clone)]
struct Place {
    file: Arc<EncryptedFile>,
    offset: u64,
}

struct EncryptedFile {
    file: File,
    key: LessSafeKey,
}

impl Spool {
    pub(super) fn new(directory: PathBuf, limits: SpoolLimits) -> Self {
        Self {
            limits,
            directory,
            batches: VecDeque::new(),
            memory_bytes: 0,
            file_bytes: 0,
            end: None,
            has_failed: false,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.memory_bytes >= self.limits.memory
            && (self.has_failed || self.file_bytes >= self.limits.files)
    }

    /// Appends a batch. If writing to a file fails, the batch is kept in memory, and the spool uses
    /// no files until it is empty.
    pub(super) async fn push(&mut self, batch: Bytes) -> Result<(), Fault> {
        let mut result = Ok(());
        if self.memory_bytes >= self.limits.memory && !self.has_failed {
            result = self.write(batch.clone()).await;
            if result.is_ok() {
                return result;
            }
            self.has_failed = true;
        }
        self.memory_bytes += batch.len().max(MIN_BATCH_BYTES);
        self.batches.push_back(Stored::Memory(batch));
        result
    }

    async fn write(&mut self, batch: Bytes) -> Result<(), Fault> {
        let end = self.end.take().filter(|end| end.offset < FILE_BYTES);
        let directory = self.directory.clone();
        let (place, length) = self
            .run(move || {
                let place = end.map_or_else(|| Place::in_new_file(&directory), Ok)?;
                let length = place.write(batch.into())?;
                Ok((place, length))
            })
            .await?;
        self.file_bytes += length;
        self.end = Some(Place { offset: place.offset + length as u64, ..place.clone() });
        self.batches.push_back(Stored::File { place, length });
        Ok(())
    }

    /// Takes the oldest batch.
    pub(super) async fn pop(&mut self) -> Result<Option<Bytes>, Fault> {
        match self.batches.pop_front() {
            Some(Stored::Memory(batch)) => {
                self.memory_bytes -= batch.len().max(MIN_BATCH_BYTES);
                Ok(Some(batch))
            }
            Some(Stored::File { place, length }) => {
                self.file_bytes -= length;
                self.run(move || place.read(length)).await.map(Some)
            }
            None => {
                self.end = None;
                self.has_failed = false;
                Ok(None)
            }
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        blocking(move || Ok(work())).await?.map_err(|error| {
            let object = format!("temporary files in {}", self.directory.display());
            Fault::new(FaultKind::NodeState, object, error)
                .remedy("set the node's TMPDIR to a writable directory with enough free space")
        })
    }
}

impl Place {
    fn in_new_file(directory: &Path) -> io::Result<Self> {
        let secret: [u8; 32] =
            ring::rand::generate(&SystemRandom::new()).map_err(cipher_error)?.expose();
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret).map_err(cipher_error)?);
        let file = tempfile::tempfile_in(directory)?;
        Ok(Self { file: Arc::new(EncryptedFile { file, key }), offset: 0 })
    }

    /// Returns the number of bytes written.
    fn write(&self, mut bytes: Vec<u8>) -> io::Result<usize> {
        let EncryptedFile { file, key } = &*self.file;
        key.seal_in_place_append_tag(self.nonce(), Aad::empty(), &mut bytes)
            .map_err(cipher_error)?;
        file.write_all_at(&bytes, self.offset)?;
        Ok(bytes.len())
    }

    fn read(&self, length: usize) -> io::Result<Bytes> {
        let EncryptedFile { file, key } = &*self.file;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, self.offset)?;
        let length =
            key.open_in_place(self.nonce(), Aad::empty(), &mut bytes).map_err(cipher_error)?.len();
        bytes.truncate(length);
        Ok(bytes.into())
    }

    /// Returns the nonce for this offset. It is unique, because no offset of a file is written
    /// twice.
    fn nonce(&self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.offset.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

fn cipher_error(_: ring::error::Unspecified) -> io::Error {
    io::Error::other("could not encrypt or decrypt a batch")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: SpoolLimits = SpoolLimits { memory: 1, files: 50 };

    fn batch(number: usize) -> Bytes {
        format!("secret value {number}").into()
    }

    async fn drain(spool: &mut Spool) -> Vec<Bytes> {
        let mut batches = Vec::new();
        while let Some(batch) = spool.pop().await.unwrap() {
            batches.push(batch);
        }
        batches
    }

    #[tokio::test]
    async fn batches_keep_their_order_and_are_not_readable_in_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut spool = Spool::new(directory.path().into(), LIMITS);
        for number in 0..3 {
            assert!(!spool.is_full());
            spool.push(batch(number)).await.unwrap();
        }
        assert!(spool.is_full());

        let mut stored = vec![0; spool.file_bytes];
        spool.end.as_ref().unwrap().file.file.read_exact_at(&mut stored, 0).unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("secret"));
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);

        assert_eq!(spool.pop().await.unwrap(), Some(batch(0)));
        spool.push(batch(3)).await.unwrap();
        assert_eq!(drain(&mut spool).await, [1, 2, 3].map(batch));
    }

    #[tokio::test]
    async fn failed_write_loses_nothing_and_fills_the_spool() {
        let directory = tempfile::tempdir().unwrap();
        let mut spool = Spool::new(directory.path().join("missing"), LIMITS);
        spool.push(batch(0)).await.unwrap();
        assert_eq!(spool.push(batch(1)).await.unwrap_err().kind, FaultKind::NodeState);
        assert!(spool.is_full());
        assert_eq!(drain(&mut spool).await, [0, 1].map(batch));
    }
}
