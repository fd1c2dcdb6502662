//! The encode stage, which turns changes into Kafka records.

use actix::prelude::Recipient;
use tidewire_node_core::cdc::batch::ChangeBatch;
use tidewire_node_core::cdc::encode::{EncodedBatch, Encoder};
use tidewire_shared::Fault;

use crate::clock::now_us;
use crate::runtime::pool::Pool;
use crate::runtime::stage::{Batch, Stage, forward};

pub(super) struct EncodeStage {
    pub(super) encoder: Encoder,
    /// Returns cleared change batches to the decode stage.
    pub(super) input_pool: Pool<Box<ChangeBatch>>,
    pub(super) output_pool: Pool<Box<EncodedBatch>>,
    pub(super) next: Recipient<Batch<Box<EncodedBatch>>>,
}

impl Stage for EncodeStage {
    type Batch = Box<ChangeBatch>;

    async fn run(&mut self, mut changes: Box<ChangeBatch>) -> Result<(), Fault> {
        let mut encoded = self.output_pool.take();
        self.encoder.encode(&changes, now_us(), &mut encoded)?;
        changes.clear();
        self.input_pool.put(changes);
        forward(&self.next, encoded).await;
        Ok(())
    }
}
