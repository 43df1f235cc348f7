//! `cargo xtask demo --container`: nginx from an image migrates with an open shell, and survives the death of its host.

use super::title;
use crate::build;
use crate::containers::testbed::{PATIENCE, Testbed};
use crate::guard::Guard;
use anyhow::{Result, ensure};
use std::net::Ipv4Addr;
use tests::Follower;
use tests::containers::Image;
use tests::wait::wait_for;

const PAGE: &str = "Written before the host died";

/// Runs the container demo.
pub fn run() -> Result<()> {
    ensure!(
        nix::unistd::Uid::effective().is_root(),
        "the demo creates network namespaces; run `sudo -E $(command -v cargo) xtask demo --container`"
    );
    println!("Building the programs and an nginx image; the first build takes several minutes …");
    let _guard = Guard::start()?;
    Testbed::with(3, |testbed| {
        let show = |line: &str| build::run(&mut testbed.command(line)?);
        title("nginx from a Docker image, in a pool of three hosts");
        let address = testbed.run("web", Image::Nginx, "--memory 256MiB")?;
        show("container list")?;
        show_page(testbed, address)?;
        show("container logs web")?;

        title("A live migration with an open shell");
        let mut shell = Follower::of(&mut testbed.command("container exec -i web -- sh")?)?;
        type_line(testbed, &mut shell, &format!("text='{PAGE}'"))?;
        show("vm migrate web --policy must-finish")?;
        type_line(testbed, &mut shell, "echo $text > /srv/index.html; sync")?;
        drop(shell);
        ensure!(show_page(testbed, address)? == PAGE, "the shell did not survive the migration");

        title("Host failure and automatic restart, with the same disk and address");
        testbed.kill_host_of("web")?;
        ensure!(show_page(testbed, address)? == PAGE, "the page did not survive the host failure");
        show("container list")
    })?;
    println!("\nThe demo's processes and files have been removed.");
    Ok(())
}

fn show_page(testbed: &Testbed, address: Ipv4Addr) -> Result<String> {
    let page = testbed.page(address)?;
    testbed.say(&format!("http://{address}/ responds: {page}"));
    Ok(page)
}

/// Runs a line in the open shell, and waits for its end.
fn type_line(testbed: &Testbed, shell: &mut Follower, line: &str) -> Result<()> {
    testbed.say(&format!("web# {line}"));
    let before = shell.text();
    shell.type_line(&format!("{line}; echo"))?;
    wait_for(PATIENCE, "the shell responds", || Ok(shell.text() != before))
}
