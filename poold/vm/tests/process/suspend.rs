//! Suspend and resume: a guest with incompressible memory is saved to a volume and resumes in another process.

use crate::migration::LONG;
use crate::support::{Host, MEMORY, VmProcess, until};
use proto::v1;
use std::time::{Duration, Instant};

/// Kernel command line that makes the guest write to its disk and fill a small working set with random data. The set is
/// small because an emulated CPU writes such data at 300 KiB/s at most.
const CMDLINE: &str = "wss=512K noise=1 rate=0 disk=1";

async fn running(host: &Host) -> VmProcess {
    let process = host.spawn("vm-7-e1").await;
    process.boot(host.config(1, CMDLINE), LONG).await;
    until("a pass over its memory", || async { process.console().await.contains(" pass=1 ").then_some(()) })
        .await;
    process
}

pub async fn save(host: &Host, process: &VmProcess) -> v1::StoredMemoryStatus {
    let request = v1::SaveMemoryRequest { volume: Some(host.attachment_of(MEMORY)) };
    process.client.clone().save_memory(request.clone()).await.unwrap();
    process.client.clone().save_memory(request).await.unwrap();
    wait_phase(process, "saved").await
}

pub async fn wait_phase(process: &VmProcess, word: &str) -> v1::StoredMemoryStatus {
    until(word, || async {
        let status = process.status().await;
        let memory = status.memory.clone().unwrap_or_default();
        assert!(
            memory.phase == word || !["abandoned", "lost"].contains(&memory.phase.as_str()),
            "{status:?}"
        );
        (memory.phase == word).then_some(memory)
    })
    .await
}

fn config(host: &Host, saved: &v1::StoredMemoryStatus) -> v1::MachineConfig {
    let memory = v1::StoredMemory { volume: Some(host.attachment_of(MEMORY)), disks: saved.disks.clone() };
    // A VM that resumes from saved memory needs no kernel file.
    v1::MachineConfig { kernel_path: String::new(), memory: Some(memory), ..host.config(2, "") }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_guest_goes_on_with_every_page_and_block() {
    let host = Host::new().await;
    let mut first = running(&host).await;
    let saved = save(&host, &first).await;
    assert_eq!((saved.disks.len(), first.status().await.state.as_str()), (1, "paused"));
    let said = first.console().await;
    first.kill();
    host.next_epoch();

    let second = host.spawn("vm-7-e2").await;
    second.boot(config(&host, &saved), LONG).await;
    assert_eq!(second.status().await.state, "paused");
    wait_phase(&second, "loaded").await;
    assert_eq!(second.console().await, said, "nothing runs before its memory is used up");
    let begun = Instant::now();
    second.client.clone().use_memory(v1::MachineChangeRequest {}).await.unwrap();
    second.client.clone().use_memory(v1::MachineChangeRequest {}).await.unwrap();
    until("a word of the guest", || async { (second.console().await.len() > said.len()).then_some(()) })
        .await;
    assert!(begun.elapsed() < Duration::from_secs(30), "it does not wait for all of its memory");
    wait_phase(&second, "complete").await;
    // Wait for two more passes of the guest's memory check, so that it has verified every page since the resume.
    let passes =
        |console: &str| -> Option<u64> { console.rsplit(" pass=").next()?.split(' ').next()?.parse().ok() };
    let then = passes(&said).unwrap();
    until("two more passes", || async { passes(&second.console().await).filter(|now| *now >= then + 2) })
        .await;
    let console = second.console().await;
    let here = console.strip_prefix(&said).expect("the console goes on where it was");
    assert!(!here.contains("PROBE boot") && !here.contains("PROBE ERROR"), "{here}");
    assert!(here.contains("PROBE disk acked="), "{here}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspend_that_is_given_up_leaves_the_guest_as_it_was() {
    let host = Host::new().await;
    let process = running(&host).await;
    save(&host, &process).await;
    process.client.clone().end_save(v1::MachineChangeRequest {}).await.unwrap();
    let status = process.status().await;
    assert_eq!((status.state.as_str(), status.memory.unwrap().phase.as_str()), ("running", "abandoned"));
    process.wait_beats(3).await;
    assert!(!process.console().await.contains("PROBE ERROR"));
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_is_refused_when_a_disk_has_changed() {
    let host = Host::new().await;
    let mut first = running(&host).await;
    let mut saved = save(&host, &first).await;
    first.kill();
    host.next_epoch();
    saved.disks[0].sequence -= 1;
    let second = host.spawn("vm-7-e2").await;
    let mut client = second.client.clone();
    client.configure(config(&host, &saved)).await.unwrap();
    second.extend_lease(LONG, false).await;
    let refused = client.start(v1::MachineStartRequest {}).await.unwrap_err();
    assert!(refused.message().contains("has changed since the VM was suspended"), "{refused}");
    assert_eq!(second.wait_state("failed").await.error, refused.message().replace("Start failed: ", ""));
}
