//! A name means one object, in every command.

use anyhow::Result;
use tests::{Pool, in_turn};

#[test]
fn a_prefix_of_a_name_selects_nothing_and_the_full_name_is_suggested() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    let dir = pool.dir().display();
    std::fs::create_dir(pool.dir().join("nas"))?;
    for line in [
        "volume create web10 --size 1MiB",
        "volume snapshot web10 daily-10",
        "vm create db10 --vcpus 1 --memory 32MiB --disk 1MiB",
        "vm snapshot db10 daily-10",
        "group create spread10 --rule apart",
        "cluster create rack10",
        "firewall create open10",
        &format!("backup target add nas10 --folder {dir}/nas --key-out {dir}/nas.key"),
        "backup plan create night10 --target nas10 --vm db10 --at 02:00",
    ] {
        pool.run(line)?;
    }
    for (line, short, full) in [
        (&*format!("volume export NAME {dir}/one.raw"), "web1", "web10"),
        (&format!("volume export web10 --snapshot NAME {dir}/two.raw"), "daily-1", "daily-10"),
        (&format!("vm export NAME {dir}/three.ova"), "db1", "db10"),
        ("volume show NAME", "web1", "web10"),
        ("snapshot show web10@NAME", "daily-1", "daily-10"),
        ("vm show NAME", "db1", "db10"),
        ("vm explain NAME", "db1", "db10"),
        ("vm revert db10@NAME", "daily-1", "daily-10"),
        ("host show NAME", "h", "h1"),
        ("group show NAME", "spread1", "spread10"),
        ("cluster show NAME", "rack1", "rack10"),
        ("firewall show NAME", "open1", "open10"),
        ("backup target show NAME", "nas1", "nas10"),
        ("backup plan show NAME", "night1", "night10"),
    ] {
        let missed = line.replace("NAME", short);
        let output = pool.poolctl(&Vec::from_iter(missed.split(' ')))?.expect_code(3)?;
        assert!(output.stderr.contains(&format!("did you mean `{full}`")), "{missed}: {}", output.stderr);
        pool.run(&line.replace("NAME", &format!("={full}")))?;
    }
    Ok(())
}
