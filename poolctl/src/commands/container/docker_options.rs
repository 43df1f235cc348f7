//! Options of `docker run` that a container with its own kernel lacks. Each is refused with its alternative.

use clap::Args;

fn refuse(alternative: &'static str) -> impl Fn(&str) -> Result<String, &'static str> + Clone {
    move |_| Err(alternative)
}

#[derive(Debug, Args)]
pub struct DockerOptions {
    /// Not supported
    #[arg(long = "sysctl", hide = true, value_name = "VALUE", value_parser = refuse("the container has its own kernel; write --cmdline sysctl.KEY=VALUE"))]
    _sysctl: Option<String>,
    /// Not supported
    #[arg(long = "ulimit", hide = true, value_name = "VALUE", value_parser = refuse("a process may open 65,536 files; set other limits with `ulimit` in the command"))]
    _ulimit: Option<String>,
    /// Not supported
    #[arg(long = "shm-size", hide = true, value_name = "VALUE", value_parser = refuse("/dev/shm may take half of the container's memory; raise --memory"))]
    _shm_size: Option<String>,
    /// Not supported
    #[arg(long = "tmpfs", hide = true, value_name = "VALUE", value_parser = refuse("keep temporary files in /dev/shm, or mount a tmpfs in the command"))]
    _tmpfs: Option<String>,
    /// Not supported
    #[arg(long = "cap-add", hide = true, value_name = "VALUE", value_parser = refuse("root has all capabilities in the container's own kernel; omit the option"))]
    _cap_add: Option<String>,
    /// Not supported
    #[arg(long = "add-host", hide = true, value_name = "VALUE", value_parser = refuse("VMs of the same network resolve by name; for other names, use --file HOSTS:/etc/hosts"))]
    _add_host: Option<String>,
    /// Not supported
    #[arg(long = "ip", hide = true, value_name = "VALUE", value_parser = refuse("write --net NETWORK,ip=ADDRESS"))]
    _ip: Option<String>,
}
