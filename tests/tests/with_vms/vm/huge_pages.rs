//! Tests of VMs backed by huge pages: they start only on hosts that have reserved enough, and migrate like other VMs.

use anyhow::{Result, ensure};
use tests::huge_pages::HugePages;
use tests::vms::{PROBE_IMAGE, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, alone, pool::Timing};

/// Memory size of the test VM, in 2 MiB huge pages.
const VM_PAGES: u64 = 32;

fn create(pool: &Pool, name: &str, memory: &str) -> Result<tests::output::Output> {
    let create = ["vm", "create", name, "--vcpus", "1", "--memory", memory, "--hugepages"];
    pool.poolctl(&[&create[..], &["--kernel", PROBE_IMAGE, "--cmdline", PROBE_LIGHT]].concat())
}

/// Waits until every host reports `bytes` of huge page memory.
fn wait_huge_memory(pool: &Pool, bytes: u64) -> Result<()> {
    wait_for(PATIENCE, "the hosts tell of their huge pages", || {
        Ok(pool.items(&["host", "list"])?.iter().all(|host| host["huge_memory_bytes"] == bytes))
    })
}

#[test]
fn memory_in_huge_pages_is_had_where_hosts_keep_some_and_moves() -> Result<()> {
    let _turn = alone();
    // All test hosts run on this machine, so they compete for its huge pages.
    let mut pages = HugePages::add(0)?;
    let before = pages.count;
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    let odd = create(&pool, "odd", "65MiB")?;
    ensure!(odd.code == 2 && odd.stderr.contains("2 MiB"), "not whole pages: {odd:?}");
    ensure!(create(&pool, "web", "64MiB")?.code == 0, "nobody has to have the pages yet");

    if before == 0 {
        let refused = pool.poolctl(&["vm", "start", "web", "--host", "h1"])?;
        let says = |word: &str| refused.stderr.contains(word);
        ensure!(refused.code == 4 && says("h1") && says("vm.nr_hugepages=32"), "{refused:?}");
        let explained = pool.poolctl(&["vm", "explain", "web"])?;
        ensure!(explained.stdout.contains("in huge pages free"), "{explained:?}");
    }
    // Reserve huge pages for twice the VM's memory, because both hosts run on this machine and each holds that memory
    // during a migration.
    pages.set(2 * VM_PAGES)?;
    if !pages.has(2 * VM_PAGES) {
        skip::skip(skip::Need::Machine("free huge pages"));
    }
    wait_huge_memory(&pool, pages.count * (2 << 20))?;
    pool.start_vm("web", Some("h1"))?;
    let vm = pool.vm("web")?;
    ensure!(vm["huge_pages"] == true, "{vm}");
    pool.wait_probe("web", PATIENCE, "one pass over its memory", |now| now.pass >= 1)?;
    let host = pool.json(&["host", "show", "h1"])?;
    ensure!(host["huge_memory_reserved_bytes"] == 64 << 20, "{host}");

    // Post-copy does not support huge pages, and the dry run reports that.
    let plan = ["vm", "migrate", "web", "--to", "h2", "--dry-run"];
    let on_demand = pool.poolctl(&[&plan[..], &["--policy", "post-copy"]].concat())?;
    ensure!(
        on_demand.code != 0 && on_demand.stderr.contains("post-copy migration does not support"),
        "{on_demand:?}"
    );
    ensure!(pool.poolctl(&plan)?.code == 0, "nothing else is in the way");
    let refused = pool.poolctl(&["vm", "migrate", "web", "--to", "h2", "--policy", "post-copy"])?;
    ensure!(refused.code == 4, "{refused:?}");

    for to in ["h2", "h1"] {
        let record = pool.json(&["vm", "migrate", "web", "--to", to])?;
        ensure!(record["outcome"] == "done" && record["memory_proved"] == true, "{record}");
        ensure!(record["huge_pages"] == true, "{record}");
        let last = pool.wait_beats("web", 3, PATIENCE)?;
        ensure!(last.errors.is_empty() && last.boots == 1, "{last:?}");
        // Dirty logging for a return migration must stay off, because it would split the guest's huge mappings.
        let here = pool.host_named(to)?.vm_processes();
        let logs = here.iter().map(tests::VmProcess::log).collect::<Result<String, _>>()?;
        ensure!(
            logs.contains("waits for a migration") && !logs.contains("are tracked for a return migration"),
            "{logs}"
        );
    }
    pool.json(&["vm", "stop", "web"])?;
    wait_for(PATIENCE, "the pages are given back", || {
        Ok(pool.json(&["host", "show", "h1"])?["huge_memory_reserved_bytes"] == 0)
    })
}
