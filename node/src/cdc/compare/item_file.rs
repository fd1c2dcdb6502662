//! A list in a temporary file, which is written once and can be read many times. A short one stays
//! in memory.

use std::io::{BufReader, BufWriter, Seek};
use std::marker::PhantomData;

use bincode::config::standard;
use bincode::{Decode, Encode};
use tempfile::SpooledTempFile;
use tidewire_shared::Fault;

use super::spill::{IN_MEMORY_BYTES, fault};

pub(super) struct ItemWriter<T> {
    file: BufWriter<SpooledTempFile>,
    count: usize,
    items: PhantomData<T>,
}

impl<T> Default for ItemWriter<T> {
    fn default() -> Self {
        let file = BufWriter::new(tempfile::spooled_tempfile(IN_MEMORY_BYTES));
        Self { file, count: 0, items: PhantomData }
    }
}

impl<T: Encode + Decode<()>> ItemWriter<T> {
    pub(super) fn push(&mut self, item: &T) -> Result<(), Fault> {
        bincode::encode_into_std_write(item, &mut self.file, standard()).map_err(fault)?;
        self.count += 1;
        Ok(())
    }

    pub(super) fn finish(self) -> Result<ItemFile<T>, Fault> {
        let file = self.file.into_inner().map_err(|error| fault(error.error()))?;
        let mut file = ItemFile {
            file: BufReader::new(file),
            count: self.count,
            unread: 0,
            items: PhantomData,
        };
        file.restart()?;
        Ok(file)
    }
}

pub(crate) struct ItemFile<T> {
    file: BufReader<SpooledTempFile>,
    count: usize,
    unread: usize,
    items: PhantomData<T>,
}

impl<T: Decode<()>> ItemFile<T> {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Starts reading from the beginning.
    pub(super) fn restart(&mut self) -> Result<(), Fault> {
        self.unread = self.count;
        self.file.rewind().map_err(fault)
    }

    pub(crate) fn read(&mut self) -> Result<Option<T>, Fault> {
        if self.unread == 0 {
            return Ok(None);
        }
        self.unread -= 1;
        bincode::decode_from_std_read(&mut self.file, standard()).map(Some).map_err(fault)
    }
}
