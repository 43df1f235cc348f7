//! Tests of the volume process, on a block store with one replica.

use crate::nbd::NbdClient;
use crate::support::{Host, until};
use proto::v1;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread")]
async fn an_orderly_stop_makes_all_that_clients_wrote_durable_whoever_asks_for_it() {
    let host = Host::new().await;
    // Test both forms of the stop request: with the power button, as release 0.1 sends it, and without, as current
    // daemons do.
    for power_button in [true, false] {
        let name = format!("vol-e{}", host.attachment().epoch);
        let mut process = host.spawn_volume(&name).await;
        let socket = host.path(&format!("{name}.sock"));
        process.boot(host.service_config(&socket), LONG).await;
        let mut client = NbdClient::connect(&socket).await;
        for block in 0..16 {
            client.write(block, block << 16, &[0x5a; 1 << 16]).await;
        }
        for _ in 0..16 {
            assert_eq!(client.answer().await.expect("it is served").0, 0);
        }
        let before = until("the status after the writes", || async {
            let volume = process.status().await.volumes.remove(0);
            let writes = volume.io.as_ref()?.writes.as_ref()?.operations;
            (writes == 16).then_some(volume)
        });
        let before = before.await;
        assert!(before.issued_seq > before.durable_seq, "nobody has flushed: {before:?}");
        let stop = v1::MachineStopRequest { force: false, power_button, ..Default::default() };
        let stopped = process.client.clone().stop(stop).await.unwrap().into_inner();
        let after = &stopped.volumes[0];
        assert_eq!(stopped.state, "stopped");
        assert_eq!(after.durable_seq, after.issued_seq, "power_button={power_button}: {after:?}");
        assert!(process.wait_exit().await.success());
        assert!(!socket.exists());
        host.next_epoch();
    }
}
