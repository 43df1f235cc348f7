//! Tests of a host's system information and log, as another host forwards them.

use anyhow::Result;
use proto::v1::{HostRef, host_system_service_client::HostSystemServiceClient};
use std::{fs, io::Write as _};
use test_clients::api;
use tests::{Pool, in_turn};

#[test]
fn any_host_answers_for_another_or_says_why_not() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).start()?;
    let (leader, host) = (pool.leader()?.name(), |name: &str| HostRef { r#ref: name.to_owned() });
    let other = pool.host_besides(&[leader])?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = HostSystemServiceClient::new(
            api::connect(&pool.admin_config().to_string_lossy()).await?.remove(0),
        );
        let system = client.show(host(other.name())).await?.into_inner();
        assert_eq!(system.host, other.name());
        assert!(system.kernel.ends_with(fs::read_to_string("/proc/sys/kernel/osrelease")?.trim()));
        assert!(
            fs::read_to_string("/proc/cpuinfo")?.contains(&format!("model name\t: {}", system.cpu_model))
        );
        assert!(system.uptime_s > 0 && system.interfaces.iter().all(|it| it.name != "lo"), "{system:?}");

        writeln!(
            fs::File::options().append(true).open(other.data_dir().join("log/poold.log"))?,
            "mark pooltoken-00ff"
        )?;
        assert!(client.log(host(other.name())).await?.get_ref().text.contains("mark (taken out)"));
        assert_eq!(client.show(host("absent")).await.unwrap_err().code(), tonic::Code::NotFound);

        other.kill9_daemon()?;
        let failure = client.log(host(other.name())).await.unwrap_err();
        assert!(failure.message().contains("can't be queried"), "{failure}");
        // The remaining host answers without a quorum.
        assert!(!client.log(host(leader)).await?.get_ref().text.contains("mark (taken out)"));
        Ok(())
    })
}
