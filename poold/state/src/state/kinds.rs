//! The handling of each object kind and user-set field by backups, `apply`, limited roles and the support bundle.
//!
//! A new field of these records does not compile until it is listed here. `docs/internals/kinds.md` is made from the list.

use super::{PoolState, Vm, Volume};
use crate::alerts::tests::assert_generated;

/// Returns a table row for each field before `internal`, which lists the fields that only the pool itself sets.
macro_rules! declare {
    ($record:ident { $($($field:ident)+: $backups:literal, $apply:literal, $roles:literal, $bundle:literal;)+ } internal $($internal:ident)+) => {{
        let _: fn(&$record) = |$record { $($($field: _,)+)+ $($internal: _),+ }| ();
        [$(format!("| `{}` | {} | {} | {} | {} |\n", [$(stringify!($field)),+].join("`, `"), $backups, $apply, $roles, $bundle)),+].concat()
    }};
}

const HEAD: &str =
    "| field | a VM's backup | `apply` | a limited role | support bundle |\n|---|---|---|---|---|\n";

fn pool() -> String {
    declare! {
        PoolState {
            settings balancing: "notes another CPU profile", "no", "reads them", "without the CA's key";
            hosts disks links: "no", "no", "reads the hosts", "yes";
            vms: "see below", "yes", "by labels", "without the commands and environments of containers";
            volumes: "see below", "yes", "by labels", "yes";
            unclaimed: "no", "no", "hidden", "no";
            snapshots vm_snapshots: "no", "no", "with their object", "names of a volume's";
            templates: "in backups of their own", "no", "by labels, or shared", "no";
            images guest: "the boot images; CDs must exist", "no", "reads them", "the list";
            seed_texts: "yes", "with their VM", "with their VM", "no";
            secrets: "must exist", "from Compose files", "by labels", "no";
            registries: "no", "no", "uses the shared ones", "no";
            networks private_networks: "creates private ones; others must exist", "yes", "its own private ones, and shared ones", "yes";
            rule_sets: "creates those that applied, and their peers", "yes", "its own, and shared ones", "yes";
            groups: "names them in a note", "yes", "those with its VMs", "yes";
            clusters: "joins the one of its name", "no", "reads them", "yes";
            backup_targets: "no", "no", "reads the list", "without keys and credentials";
            backup_plans: "an original rejoins its plan", "yes", "no", "yes";
            backup_repositories: "no", "no", "with their object", "no";
            users: "no", "no", "only itself", "without credentials";
            tokens access_tokens grants: "no", "no", "only its sessions", "no";
            channels alert_silences: "no", "no", "no", "no";
            alerts events tasks migrations: "no", "no", "of its objects", "yes";
            audit: "no", "no", "no", "without details";
            apply_sets: "no", "records the owners", "of its objects", "no";
        }
        internal revision silences impairments unfenced inventory clonings template_disks provisionings low_memory_hosts
            backup_sources backup_jobs temporary_vms requests index trash_purged_ms pending_recovery_time guest_leases shutdown
            tunnels unfiltered_processes stuck_processes
    }
}

fn vm() -> String {
    declare! {
        Vm {
            name metadata: "yes", "yes", "yes, within its selector", "yes";
            spec: "yes", "yes", "yes, except privileged NIC options", "yes";
            firmware_volume libtpms: "yes", "the volume's name", "with the VM", "the volume's name";
            desired: "no; the VM comes back stopped", "yes", "yes", "yes";
            memory: "no", "no", "with the VM", "no";
            import: "no; plans skip the VM", "no", "with the VM", "yes";
        }
        internal id stop_mode reboot placement epoch intent running_epoch running_since_ms start_cause older_process failures
            not_before_ms problem task home cpu booted machine_version is_copy created_ms stop_within_s power_was_cut
            short_of_space reboots seed_use turn_since_ms answered_ms went_back boot_memory disks_until_boot policy_problem
            viewer_epoch backed_up_as container next_epoch_is_used
    }
}

fn volume() -> String {
    declare! {
        Volume {
            name size limits metadata: "yes", "yes", "yes, within its selector", "yes";
            replicas_wanted replicas_explicit: "an explicit count, if the pool has the hosts", "yes", "yes", "yes";
            serial: "yes", "no", "with the volume", "no";
            trashed: "no", "prunes into the trash", "with the volume", "no";
        }
        internal id replicas isr left_out unclaimed_at isr_version epoch epoch_history attached_to created_with owner
            finds_disks chosen chosen_half_made secret rewriting origin ancestors depth snapshots service scrub last_scrub
            scrub_from_ms created_ms damage known_empty moving scrub_cursors backed_up_as unclean was_firmware
    }
}

#[test]
fn the_page_on_kinds_of_objects_is_made_from_the_table() {
    assert_generated("docs/internals/kinds.md", |text| {
        let introduction = text.split("## ").next().unwrap_or_default();
        format!(
            "{introduction}## Pool\n\n{HEAD}{}\n## VM\n\n{HEAD}{}\n## Volume\n\n{HEAD}{}",
            pool(),
            vm(),
            volume()
        )
    });
}
