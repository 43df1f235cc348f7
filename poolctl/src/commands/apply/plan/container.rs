//! Checks the container part of a VM's manifest, and completes it so that it compares equal to the pool's.

use super::rules;
use crate::{
    commands::{
        apply::{
            current::Current,
            manifest::Manifest,
            schema::{CONTENTS, FILES, FOLDER_DIGEST, IMAGE, MOUNTS},
            settings::Settings,
        },
        container::pull::archive_path,
        vm::container::{is_same_image, settings_of},
    },
    failure::Failure,
};
use proto::{Feature, defaults::CONTAINER_DISK_DEFAULT, v1};
use serde_json::{Map, Value};

pub fn complete(manifest: &mut Manifest, before: &Settings, current: &Current) -> Result<(), Failure> {
    let Some(first) = manifest.settings.first_of("container.") else { return Ok(()) };
    let has_template = manifest.settings.has("template");
    manifest.require(!has_template, "template", "name a container's template as `container.image`")?;
    match current.vms.get(&manifest.name) {
        Some(vm) => {
            let present = settings_of(vm).and_then(|spec| spec.image.as_ref());
            let present =
                present.ok_or_else(|| manifest.blocked(first, "NOT_A_CONTAINER", "it is not a container"))?;
            if is_unchanged(manifest.settings.text(IMAGE), present, current) {
                manifest.settings.0.remove(IMAGE);
            }
            keep_image_volumes(&mut manifest.settings, before, vm);
        }
        None => manifest.require(manifest.settings.has(IMAGE), first, "a new container needs an `image`")?,
    }
    if let Some(image) = manifest.settings.given::<String>(IMAGE)
        && current.template(&image).is_none()
    {
        let rule = "import the archive with `poolctl container import`, and name its image";
        manifest.require(archive_path(&image).is_none(), IMAGE, rule)?;
        image
            .parse::<oci::Reference>()
            .map_err(|error| manifest.invalid(IMAGE, format!("image: {error}")))?;
    }
    // A host of 0.4 would ignore the digest, and run the folder's listing in a shell.
    if let Some(folder) = manifest.folders.first()
        && current.pool.feature_level < Feature::FolderVolumes.level()
    {
        let cause = format!("{} can be copied only when all hosts are upgraded", folder.source);
        let remedy = "finish the upgrade, or add `:ro` to the mounts that the service only reads";
        return Err(manifest.blocked(MOUNTS, "LEVEL_TOO_LOW", cause).with_remedy(remedy));
    }
    folder_digests(manifest, before, current);
    disks(manifest, before, current);
    files(manifest, before)?;
    rules::ignore_order(&mut manifest.settings, before, "container.secrets");
    for key in [MOUNTS, FILES] {
        let (wanted, present) = (manifest.settings.items(key), before.items(key));
        if wanted.len() == present.len() && present.iter().all(|item| wanted.contains(item)) {
            manifest.settings.0.remove(key);
        }
    }
    Ok(())
}

/// Returns whether `wanted` names the present image. A tag is compared as text, so that a run needs no registry.
fn is_unchanged(wanted: &str, present: &v1::ContainerImage, current: &Current) -> bool {
    let stored = current.template(wanted).and_then(|it| it.spec.as_ref()?.container.as_ref()?.image.as_ref());
    wanted == present.template
        || stored.is_some_and(|image| is_same_image(image, present))
        || wanted.parse::<oci::Reference>().is_ok_and(|it| it.to_string() == present.reference)
}

/// Adds the volumes that the pool has created for this or an earlier image, which stay unless another takes their path.
fn keep_image_volumes(wanted: &mut Settings, before: &Settings, vm: &v1::Vm) {
    let Some(mut mounts) = wanted.given::<Vec<Value>>(MOUNTS) else { return };
    for mount in before.items(MOUNTS) {
        if vm.own_disks.iter().any(|disk| mount["volume"] == **disk)
            && mounts.iter().all(|other| other["path"] != mount["path"] && other["volume"] != mount["volume"])
        {
            mounts.push(mount.clone());
        }
    }
    wanted.set(MOUNTS, mounts);
}

/// Gives the mounts of local folders their digests, and their new volumes enough space. Other mounts keep the digest that they
/// have, since the files may be on another client.
fn folder_digests(manifest: &mut Manifest, before: &Settings, current: &Current) {
    let mounts = manifest.settings.0.get_mut(MOUNTS).and_then(Value::as_array_mut);
    for mount in mounts.into_iter().flatten().filter_map(Value::as_object_mut) {
        let folder = manifest.folders.iter().find(|folder| mount["volume"] == folder.volume);
        let present = before.items(MOUNTS).iter().find(|present| present["volume"] == mount["volume"]);
        let kept =
            present.filter(|_| mount["read_only"] != true).and_then(|present| present.get(FOLDER_DIGEST));
        mount.remove(FOLDER_DIGEST);
        let digest = folder.map(|folder| folder.digest.as_str().into()).or_else(|| kept.cloned());
        mount.extend(digest.map(|digest| (FOLDER_DIGEST.to_owned(), digest)));
        if let Some(folder) = folder.filter(|folder| !current.volumes.contains_key(&folder.volume)) {
            let size = (2 * folder.stored_bytes()).next_multiple_of(1 << 30);
            mount.extend((size > CONTAINER_DISK_DEFAULT.0).then(|| ("size_bytes".to_owned(), size.into())));
        }
    }
}

/// Drops `disks`, which follows from the image and the mounts, and the sizes of volumes that exist.
fn disks(manifest: &mut Manifest, before: &Settings, current: &Current) {
    let mounts = manifest.settings.0.get_mut(MOUNTS).and_then(Value::as_array_mut);
    let mut known = before.names("disks");
    for mount in mounts.into_iter().flatten().filter_map(Value::as_object_mut) {
        let volume = mount["volume"].as_str().unwrap_or_default().to_owned();
        if current.volumes.contains_key(&volume) {
            mount.remove("size_bytes");
        }
        known.push(volume);
    }
    let listed = manifest.settings.names("disks");
    if let Some(disk) = listed.iter().skip(manifest.is_printed.into()).find(|disk| !known.contains(disk)) {
        manifest.warn(
            "disks",
            format!("disk `{disk}` is ignored; list a container's volumes in `container.mounts`"),
        );
    }
    manifest.settings.0.remove("disks");
}

/// Moves the content of files to [`CONTENTS`], so that only their digests are compared and printed.
fn files(manifest: &mut Manifest, before: &Settings) -> Result<(), Failure> {
    let Some(mut files) = manifest.settings.given::<Vec<Value>>(FILES) else { return Ok(()) };
    let mut contents = Map::new();
    for file in &mut files {
        let path = file["path"].as_str().unwrap_or_default().to_owned();
        let content = file.as_object_mut().and_then(|file| file.remove("content"));
        let is_present =
            before.items(FILES).iter().any(|it| it["path"] == path && it["sha256"] == file["sha256"]);
        manifest.require(
            content.is_some() || is_present,
            FILES,
            format!("file {path} needs its `content`"),
        )?;
        contents.extend(content.map(|content| (path, content)));
    }
    manifest.settings.set(FILES, files);
    manifest.settings.set(CONTENTS, contents);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn volume_of_an_earlier_image_stays_mounted() {
        let mounts = |list| Settings([(MOUNTS, list)].into());
        let own = json!({"volume": "db-disk1", "path": "/data"});
        let vm = v1::Vm { own_disks: vec!["db-disk1".into()], ..Default::default() };
        let mut wanted = mounts(json!([]));
        keep_image_volumes(&mut wanted, &mounts(json!([own, {"volume": "logs", "path": "/logs"}])), &vm);
        assert_eq!(wanted.items(MOUNTS), [own]);
    }
}
