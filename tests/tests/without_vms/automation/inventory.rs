//! Tests `poolctl inventory` with Ansible, which connects to no host here.

use super::support::{VM, apply, example, import_template, run};
use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};
use tests::{Pool, binaries::Binaries, in_turn, pool::Timing, wait::PATIENCE};

#[test]
fn ansible_reads_the_inventory_and_does_not_evaluate_descriptions() -> Result<()> {
    skip::require_tools("/usr/bin/ansible-inventory");
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    import_template(&pool)?;
    let text = format!(
        "- {{{VM}, name: web, template: debian-12, nics: lan, labels: {{env: prod, 1.io/v: a-1}}, description: '{{{{ 6 * 7 }}}}'}}
- {{{VM}, name: db, labels: {{env: prod}}}}
- {{{VM}, name: test}}
- {{kind: Network, name: lan, bridge: br-lan, subnet: 198.51.100.0/24}}"
    );
    apply(&pool, &text, "")?.ok()?;
    let script = pool.dir().join("pool.sh");
    let poolctl = Binaries::build()?.poolctl;
    fs::write(&script, example("bash")?.replace("poolctl", poolctl.to_str().context("a path")?))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let ansible = |program: &str, line: &str| {
        let mut command = pool.operator_command(Path::new(program));
        command.arg("-i").arg(&script).args(line.split(' ')).env("POOLCTL_CONFIG", pool.admin_config());
        tests::output::run(command.env("HOME", pool.dir()).env("LC_ALL", "C.UTF-8"), PATIENCE)?.ok()
    };
    let listed = ansible("ansible-inventory", "--list")?;
    ensure!(!listed.stderr.contains("[WARNING]"), "{listed:?}");
    let listed = listed.json()?;
    assert_eq!(listed["env_prod"]["hosts"], json!(["db", "web"]));
    assert_eq!(listed["pool_state_stopped"], listed["env_prod"]);
    assert_eq!(listed["_1_io_v_a_1"]["hosts"], json!(["web"]));
    let ip = &pool.vm("web")?["nics"][0]["ip"];
    for web in [&listed["_meta"]["hostvars"]["web"], &run(&pool, "inventory --host web")?.json()?] {
        ensure!(web["ansible_host"] == *ip && web["ansible_user"] == "debian", "{web}");
    }
    let shown = ansible("ansible", "web -c local -m debug -a msg={{pool_description}}")?;
    ensure!(shown.stdout.contains("{{ 6 * 7 }}"), "{shown:?}");
    run(&pool, "inventory --host test -l env=prod")?.expect_code(3).map(drop)
}
