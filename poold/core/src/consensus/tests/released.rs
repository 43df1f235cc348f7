//! Opens the pools that released versions have left, which exist only as Raft logs. `state-RELEASE.backup` is the state that
//! release 0.4 derives from each, in the format of a pool backup.

use crate::config::HostConfig;
use crate::consensus::backup;
use crate::consensus::recover::{HostStores, held_state};
use pool_state::features::NEWEST;
use std::path::Path;

#[tokio::test]
async fn each_host_of_a_stored_pool_derives_the_state_of_release_0_4() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
    for (release, level) in [("c9ed305", 4), ("d682a4e8", 5), ("8b646838", 6), ("438664e8", 7)] {
        let saved = std::fs::read(released.join(format!("state-{release}.backup"))).unwrap();
        let expected = backup::decode(&saved, NEWEST).unwrap();
        assert_eq!(expected.settings.feature_level, level);
        let (pool, archive) =
            (tempfile::tempdir().unwrap(), released.join(format!("pool-{release}.tar.zst")));
        let mut zstd = skip::command("zstd");
        let mut unpack = zstd
            .args(["-dc", "--long=27"])
            .arg(archive)
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut tar = std::process::Command::new("tar");
        assert!(
            tar.arg("-xC").arg(pool.path()).stdin(unpack.stdout.take().unwrap()).status().unwrap().success()
        );
        assert!(unpack.wait().unwrap().success());
        for name in ["h1", "h2", "h3"] {
            let data_dir = &pool.path().join(name);
            let config = HostConfig::load(data_dir).unwrap().unwrap();
            let stores =
                HostStores { data_dir, pool_id: &config.pool_id, host: config.host(), feature_level: NEWEST };
            let state = held_state(stores).await.unwrap();
            assert!(state.without_wording() == expected.without_wording(), "{release}, {name}");
            assert!(level < 7 || state == expected, "{release}, {name}");
        }
    }
}
