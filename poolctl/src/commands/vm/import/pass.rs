//! The client of `VmService.UpdateImport`. All methods but `begin` block.

use crate::{
    client::note_change,
    commands::volume::source::{DiskFile, refusal, sparse_pieces},
    failure::{Exit, Failure},
    output::warning,
    progress::Upload,
    session::Session,
};
use images::{Chunk, ChunkAssembler, Extent, ImageError};
use proto::{
    limits::{COMPARED_CHUNK_BYTES, volume_bytes},
    v1::{
        BeginImportPass, ChunkHash, UpdateImportRequest, UpdateImportResponse, VolumePiece,
        update_import_request::Step, vm_service_client::VmServiceClient,
    },
};
use std::collections::VecDeque;
use tokio::{runtime::Handle, sync::mpsc};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::Streaming;

const REQUESTS_AHEAD: usize = 8;

/// A pass of a warm import.
pub struct Pass {
    requests: mpsc::Sender<UpdateImportRequest>,
    responses: Streaming<UpdateImportResponse>,
    runtime: Handle,
    is_last: bool,
    /// The bytes of data that have been sent.
    pub sent_bytes: u64,
}

/// The progress of comparing one disk.
struct Comparison {
    disk: usize,
    volume_bytes: u64,
    hashes: VecDeque<ChunkHash>,
    has_all_hashes: bool,
}

impl Pass {
    /// Begins a pass, and waits until the pool has opened the volumes.
    pub async fn begin(begin: BeginImportPass, session: &Session) -> Result<Self, Failure> {
        note_change();
        let call = |channel| {
            let first = UpdateImportRequest { step: Some(Step::Begin(begin.clone())) };
            async move {
                let (requests, queue) = mpsc::channel(REQUESTS_AHEAD);
                let stream = tokio_stream::once(first).chain(ReceiverStream::new(queue));
                Ok(VmServiceClient::new(channel)
                    .update_import(stream)
                    .await?
                    .map(|responses| (requests, responses)))
            }
        };
        let (requests, mut responses) = session.client.transfer(crate::client::ATTEMPT_LIMIT, call).await?;
        receive(&mut responses).await?;
        Ok(Self {
            requests,
            responses,
            runtime: Handle::current(),
            is_last: begin.check_start,
            sent_bytes: 0,
        })
    }

    fn receive(&mut self) -> Result<UpdateImportResponse, Failure> {
        self.runtime.block_on(receive(&mut self.responses))
    }

    fn send(&mut self, step: Step) -> Result<(), Failure> {
        if let Step::Piece(piece) = &step {
            self.sent_bytes += piece.data.len() as u64;
        }
        if self.requests.blocking_send(UpdateImportRequest { step: Some(step) }).is_ok() {
            return Ok(());
        }
        // The last response has the cause.
        loop {
            self.receive()?;
        }
    }

    fn write(&mut self, disk: usize, Extent { offset, len, data }: Extent) -> Result<(), Failure> {
        let (data, zero_bytes) =
            if images::runs(&data).next().is_none() { (Vec::new(), Some(len)) } else { (data, None) };
        self.send(Step::Piece(VolumePiece {
            disk: Some(disk as u32),
            offset,
            data: data.into(),
            zero_bytes,
            damaged: false,
        }))
    }

    /// Makes the writes so far durable, and records a checkpoint.
    pub fn flush(&mut self, checkpoint: &str) -> Result<(), Failure> {
        self.send(Step::Flush(checkpoint.to_owned()))?;
        self.receive().map(drop)
    }

    /// Completes the pass, and returns the bytes that it has sent.
    pub fn end(mut self) -> Result<u64, Failure> {
        self.send(Step::End(self.is_last))?;
        self.receive().map(|_| self.sent_bytes)
    }

    /// Writes all extents of a stream of changes.
    pub fn copy(&mut self, disk: usize, DiskFile { path, stream }: DiskFile) -> Result<(), Failure> {
        let bar = Upload::of_stream(stream.size);
        for extent in stream {
            let extent = extent.map_err(|error| refusal(&path, &error, error.remedy(&path)))?;
            bar.sent(extent.end());
            self.write(disk, extent)?;
        }
        Ok(())
    }

    /// Reads a whole disk, and writes the chunks in which its volume differs.
    pub fn compare(&mut self, disk: usize, DiskFile { path, stream }: DiskFile) -> Result<(), Failure> {
        self.send(Step::HashDisk(disk as u32))?;
        let (size, mut chunks, mut end) = (stream.size.unwrap_or(0), ChunkAssembler::default(), 0);
        let mut comparison = Comparison {
            disk,
            volume_bytes: volume_bytes(size),
            hashes: VecDeque::new(),
            has_all_hashes: false,
        };
        let bar = Upload::new(size);
        for extent in stream {
            let extent = match extent {
                Err(ImageError::Changed) if !self.is_last && end >= size => {
                    warning(&format!(
                        "{} changed while it was read, so a test clone may be inconsistent",
                        path.display()
                    ));
                    break;
                }
                extent => extent.map_err(|error| refusal(&path, &error, error.remedy(&path)))?,
            };
            for chunk in chunks.add(extent.offset, &extent.data, false) {
                self.update_chunk(&mut comparison, chunk)?;
            }
            end = extent.end();
            bar.sent(end);
        }
        chunks.finish().map_or(Ok(()), |last| self.update_chunk(&mut comparison, last))?;
        self.advance(&mut comparison, u64::MAX).map(drop)
    }

    fn update_chunk(
        &mut self,
        comparison: &mut Comparison,
        Chunk { offset, mut data, .. }: Chunk,
    ) -> Result<(), Failure> {
        let stored = self.advance(comparison, offset)?;
        if stored.as_ref().is_some_and(|hash| hash == blake3::hash(&data).as_bytes()) {
            return Ok(());
        }
        data.truncate(comparison.chunk_bytes(offset) as usize);
        let extent = Extent::with_data(offset, data);
        match stored {
            Some(_) => self.write(comparison.disk, extent),
            None => {
                sparse_pieces(comparison.disk, extent).try_for_each(|piece| self.send(Step::Piece(piece)))
            }
        }
    }

    /// Clears the volume's chunks before `offset`, which are holes in the source, and returns the hash of the one there.
    fn advance(&mut self, comparison: &mut Comparison, offset: u64) -> Result<Option<Vec<u8>>, Failure> {
        loop {
            match comparison.hashes.pop_front_if(|it| it.offset <= offset) {
                Some(hash) if hash.offset == offset => return Ok(Some(hash.blake3)),
                Some(hash) => self.write(
                    comparison.disk,
                    Extent::zeros(hash.offset, comparison.chunk_bytes(hash.offset)),
                )?,
                None if comparison.has_all_hashes || !comparison.hashes.is_empty() => return Ok(None),
                None => {
                    let response = self.receive()?;
                    (comparison.hashes, comparison.has_all_hashes) = (response.hashes.into(), response.done);
                }
            }
        }
    }
}

impl Comparison {
    fn chunk_bytes(&self, offset: u64) -> u64 {
        self.volume_bytes.saturating_sub(offset).min(COMPARED_CHUNK_BYTES as u64)
    }
}

async fn receive(responses: &mut Streaming<UpdateImportResponse>) -> Result<UpdateImportResponse, Failure> {
    match responses.message().await {
        Ok(Some(response)) => Ok(response),
        Err(status) if std::error::Error::source(&status).is_none() => Err(status.into()),
        _ => Err(Failure::new(Exit::Failed, "ABORTED", "import", "the connection to the pool was lost")),
    }
}
