//! Tests of the screen of a q35 VM, with GRUB on real QEMU.

use anyhow::{Context as _, Result};
use proto::v1::{ScreenInputRequest, ScreenRequest, console_service_client::ConsoleServiceClient};
use std::io::Read as _;
use std::time::Duration;
use test_clients::api;
use tests::wait::wait_for;
use tests::{Accelerator, Pool, guest::grub, in_turn};
use tonic::Code;

/// Timeout that covers an emulated boot on two busy cores.
const SOON: Duration = Duration::from_secs(120);

fn path(pool: &Pool, name: &str) -> String {
    pool.dir().join(name).to_string_lossy().into_owned()
}

#[test]
fn operators_see_the_screen_and_type_through_any_host() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).qemu(Accelerator::Tcg).start()?;
    pool.json(&["image", "import", "grub", &grub::write_cd(pool.dir())?.to_string_lossy()])?;
    pool.json(&["vm", "create", "desk", "--vcpus", "1", "--memory", "64MiB", "--cdrom", "grub"])?;
    pool.poolctl(&["console", "vnc", "desk", "--no-viewer"])?.expect_code(4)?;
    // `poolctl` connects to h1.
    pool.start_vm("desk", Some("h2"))?;
    let refusal = pool.poolctl(&["console", "spice", "desk", "--no-viewer"])?.expect_code(4)?.stderr;
    assert!(refusal.contains("--display spice"), "{refusal}");
    for (user, role) in [("ann", "operator"), ("bob", "viewer")] {
        pool.json(&["user", "create", user, "--role", role, "--out", &path(&pool, user)])?;
    }
    tokio::runtime::Runtime::new()?.block_on(check_access(&pool))?;

    let shows = |text: &str| wait_for(SOON, text, || Ok(pool.console("desk")?.contains(text)));
    shows("Type a line.")?;
    // GRUB has the US layout, whose Y is the German Z.
    pool.json(&["vm", "pause", "desk"])?;
    assert!(pool.poolctl(&["console", "keys", "desk", "a"])?.expect_code(1)?.stderr.contains("paused"));
    pool.json(&["vm", "resume", "desk"])?;
    pool.poolctl(&["console", "keys", "desk", "--layout", "de", "--text", "Zes!", "enter"])?.ok()?;
    shows("You typed <Yes!>")?;
    pool.poolctl(&["console", "screenshot", "desk", &path(&pool, "desk.png")])?.ok()?;
    check_screenshot(&std::fs::read(path(&pool, "desk.png"))?)?;
    let epoch = pool.vm("desk")?["epoch"].clone();
    pool.poolctl(&["console", "keys", "desk", "ctrl-alt-del"])?.ok()?;
    wait_for(SOON, "the guest reboots", || Ok(pool.vm("desk")?["epoch"] != epoch))?;

    let audit = pool.items(&["event", "audit"])?;
    let records = audit.iter().filter(|it| it["action"] == "vm.screen" && it["object"] == "vm desk");
    let users: Vec<_> = records.map(|it| &it["principal"]).collect();
    assert_eq!(users, ["user-ann", "user-admin", "user-admin", "user-admin"]);
    Ok(())
}

/// Opens two connections as one viewer of Ann, and checks that they are hers alone and end with her role.
async fn check_access(pool: &Pool) -> Result<()> {
    let client =
        async |config: &str| anyhow::Ok(ConsoleServiceClient::new(api::connect(config).await?.remove(0)));
    let (mut ann, mut bob) = (client(&path(pool, "ann")).await?, client(&path(pool, "bob")).await?);
    let mut admin = client(&pool.admin_config().to_string_lossy()).await?;
    let open = ScreenRequest {
        r#ref: "desk".into(),
        protocol: "vnc".into(),
        viewer: "v".into(),
        ..Default::default()
    };
    assert_eq!(bob.screen(open.clone()).await.unwrap_err().code(), Code::PermissionDenied);
    drop(ann.screen(open.clone()).await?);
    let mut output = ann.screen(open).await?.into_inner();
    let session = output.message().await?.context("the session")?.session;
    let data = output.message().await?.context("the server's version")?.data;
    let input = ScreenInputRequest { r#ref: "desk".into(), session, offset: 0, data };
    assert_eq!(admin.screen_input(input.clone()).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(ann.screen_input(input).await?.get_ref().next_offset, 12);
    output.message().await?.context("the server's security types")?;
    pool.json(&["user", "role", "ann", "viewer"])?;
    assert_eq!(
        tokio::time::timeout(SOON, output.message()).await?.unwrap_err().code(),
        Code::PermissionDenied
    );
    Ok(())
}

/// Checks for VGA's text mode with some white text on blue.
fn check_screenshot(png: &[u8]) -> Result<()> {
    assert_eq!(png[16..24], [720_u32, 400].map(u32::to_be_bytes).concat());
    let start = png.windows(4).position(|kind| kind == b"IDAT").context("the image data")? + 4;
    let mut rows = Vec::new();
    flate2::read::ZlibDecoder::new(&png[start..]).read_to_end(&mut rows)?;
    let pixels = rows.chunks(1 + 720 * 3).flat_map(|row| row[1..].chunks(3));
    let blue = pixels.clone().filter(|pixel| matches!(pixel, [0, 0, 0x80..=0xff])).count();
    let white = pixels.filter(|pixel| *pixel == [0xff; 3]).count();
    assert!(blue > 280_000 && white > 300, "{blue} blue and {white} white pixels");
    Ok(())
}
