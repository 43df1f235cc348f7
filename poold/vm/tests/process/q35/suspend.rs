//! Suspend and resume of a q35 VM.

use super::migration::Guest;
use super::support::PROBE;
use crate::migration::LONG;
use crate::support::MEMORY;
use crate::suspend::{save, wait_phase};
use proto::v1;

impl Guest {
    /// Replaces the process with one that loads the saved memory.
    async fn load(
        &mut self,
        saved: &v1::StoredMemoryStatus,
        change: fn(&mut v1::MachineConfig),
    ) -> Result<(), String> {
        self.process = self.next_process().await;
        self.host.next_epoch();
        let memory =
            v1::StoredMemory { volume: Some(self.host.attachment_of(MEMORY)), disks: saved.disks.clone() };
        let mut config = v1::MachineConfig { memory: Some(memory), ..self.config() };
        change(&mut config);
        self.process.client.configure(config).await.unwrap();
        self.process.extend_lease(LONG, false).await;
        let started = self.process.client.start(v1::MachineStartRequest {}).await;
        started.map(drop).map_err(|status| status.message().to_owned())
    }

    /// Overwrites a block of the memory volume with `text`.
    async fn damage(&self, block: u64, text: &str) {
        self.host.next_epoch();
        let mut process = self.host.spawn_volume(&format!("damage-{block}")).await;
        let (volumes, service) = (vec![self.host.attachment_of(MEMORY)], Some(Default::default()));
        process
            .boot(v1::MachineConfig { volumes, service, ..self.host.service_config("".as_ref()) }, LONG)
            .await;
        let piece = v1::VolumePiece {
            offset: block * 4096,
            data: format!("{text:4096}").into(),
            ..Default::default()
        };
        process.client.volume_write(tokio_stream::once(piece)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_guest_resumes_and_continues_after_a_memory_snapshot() {
    let mut guest = Guest::boot(&format!("{PROBE} tpm=1"), LONG).await;
    let saved = save(&guest.host, &guest.process).await;
    assert!(saved.disks.len() == 2 && saved.done_bytes > 4 << 20, "{saved:?}");
    let said = guest.process.console().await;
    guest.load(&saved, |_| {}).await.unwrap();
    wait_phase(&guest.process, "loaded").await;
    assert_eq!(guest.process.console().await, said, "nothing runs before the memory is marked as used");
    guest.process.client.use_memory(v1::MachineChangeRequest {}).await.unwrap();
    wait_phase(&guest.process, "complete").await;
    guest.assert_intact().await;

    guest.migrate(|_| {}).await;
    save(&guest.host, &guest.process).await;
    guest.process.client.end_save(v1::MachineChangeRequest {}).await.unwrap();
    guest.assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_memory_is_refused_with_its_cause() {
    let mut guest = Guest::boot(PROBE, LONG).await;
    let saved = save(&guest.host, &guest.process).await;
    let error = guest.load(&saved, |config| config.memory_bytes *= 2).await.unwrap_err();
    assert!(error.contains("pc.ram") && error.contains("saved by QEMU"), "{error}");
    for (block, text, cause) in
        [(1, "", "devices is invalid"), (0, "poolstr1{", "header of the saved memory")]
    {
        guest.damage(block, text).await;
        let error = guest.load(&saved, |_| {}).await.unwrap_err();
        assert!(error.contains(cause) && error.contains("--discard-memory"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_outgrows_its_volume_leaves_the_guest_running() {
    let mut guest = Guest::boot(PROBE, LONG).await;
    let volume = v1::VolumeAttachment { size_bytes: 2 << 20, ..guest.host.attachment_of(MEMORY) };
    guest.process.client.save_memory(v1::SaveMemoryRequest { volume: Some(volume) }).await.unwrap();
    let error = wait_phase(&guest.process, "abandoned").await.error;
    assert!(error.contains("has 2097152 bytes"), "{error}");
    guest.assert_intact().await;
}
