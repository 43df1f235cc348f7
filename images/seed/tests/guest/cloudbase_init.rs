//! Checks that cloudbase-init, which provisions Windows, parses the same seed files. It is installed from PyPI, so this
//! runs only in the long tests.

use crate::support::{KEY, cached_directory, run, seed, unpacked_by_windows};
use std::process::Command;

const PACKAGE: &str = "cloudbase-init==1.1.9";

/// Python script that feeds the seed's files to cloudbase-init and prints the parsed settings.
const SCRIPT: &str = r#"
import json, sys
from cloudbaseinit.metadata.services import nocloudservice
service = nocloudservice.NoCloudConfigDriveService()
service._metadata_path = sys.argv[1]
network = service.get_network_details_v2()
print(json.dumps({
    "host": service.get_host_name(),
    "instance": service.get_instance_id(),
    "keys": service.get_public_keys(),
    "user_data": service.get_user_data().decode(),
    "macs": [link.mac_address for link in network.links],
}))
"#;

#[test]
#[ignore = "installs a package from PyPI: `cargo xtask test --long`"]
fn cloudbase_init_reads_the_same() {
    let venv = cached_directory("cloudbase-init", PACKAGE, |folder| {
        run(Command::new("virtualenv").arg("--quiet").arg(folder));
        run(Command::new(folder.join("bin/python3")).args(["-m", "pip", "install", "--quiet", PACKAGE]));
    });
    let folder = unpacked_by_windows(&seed());
    let mut python = Command::new(venv.join("bin/python3"));
    let text = run(python.args(["-c", SCRIPT]).arg(folder.path().join("files")));
    let read: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(read["host"], "web.example.com");
    assert_eq!(read["instance"], "012");
    assert_eq!(read["keys"], serde_json::json!([KEY]));
    assert_eq!(read["user_data"].as_str().unwrap().as_bytes(), seed().user_data);
    assert_eq!(read["macs"], serde_json::json!(["0a:00:00:00:00:01", "12:34:56:12:34:56"]));
}
