//! Imports of archives.

use super::{Lab, image};
use anyhow::{Context as _, Result};
use tests::in_turn;

/// Nothing listens on this port.
const TAG: &str = "127.0.0.1:1/app:1";

fn save(lab: &Lab, tags: &str) -> Result<()> {
    let script = format!(
        "for tag in {tags}; do skopeo --insecure-policy copy oci:oci:$tag docker-archive:$tag.saved:{TAG}; done"
    );
    lab.shell(&script).map(drop)
}

#[test]
fn archives_become_templates_and_bad_ones_leave_nothing() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::start(1)?;
    save(&lab, "two")?;
    lab.shell("tar -czf oci.tgz -C oci .; head -c 9000 two.saved > cut.saved")?;
    lab.refused("container import oci.tgz", "it has: arm, bad, one, two")?;
    lab.refused("container import oci.tgz --image bad", "layer 2: entry `../opaque/new`")?;
    lab.refused("container import cut.saved", "truncated")?;
    lab.refused("template import ct --rootfs two.saved", "poolctl container import")?;
    assert_eq!((lab.0.items(&["volume", "list"])?, lab.leftovers()), (vec![], vec![]));

    let saved = lab.run("container load two.saved")?;
    assert_eq!(image(&saved)["reference"], TAG);
    assert_eq!(image(&saved)["defaults"]["stop_signal"], "SIGQUIT");
    assert_eq!(lab.run("container import two.saved")?["versions"], saved["versions"]);
    assert_eq!(image(&lab.run("template import ct --rootfs root.tar.zst")?)["kind"], "system");
    assert!(lab.leftovers().is_empty());
    Ok(())
}

/// Pulls with the policy `missing`, and returns the response.
fn pull_missing(lab: &Lab, user: &str, image: &str) -> Result<String> {
    let token = lab.run(&format!("user token create {user} --role operator"))?;
    let (token, host) = (token["token"].as_str().context("a token")?, lab.0.host(0).address());
    lab.shell(&format!(
        r#"curl -sSk --noproxy '*' -H 'authorization: Bearer {token}' -H 'content-type: application/json' \
        -d '{{"reference": "{image}"}}' https://{host}/api/v1/ContainerImageService/Pull"#
    ))
}

#[test]
fn a_limited_role_cannot_replace_the_images_of_others() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::start(1)?;
    save(&lab, "one two")?;
    for user in ["ann", "bob"] {
        lab.run(&format!("user create {user} --role operator --selector team={user} --out {user}.toml"))?;
    }
    lab.run("container import one.saved --name Shared")?;
    lab.refused("container import two.saved --name Shared --config ann.toml", "OUTSIDE_SELECTOR")?;
    // A name with a capital is no image reference, so it can't lead to Docker Hub.
    lab.run("container import two.saved --name Anns --config ann.toml")?;
    for (user, image, expected) in [
        ("ann", TAG, "Anns"),
        ("bob", TAG, "Shared"),
        ("admin", TAG, "Shared"),
        ("bob", "Anns", "BAD_IMAGE_REFERENCE"),
        ("admin", "Anns", "TEMPLATE_UNTRUSTED"),
    ] {
        let response = pull_missing(&lab, user, image)?;
        assert!(response.contains(expected), "{user}, {image}: {response}");
    }
    Ok(())
}
