//! The keys of each part of a Compose file: those that are read, those without effect, and those that are refused.

use super::project::Project;
use crate::commands::apply::input::Node;

/// Each list of keys is separated by spaces.
pub struct Keys {
    read: &'static str,
    /// Keys, and the reason why they have no effect.
    ignored: &'static [(&'static str, &'static str)],
    /// Keys, and the remedy.
    refused: &'static [(&'static str, &'static str)],
}

const FOR_DOCKER: &str = "it configures Docker";
const OWN_KERNEL: &str = "the container is a VM with its own kernel";
const MERGE: &str = "resolve it first, with `docker compose config | poolctl apply -f -`";

pub const TOP: Keys = Keys {
    refused: &[("include", MERGE)],
    ..Keys::of("version name services networks volumes secrets configs")
};

pub const SERVICE: Keys = Keys {
    read: "image build container_name command entrypoint environment env_file user working_dir hostname \
           stop_signal stop_grace_period restart healthcheck labels profiles depends_on links networks \
           network_mode mac_address ports expose volumes secrets configs deploy scale cpus cpu_count \
           mem_limit mem_reservation sysctls platform init",
    ignored: &[
        ("privileged cap_add cap_drop security_opt userns_mode cgroup cgroup_parent isolation", OWN_KERNEL),
        (
            "ulimits pids_limit shm_size memswap_limit mem_swappiness oom_kill_disable oom_score_adj",
            OWN_KERNEL,
        ),
        (
            "cpu_shares cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpuset",
            "only `cpus` counts",
        ),
        ("annotations attach develop label_file storage_opt blkio_config domainname", FOR_DOCKER),
        ("read_only", "the root disk is always writable"),
        ("tmpfs", "these files stay on the root disk"),
        ("logging", "the output goes to `poolctl container logs`"),
        ("tty stdin_open", "only `poolctl container exec -it` has a terminal"),
        ("pull_policy", "an image is pulled only if the pool lacks it"),
    ],
    refused: &[
        ("extends", MERGE),
        (
            "devices device_cgroup_rules gpus use_api_socket",
            "remove it; a container has no access to its host",
        ),
        ("pid ipc uts volumes_from", "run the processes that share it in one container"),
        ("dns dns_search dns_opt", "give the network `x-poold: {dns: [ADDRESS]}`"),
        ("extra_hosts external_links", "use `aliases`, an address, or a name that your DNS server knows"),
        ("group_add", "write `user: USER:GROUP`, or add the group in the image"),
        ("post_start pre_stop", "move the commands into the entry point"),
        ("runtime provider models credential_spec", "remove it, and use an ordinary Linux image"),
    ],
};

pub const DEPLOY: Keys = Keys {
    ignored: &[(
        "mode labels placement endpoint_mode update_config rollback_config",
        "it configures a swarm",
    )],
    ..Keys::of("replicas resources restart_policy")
};
pub const RESTART_POLICY: Keys = Keys {
    ignored: &[("delay max_attempts window", "restarts back off, and never end")],
    ..Keys::of("condition")
};
pub const RESOURCES: Keys = Keys::of("limits reservations");
pub const LIMITS: Keys = Keys { ignored: &[("pids", OWN_KERNEL)], ..Keys::of("cpus memory") };
pub const RESERVATIONS: Keys = Keys {
    read: "memory",
    ignored: &[("cpus", "only memory is reserved")],
    refused: &[("devices generic_resources", "remove it; a container has no access to its host")],
};
pub const HEALTH: Keys = Keys {
    ignored: &[("start_interval", "only `interval` counts")],
    ..Keys::of("test interval timeout start_period retries disable")
};
pub const ENV_FILE: Keys = Keys::of("path required format");
pub const DEPENDENCY: Keys =
    Keys { ignored: &[("restart", "only a changed container restarts")], ..Keys::of("condition required") };
pub const PORT: Keys = Keys::of("target published host_ip protocol mode name app_protocol");
pub const NIC: Keys = Keys {
    ignored: &[("driver_opts", FOR_DOCKER)],
    ..Keys::of("aliases ipv4_address mac_address priority gw_priority")
};
pub const NETWORK: Keys = Keys {
    ignored: &[("driver_opts labels", FOR_DOCKER)],
    ..Keys::of("name external driver internal ipam enable_ipv6 attachable")
};
pub const IPAM: Keys = Keys::of("driver config");
pub const SUBNET: Keys = Keys::of("subnet gateway ip_range");
pub const MOUNT: Keys = Keys::of("type source target read_only bind volume tmpfs consistency");
pub const MOUNT_OPTIONS: Keys =
    Keys { ignored: &[("nocopy", "a new volume always gets the image's files")], ..Keys::of("") };
pub const VOLUME: Keys = Keys {
    read: "name external driver",
    ignored: &[("labels", "a volume's labels belong in `x-poold`")],
    refused: &[("driver_opts", "remove it to get a volume of the pool")],
};
pub const CONTENT: Keys =
    Keys { ignored: &[("labels", FOR_DOCKER)], ..Keys::of("name external file environment content") };
pub const SECRET_USE: Keys = Keys {
    ignored: &[("uid gid mode", "the container's user can read its secrets")],
    ..Keys::of("source target")
};
pub const CONFIG_USE: Keys = Keys {
    ignored: &[("uid gid", "files belong to the container's user")],
    ..Keys::of("source target mode")
};

impl Keys {
    const fn of(read: &'static str) -> Self {
        Self { read, ignored: &[], refused: &[] }
    }

    /// Checks a node that has no short form.
    pub fn check_mapping(&self, project: &Project, node: &Node) {
        if node.entries().is_none() && !node.is_null() {
            project.invalid(node, "write a mapping, such as {key: value}");
        }
        self.check(project, node);
    }

    /// Warns of the keys without effect, and refuses those that are not read.
    pub fn check(&self, project: &Project, node: &Node) {
        for (key, value) in node.entries().into_iter().flatten() {
            let is_in = |keys: &str| keys.split_whitespace().any(|it| it == &**key);
            if key.starts_with("x-") || is_in(self.read) {
                continue;
            }
            if let Some((_, reason)) = self.ignored.iter().find(|it| is_in(it.0)) {
                project.warn(value, format!("`{key}` has no effect, since {reason}"));
            } else if let Some((_, remedy)) = self.refused.iter().find(|it| is_in(it.0)) {
                project.refuse(value, format!("`{key}` is not supported"), remedy);
            } else {
                let similar = self
                    .read
                    .split_whitespace()
                    .find(|it| strsim::osa_distance(it, &format!("{key:.64}")) <= 2);
                let remedy =
                    similar.map_or_else(|| "remove it".to_owned(), |it| format!("did you mean `{it}`?"));
                project.refuse(value, format!("`{key}` is not a supported key here"), &remedy);
            }
        }
    }
}
