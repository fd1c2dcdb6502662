//! The produce stage, which passes encoded batches to the delivery thread.
//!
//! librdkafka calls block, so they must not run on an arbiter.

use tidewire_cdc::stream::encode::EncodedBatch;
use tidewire_shared::Fault;
use tokio::sync::mpsc;

use crate::runtime::stage::Stage;

pub(super) struct ProduceStage {
    pub(super) delivery: mpsc::Sender<Box<EncodedBatch>>,
}

impl Stage for ProduceStage {
    type Batch = Box<EncodedBatch>;

    async fn run(&mut self, batch: Box<EncodedBatch>) -> Result<(), Fault> {
        if self.delivery.send(batch).await.is_err() {
            // The delivery thread trips the kill switch with the cause, which cancels this stage.
            return std::future::pending().await;
        }
        Ok(())
    }
}
