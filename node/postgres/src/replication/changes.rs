//! Reads the changes of a slot from the stream, and by SQL while there is a large backlog.

use std::sync::Arc;

use tidewire_shared::{Fault, FaultKind};
use tokio_util::task::AbortOnDropHandle;

use super::catch_up::{BacklogReceiver, CatchUpSettings, ResumedStream, queue};
use super::feedback::StreamProgress;
use super::frames::ScanLimit;
use super::{RawBatch, StreamReader, TimelineGuard};

/// Reads a slot's changes, from the stream or by SQL. Both return the same frames, except that
/// Relation and Type messages and keepalives can repeat. Dropping the reader closes its
/// connections.
#[derive(Debug)]
pub struct ChangeReader {
    /// The stream. It is `None` while a catch-up attempt owns it, and after an attempt has failed.
    stream: Option<StreamReader>,
    attempt: Option<CatchUpAttempt>,
    catch_up: Option<CatchUpSettings>,
    progress: Arc<StreamProgress>,
    /// Verifies the timeline if the server is a standby. It is `None` while the task in `held` owns
    /// it.
    guard: Option<TimelineGuard>,
    /// A task that returns the next batch once its timeline is verified.
    held: Option<AbortOnDropHandle<Result<(TimelineGuard, RawBatch), Fault>>>,
}

/// A running catch-up attempt. Its task either reads the backlog by SQL or decides to keep
/// streaming.
#[derive(Debug)]
struct CatchUpAttempt {
    batches: BacklogReceiver,
    task: AbortOnDropHandle<Result<ResumedStream, Fault>>,
}

impl ChangeReader {
    /// Creates a reader. Without `catch_up`, it always streams.
    #[must_use]
    pub fn new(stream: StreamReader, catch_up: Option<CatchUpSettings>) -> Self {
        let progress = Arc::clone(&stream.subscription.progress);
        Self { stream: Some(stream), attempt: None, catch_up, progress, guard: None, held: None }
    }

    /// Makes the reader fail instead of returning a batch of another timeline.
    #[must_use]
    pub fn guarded_by(self, guard: Option<TimelineGuard>) -> Self {
        Self { guard, ..self }
    }

    /// Waits for the next batch of frames. Cancel safe.
    ///
    /// # Errors
    /// The errors of [`StreamReader::next`], and any error after the reader has left the stream.
    pub async fn next(&mut self) -> Result<RawBatch, Fault> {
        loop {
            if let Some(held) = &mut self.held {
                let ended = held.await;
                self.held = None;
                let verified = ended.map_err(internal).flatten();
                if verified.is_err() {
                    // The batch and the guard are lost, so the stream must not be read again.
                    self.stream = None;
                }
                let (guard, batch) = verified?;
                self.guard = Some(guard);
                return Ok(batch);
            }

            let batch = self.read().await?;
            let received = self.progress.highest_lsn();
            let Some(mut guard) = self.guard.take_if(|guard| guard.verified < received) else {
                return Ok(batch);
            };
            // The batch reaches beyond the verified WAL. A separate task holds it during the check,
            // so that cancelling this call loses nothing.
            let verify = async move { guard.verify(received).await.map(|()| (guard, batch)) };
            self.held = Some(AbortOnDropHandle::new(tokio::spawn(verify)));
        }
    }

    /// Returns the next batch of a running catch-up attempt, or else of the stream. If an attempt
    /// is due, reads the stream only to the end of its open transaction, and then starts the
    /// attempt.
    async fn read(&mut self) -> Result<RawBatch, Fault> {
        loop {
            if let Some(attempt) = &mut self.attempt {
                self.progress.mark_waiting();
                if let Some(batch) = attempt.batches.next().await {
                    self.progress.mark_received();
                    return Ok(batch);
                }
                let ended = (&mut attempt.task).await;
                self.attempt = None;
                let ResumedStream { stream, next_attempt } = ended.map_err(internal)??;
                self.stream = Some(stream);
                if let Some(catch_up) = &mut self.catch_up {
                    catch_up.not_before = next_attempt;
                }
            }

            let stream = self.stream.as_mut().ok_or_else(|| internal("has already failed"))?;
            let backlog = self.progress.source_end().0.saturating_sub(stream.cursor.lsn.0);
            let Some(catch_up) = self.catch_up.as_ref().filter(|catch_up| catch_up.is_due(backlog))
            else {
                return stream.read(ScanLimit::EndOfInput).await;
            };
            if stream.cursor.is_in_transaction {
                return stream.read(ScanLimit::EndOfTransaction).await;
            }

            self.attempt = self.stream.take().map(|stream| {
                let (sender, batches) = queue();
                let task = tokio::spawn(catch_up.clone().run(stream, sender));
                CatchUpAttempt { batches, task: AbortOnDropHandle::new(task) }
            });
        }
    }
}

fn internal(error: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, "reader of the slot", error)
}
