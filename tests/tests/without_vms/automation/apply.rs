//! Tests of `poolctl apply` and `poolctl edit` on stopped VMs.

use super::support::{VM, apply, changes_nothing, converges, example, import_template, names, refused, run};
use anyhow::{Result, ensure};
use serde_json::json;
use std::fs;
use tests::{Accelerator, Pool, in_turn, pool::Timing, wait::PATIENCE};

fn pool_for_example() -> Result<Pool> {
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).qemu(Accelerator::Tcg).start()?;
    import_template(&pool)?;
    let folder = pool.dir().join("nas");
    fs::create_dir(&folder)?;
    run(&pool, &format!("backup target add nas --folder {} --key-out nas.key", folder.display()))?.ok()?;
    Ok(pool)
}

fn printed(pool: &Pool, commands: &[&str], format: &str) -> Result<Vec<String>> {
    commands.iter().map(|command| Ok(run(pool, &format!("{command} -o {format}"))?.ok()?.stdout)).collect()
}

#[test]
fn the_example_of_the_manual_applies_and_so_does_its_printed_form() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_for_example()?;
    let plan = changes_nothing(&pool, &example("yaml")?, "--dry-run")?.ok()?.stdout;
    ensure!(plan.ends_with("dry run: 7 to create, 2 to start\n") && !plan.contains("nginx"), "{plan}");
    let mut text = example("yaml")?.replace("power: running", "power: stopped");
    converges(&pool, &text, "")?;
    let web = pool.vm("web1")?;
    ensure!(
        web["disks"] == json!(["web1-disk0", "uploads"]) && web["spec"]["seed"]["user"] == "deploy",
        "{web}"
    );

    for (old, new) in [
        ("20GiB", "21GiB"),
        ("size: 10GiB", "size: 11GB\niops_max: 500"),
        ("[lan]", "[lan, lan]"),
        (", role: web", ""),
        ("Example0", "Example1"),
        ("os: windows", "tpm: off, cdroms: [probe], disk_models: {desk-disk0: virtio}"),
        ("gateway: 198.51.100.1", "dns: 198.51.100.2"),
        ("apart\nvms: [web1, web2]", "in-order\nvms: [web2, web1]\ndelay: 1m"),
        ("at: 02:00\ndays: mon-fri", "every: 6h\npaused: yes"),
    ] {
        ensure!(text.contains(old), "{old}");
        text = text.replace(old, new);
    }
    ensure!(converges(&pool, &text, "")?.stdout.ends_with("\n7 changed\n"));
    let changed = pool.vm("web1")?;
    ensure!(changed["nics"][0] == web["nics"][0] && changed["labels"] == json!({"env": "prod"}), "{changed}");
    assert_eq!(pool.run("volume show web2-disk0")?["size_bytes"], 21_u64 << 30);

    let lists = ["backup plan list", "group list", "vm list", "volume list", "net list"];
    let shows = [
        "backup plan show nightly",
        "group show web",
        "vm show web1 web2 desk",
        "volume show uploads",
        "net show lan",
    ];
    let export = printed(&pool, &lists, "yaml")?.join("---\n");
    for text in
        [&export, &printed(&pool, &shows, "yaml")?.join("---\n"), &printed(&pool, &shows, "json")?.concat()]
    {
        assert_eq!(changes_nothing(&pool, text, "--prune --all")?.ok()?.stderr, "");
    }
    let relabelled =
        "[{kind: Vm, name: web1, labels: {env: dev}}, {kind: Volume, name: web1-disk0, labels: {env: prod}}]";
    converges(&pool, relabelled, "")?;
    let empty = pool_for_example()?;
    converges(&empty, &export.replace("  name: web2\n", "  name: web2\n  template: debian-12\n"), "")?;
    assert_eq!(empty.vm("desk")?["spec"], pool.vm("desk")?["spec"]);
    assert_eq!(empty.vm("web1")?["nics"][1]["mac"], changed["nics"][1]["mac"]);
    assert_eq!(empty.vm("web2")?["own_disks"], json!(["web2-disk0"]));
    Ok(())
}

#[test]
fn mistakes_are_found_before_the_first_change_and_a_failed_run_can_be_repeated() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let both = |a, b| format!("- {{{VM}, name: a, disks: [{a}]}}\n- {{{VM}, name: b, disks: [{b}]}}\n");
    let rest = "- {kind: Volume, name: x, size: 2MiB}\n- {kind: Volume, name: y, size: 2MiB}\n- {kind: bridge, name: lan, bridge: br-lan}";
    converges(&pool, &(both("x", "y") + rest), "")?;
    converges(&pool, &both("y", "x"), "")?;
    for (object, code, cause) in [
        ("Volume\nname: x\nsize: 1MiB", 4, "5: volume x: a volume can't shrink"),
        ("Volume\nname: new", 2, "4: volume new: it is already defined in line 1"),
        ("Vm\nname: a\nnics: [la]", 3, "5: vm a: there is no network `la`"),
        ("Vm\nname: a\ndisks: [x]", 4, "5: vm a: `x` belongs to vm b"),
        ("Vm\nname: a\nha: none\nvcpus: 999", 2, "6: vm a"),
        ("Vm\nname: c\nvcpus: 1\nmemory: 2048", 2, "6: vm c"),
        ("Vm\nname: c\ntemplate: gone", 3, "5: vm c: there is no template"),
        ("nat\nname: lan", 4, "3: network lan: a network can't change to or from NAT"),
        (
            "Network\nname: lan\nsubnet: 198.51.100.0/25\ngateway: 198.51.100.200",
            2,
            "6: network lan: `gateway` is outside",
        ),
    ] {
        let text = format!("{{kind: Volume, name: new, size: 1MiB}}\n---\nkind: {object}");
        refused(&pool, &text, "", (code, &format!("f.yaml:{cause}")))?;
    }

    let text = format!(
        "- {{{VM}, name: c}}\n- {{kind: Volume, name: huge, size: 999TiB}}\n- {{kind: Volume, name: z, size: 1MiB}}"
    );
    let failed = apply(&pool, &text, "")?;
    ensure!(failed.code != 0 && failed.stderr.contains("f.yaml:2: volume huge"), "{failed:?}");
    ensure!(
        failed.stdout.starts_with("volume huge: failed to create\nvolume z: created\nvm c: not created\n"),
        "{failed:?}"
    );
    ensure!(
        converges(&pool, &text.replace("999TiB", "1MiB"), "")?.stdout.ends_with("2 created, 1 unchanged\n")
    );

    let shown = run(&pool, "vm show a -o yaml")?.stdout;
    let top = changes_nothing(&pool, &shown.replace("\nvcpus: 1", "\nvcpus: 2"), "")?;
    ensure!(top.stderr.contains("`vcpus: 2` is ignored"), "{top:?}");
    converges(&pool, &shown.replace("  vcpus: 1", "  vcpus: 3"), "")?;
    let edit = |script: &str| {
        let mut command = pool.poolctl_command(&["edit", "vm", "a"]);
        tests::output::run(
            command.env("VISUAL", format!("sed -i '{script}'")).env("TMPDIR", pool.dir()),
            PATIENCE,
        )
    };
    assert_eq!(
        edit("s/64 MiB/1G/")?.ok()?.stdout,
        "vm a: changed\n    memory_bytes: 64 MiB -> 1 GiB\n1 changed\n"
    );
    ensure!(edit("s/^name: a/name: b/")?.expect_code(2)?.stderr.contains("your edits are saved"));
    ensure!(pool.vm("a")?["vcpus"] == 3 && names(&pool, "vm")? == "a b c");
    Ok(())
}

#[test]
fn changed_user_data_of_the_same_length_gives_a_warning() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    import_template(&pool)?;
    let text = r##"{kind: Vm, name: web, template: debian-12, seed: {user_data: "#cloud-config\npackages: [nginx]"}}"##;
    for (package, warns) in [("nginx", false), ("nginx", false), ("caddy", true)] {
        assert_eq!(
            converges(&pool, &text.replace("nginx", package), "")?.stderr.contains("user_data"),
            warns
        );
    }
    Ok(())
}

#[test]
fn a_changed_network_configuration_reaches_an_existing_vm() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    import_template(&pool)?;
    let mut digests = Vec::new();
    for address in ["192.0.2.5/24", "192.0.2.6/24"] {
        let config = format!("{{version: 2, ethernets: {{ens3: {{addresses: [{address}]}}}}}}");
        let text =
            format!("{{kind: Vm, name: web, template: debian-12, seed: {{network_config: '{config}'}}}}");
        converges(&pool, &text, "")?;
        digests.push(pool.vm("web")?["spec"]["seed"]["network_config_digest"].clone());
    }
    assert_ne!(digests[0], digests[1]);
    Ok(())
}
