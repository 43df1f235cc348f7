//! The arguments of `poolctl vm migrate`.

use anyhow::Result;
use tests::{Pool, in_turn};

#[test]
fn a_host_after_the_vm_moves_nothing_but_an_unknown_vm_does_not_stop_the_others() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).emulated().start()?;
    pool.start_probe("db", "32MiB", "wss=260K rate=1M light=1 disk=1", Some("h1"))?;
    let refusal = pool.poolctl(&["vm", "migrate", "db", "h2"])?.expect_code(3)?;
    assert!(refusal.stderr.contains("poolctl vm migrate db --to h2"), "{}", refusal.stderr);
    assert!(pool.items(&["migration", "list"])?.is_empty());
    pool.poolctl(&["vm", "migrate", "db", "absent"])?.expect_code(3)?;
    assert_eq!(pool.vm_host("db")?, "h2");
    Ok(())
}
