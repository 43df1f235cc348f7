//! A name that fits the backups of several objects selects none of them.

use super::support::{Folder, MIB, import, noise, one_host, run_all, wait_idle};
use anyhow::{Context, Result, ensure};
use tests::{Pool, contents::exported, in_turn};

/// Runs a command that must be refused as ambiguous, and returns its remedy.
fn candidates(pool: &Pool, line: &str) -> Result<String> {
    let words: Vec<_> = line.split(' ').chain(["-o", "json"]).collect();
    let output = pool.poolctl(&words)?;
    ensure!(output.code != 0 && output.stderr.contains("AMBIGUOUS_REFERENCE"), "{line}: {output:?}");
    Ok(output.stderr)
}

fn create_dc(pool: &Pool, site: &str) -> Result<Vec<u8>> {
    let content = import(pool, "dc-disk", noise(site, MIB))?;
    run_all(pool, "vm create dc --vcpus 1 --memory 32MiB --disk dc-disk")?;
    Ok(content)
}

#[test]
fn latest_never_selects_a_namesake_in_another_pool() -> Result<()> {
    let _turn = in_turn();
    let (office, branch) = (one_host()?, one_host()?);
    let (own, other) = (create_dc(&office, "office")?, create_dc(&branch, "branch")?);
    let folder = Folder::add(&branch)?;
    run_all(&branch, "backup run dc")?;
    folder.add_existing(&office)?;
    wait_idle(&office)?;
    for line in ["backup restore dc@latest --replace", "backup restore dc-disk@latest --replace"] {
        assert!(candidates(&office, line)?.contains("from another pool, on target nas"));
    }

    std::fs::create_dir(office.dir().join("own"))?;
    let own_target =
        format!("backup target add own --folder {}/own --key-out own.key", office.dir().display());
    run_all(&office, &format!("{own_target}; backup run dc --target own"))?;
    run_all(&branch, "backup run dc")?;
    let remedy = candidates(&office, "backup restore dc@latest --replace")?;
    assert!(exported(&office, "dc-disk")? == own);

    let before_own = remedy.split(" (from this pool, on target own)").next();
    let suggested = before_own.and_then(|text| text.rsplit(' ').next()).context("a candidate")?;
    run_all(&office, &format!("backup restore {suggested} --name ours"))?;
    run_all(&office, "backup restore dc@latest --target nas --name theirs")?;
    assert!(exported(&office, "ours-disk0")? == own && exported(&office, "theirs-disk0")? == other);
    Ok(())
}

#[test]
fn a_name_of_a_vm_and_of_an_unrelated_volume_needs_its_kind() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    Folder::add(&pool)?;
    run_all(&pool, "volume create db --size 1MiB; vm create db --vcpus 1 --memory 32MiB --disk 1MiB")?;
    assert!(candidates(&pool, "backup run db")?.contains("write vm/db or volume/db"));
    run_all(&pool, "backup run vm/db; vm delete db --disks --yes")?;
    // The deleted VM's backup must not stand in for the volume, which has none.
    assert!(candidates(&pool, "backup restore db@latest")?.contains("write vm/db or volume/db"));
    run_all(&pool, "backup restore vm/db@latest; vm set db --add-disk db; backup run =db")?;
    let missed = pool.poolctl(&["backup", "list", "d"])?.expect_code(3)?;
    assert!(missed.stderr.contains("did you mean `db`"), "{missed:?}");
    Ok(())
}
