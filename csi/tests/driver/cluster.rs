//! A real Kubernetes cluster: its control plane in the namespace of the guests' switch, and one node as a VM.

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tests::debian::systems;
use tests::fabric::{in_namespace, ip};
use tests::guest::serial::{Guest, Login};
use tests::{Pool, Running, output, wait_until};

pub const NODE: &str = "node1";
const SERVER: &str = "10.7.0.254";

/// Timeout for any step, most of which wait for an emulated CPU.
pub const DEADLINE: Duration = Duration::from_secs(600);

/// The controller of deployments is left out, because the images of the sidecars are not available.
const CONTROLLERS: &str = "attachdetach,daemonset,persistentvolume-binder,pvc-protection,serviceaccount";

/// Returns a program of the same release as the API server.
fn program(name: &str) -> Result<PathBuf> {
    Ok(skip::tools::find("kube-apiserver").context("install micromamba or Kubernetes")?.with_file_name(name))
}

pub struct Cluster {
    namespace: String,
    folder: PathBuf,
    system: PathBuf,
    servers: Vec<Running>,
}

impl Cluster {
    pub fn start(pool: &Pool) -> Result<Self> {
        pool.connect_guests()?;
        pool.run("net create lan --bridge guest0")?;
        let (_, namespace) = pool.namespaces(0)?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        let (folder, system) = (pool.dir().join("kubernetes"), systems::build("kubernetes")?);
        let mut cluster = Self { namespace, folder, system, servers: Vec::new() };
        cluster.write_credentials()?;
        cluster.serve(&cluster.system.join("etcd"), "--data-dir=etcd")?;
        let flags = format!(
            "--etcd-servers=http://127.0.0.1:2379 --advertise-address={SERVER} --cert-dir=. --allow-privileged \
             --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=test \
             --service-account-key-file=key --service-account-signing-key-file=key \
             --disable-admission-plugins=TaintNodesByCondition"
        );
        cluster.serve(&program("kube-apiserver")?, &flags)?;
        wait_until(DEADLINE, "the API server is ready", || cluster.kubectl("get --raw /readyz").map(Some))?;
        let flags = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0";
        cluster.serve(&program("kube-scheduler")?, flags)?;
        cluster
            .serve(&program("kube-controller-manager")?, &format!("{flags} --controllers={CONTROLLERS}"))?;
        Ok(cluster)
    }

    fn write_credentials(&self) -> Result<()> {
        let token = uuid::Uuid::new_v4().to_string();
        let server =
            json!({"server": format!("https://{SERVER}:6443"), "certificate-authority": "apiserver.crt"});
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        });
        fs::create_dir(&self.folder)?;
        fs::write(self.folder.join("kubeconfig"), config.to_string())?;
        fs::write(self.folder.join("tokens"), format!("{token},admin,1,system:masters"))?;
        output::run(&mut self.command(Path::new("openssl"), "genrsa -out key 2048"), DEADLINE)?.ok()?;
        Ok(std::os::unix::fs::symlink(
            concat!(env!("CARGO_MANIFEST_DIR"), "/deploy"),
            self.folder.join("deploy"),
        )?)
    }

    fn command(&self, program: &Path, line: &str) -> Command {
        let mut command = in_namespace(&self.namespace, program);
        command.args(line.split(' ')).current_dir(&self.folder).env("NO_PROXY", "*");
        command
    }

    fn serve(&mut self, program: &Path, flags: &str) -> Result<()> {
        let log = File::create(self.folder.join(program.file_name().unwrap()).with_extension("log"))?;
        self.servers.push(Running(self.command(program, flags).stderr(log).spawn()?));
        Ok(())
    }

    /// Boots the node, whose containerd gets the driver's image.
    pub fn start_node<'a>(&self, pool: &'a Pool, image: &Path) -> Result<Guest<'a>> {
        let script = r#"cp -a "$0/root" .; cp "$1" root/bin; cp "$2" root/images/pool-csi
            cp kubeconfig apiserver.crt root/etc; mkfs.ext4 -q -d root root.raw 2G"#;
        let mut build = self.command(Path::new("sh"), "-ec");
        output::run(build.arg(script).arg(&self.system).arg(program("kubelet")?).arg(image), DEADLINE)?
            .ok()?;
        for name in ["linux", "initrd"] {
            pool.json(&["image", "import", name, &self.system.join(name).to_string_lossy()])?;
        }
        let mut import = pool.poolctl_command(&["volume", "import", "root"]);
        output::run(import.arg(self.folder.join("root.raw")), DEADLINE)?.ok()?;
        pool.run(&format!(
            "vm create {NODE} --machine q35 --vcpus 1 --memory 768MiB --kernel linux --initrd initrd --disk root \
             --net lan --label k8s=lab"
        ))?;
        let cmdline = format!(
            "console=ttyS0 quiet mitigations=off norandmaps no_timer_check name={NODE} address=10.7.0.2"
        );
        pool.json(&["vm", "set", NODE, "--cmdline", &cmdline])?;
        pool.start_vm(NODE, Some("h1"))?;
        Guest::log_in(pool, NODE, Login { steps: &[("GUEST ready", "")] })
    }

    /// Runs `kubectl` with arguments that contain no spaces.
    pub fn kubectl(&self, line: &str) -> Result<String> {
        let line = format!("--kubeconfig=kubeconfig --cache-dir=cache {line}");
        Ok(output::run(&mut self.command(&program("kubectl")?, &line), DEADLINE * 2)?.ok()?.stdout)
    }

    pub fn get(&self, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&format!("get {object} --output=json"))?)?)
    }

    pub fn apply(&self, object: &Value) -> Result<()> {
        fs::write(self.folder.join("object.json"), object.to_string())?;
        self.kubectl("apply -f object.json").map(drop)
    }

    pub fn patch(&self, object: &str, fields: &Value) -> Result<()> {
        self.kubectl(&format!("patch {object} --type=merge --patch={fields}")).map(drop)
    }

    pub fn wait(&self, object: &str, condition: &str) -> Result<()> {
        let waited = self.kubectl(&format!("wait {object} --for={condition} --timeout={DEADLINE:?}"));
        waited.map(drop).with_context(|| self.kubectl("get events --all-namespaces").unwrap_or_default())
    }
}
