//! An image's configuration: the defaults of its process, and the digests of its uncompressed layers.

use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::manifest::{Platform, nullable, parse};
use serde::{Deserialize, de::IgnoredAny};
use std::collections::{BTreeMap, BTreeSet};
use types::container::{ContainerImage, HealthCheck, Process};

#[derive(Deserialize)]
struct Config {
    #[serde(default, deserialize_with = "nullable")]
    config: Settings,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<Digest>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Settings {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    user: Option<String>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    healthcheck: Option<Health>,
    shell: Option<Vec<String>>,
}

/// Docker's health check. Times are in nanoseconds, and 0 selects the default.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    test: Option<Vec<String>>,
    interval: Option<u64>,
    timeout: Option<u64>,
    start_period: Option<u64>,
    retries: Option<u32>,
}

impl Health {
    fn into_check(self, shell: Option<Vec<String>>) -> Option<HealthCheck> {
        let mut test = self.test.filter(|test| test.len() > 1)?.into_iter();
        let shell = shell.filter(|it| !it.is_empty()).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
        let command = match test.next()?.as_str() {
            "CMD" => test.collect(),
            "CMD-SHELL" => shell.into_iter().chain(test).collect(),
            _ => return None,
        };
        let ms = |ns: Option<u64>| ns.filter(|ns| *ns > 0).map(|ns| ns.div_ceil(1_000_000));
        let default = HealthCheck::default();
        Some(HealthCheck {
            command,
            interval_ms: ms(self.interval).unwrap_or(default.interval_ms),
            timeout_ms: ms(self.timeout).unwrap_or(default.timeout_ms),
            start_period_ms: ms(self.start_period).unwrap_or(default.start_period_ms),
            retries: self.retries.filter(|retries| *retries > 0).unwrap_or(default.retries),
        })
    }
}

/// Makes a path absolute, and removes `.`, `..` and extra slashes.
pub fn clean_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Returns the image, still without a reference, and the digests of its `layers` uncompressed layers.
pub fn read(json: &[u8], layers: usize) -> Result<(ContainerImage, Vec<Digest>)> {
    let platform: Platform = parse("configuration", json)?;
    if !platform.is_supported() {
        return Err(ImageError::Platform { found: platform.name() });
    }
    let Config { config, rootfs } = parse("configuration", json)?;
    let digests = rootfs.diff_ids.unwrap_or_default();
    if digests.len() != layers {
        return Err(ImageError::LayerCount { layers, digests: digests.len() });
    }
    let text = |text: Option<String>| text.filter(|text| !text.is_empty());
    let env = config.env.iter().flatten().filter_map(|pair| pair.split_once('='));
    let defaults = Process {
        // `ENTRYPOINT [""]` clears the entry point of the base image.
        entrypoint: config.entrypoint.filter(|words| words.iter().any(|word| !word.is_empty())),
        command: config.cmd.filter(|words| !words.is_empty()),
        env: env.filter(|(key, _)| !key.is_empty()).map(|(key, value)| (key.into(), value.into())).collect(),
        user: text(config.user),
        workdir: text(config.working_dir).map(|path| clean_path(&path)),
        stop_signal: text(config.stop_signal),
        health: config.healthcheck.and_then(|health| health.into_check(config.shell)),
    };
    let volumes: BTreeSet<_> = config.volumes.iter().flatten().map(|(path, _)| clean_path(path)).collect();
    let volumes = volumes.into_iter().filter(|path| path != "/").collect();
    let digest = Digest::of(json)?.to_string();
    Ok((ContainerImage { digest, defaults, volumes, ..ContainerImage::default() }, digests))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn image(config: &Value) -> ContainerImage {
        read(json!({"config": config, "rootfs": {"diff_ids": null}}).to_string().as_bytes(), 0).unwrap().0
    }

    #[test]
    fn null_and_empty_settings_are_unset() {
        let empty = json!({"Cmd": null, "Entrypoint": [""], "Env": null, "User": "", "Healthcheck": {"Test": ["NONE"]}});
        assert_eq!(image(&empty).defaults, Process::default());
        assert_eq!(image(&Value::Null).defaults, Process::default());
    }

    #[test]
    fn settings_have_dockers_meaning() {
        let image = image(&json!({
            "Env": ["A=1", "A=b=c", "BARE"],
            "Volumes": {"/data/": {}, "data": null, "/var//log": {}},
            "Shell": ["bash", "-ec"],
            "Healthcheck": {"Test": ["CMD-SHELL", "a || b"], "Interval": 5_000_000_000_u64, "Timeout": 0},
        }));
        assert_eq!(image.defaults.env, [("A".into(), "b=c".into())].into());
        assert_eq!(image.volumes, ["/data", "/var/log"]);
        let command = ["bash", "-ec", "a || b"].map(str::to_owned).into();
        assert_eq!(
            image.defaults.health,
            Some(HealthCheck { command, interval_ms: 5000, ..Default::default() })
        );
    }
}
