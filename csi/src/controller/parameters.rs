//! The parameters of storage classes and snapshot classes.

use proto::limits::pool::REPLICAS_MAX;
use proto::units::{number, rate};
use proto::v1::Volume;
use std::collections::BTreeMap;
use tonic::{Result, Status};

/// Prefix of the keys that the sidecars add.
const KUBERNETES: &str = "csi.storage.k8s.io/";

/// Returns the parameters that the author of a class has written.
pub fn of_class(given: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    given.iter().filter(|(key, _)| !key.starts_with(KUBERNETES))
}

/// The settings of a volume. A limit of 0 is no limit.
#[derive(Default)]
pub struct Parameters {
    pub replicas: Option<u32>,
    pub operations_per_s_max: u64,
    pub bytes_per_s_max: u64,
    /// The volume's claim as `NAMESPACE/NAME`.
    pub claim: Option<String>,
}

impl Parameters {
    pub fn parse(given: &BTreeMap<String, String>) -> Result<Self> {
        let of_claim = |key| given.get(&format!("{KUBERNETES}pvc/{key}"));
        let claim =
            of_claim("namespace").zip(of_claim("name")).map(|(space, name)| format!("{space}/{name}"));
        let mut parameters = Self { claim, ..Self::default() };
        for (key, value) in of_class(given) {
            let invalid =
                |error| Status::invalid_argument(format!("{:.500}", format!("parameter {key}: {error}")));
            parameters.set(key, value).map_err(invalid)?;
        }
        Ok(parameters)
    }

    fn set(&mut self, key: &str, value: &str) -> anyhow::Result<()> {
        match key {
            "replicas" => self.replicas = Some(number::parse(value, 1..=REPLICAS_MAX.into())?.try_into()?),
            "iops" => self.operations_per_s_max = number::parse(value, 0..=u32::MAX.into())?,
            "bandwidth" => self.bytes_per_s_max = rate::parse(value)?.0,
            _ => anyhow::bail!("it is unknown; use replicas, iops, bandwidth or {KUBERNETES}fstype"),
        }
        Ok(())
    }

    pub fn describe(&self, volume: &Volume) -> bool {
        self.replicas.is_none_or(|it| it == volume.replicas_wanted)
            && self.operations_per_s_max == volume.operations_per_s_max
            && self.bytes_per_s_max == volume.bytes_per_s_max
    }
}
