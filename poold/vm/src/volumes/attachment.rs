//! Validated volume attachment, and its conversion to the configuration of the block store's owner.

use crate::request::{Refusal, check};
use crate::volumes::rate_limit::Limits;
use proto::{
    AttachmentSecret, ByteCount, CertificateFingerprint, Epoch, Incarnation, IsrVersion, Sequence, StoreId,
    VolumeId, v1,
};
use std::net::SocketAddr;
use std::path::Path;
use storage::owner::{ReplicaEndpoint, ReplicaRoute, VolumeConfig};

/// Maximum number of replicas of a volume: the pool's limit, plus one while a host with a replica is being removed.
const REPLICAS_MAX: usize = 6;

/// Maximum length of a volume's epoch history, more than the pool keeps.
const EPOCH_HISTORY_MAX: usize = 256;

/// Maximum length of a name or an incarnation in bytes.
const TEXT_BYTES_MAX: usize = 256;

/// A validated attachment: a volume's epoch, secret, replicas and I/O limits.
#[derive(Debug, Clone)]
pub struct Attachment {
    pub volume: VolumeId,
    pub name: String,
    pub size: ByteCount,
    pub epoch: Epoch,
    isr_version: IsrVersion,
    secret: AttachmentSecret,
    replicas: Vec<Replica>,
    epoch_history: Vec<storage::EpochStart>,
    min_isr: u32,
    pub limits: Limits,
}

#[derive(Debug, Clone)]
struct Replica {
    store: StoreId,
    location: ReplicaLocation,
    in_second_zone: bool,
    isr: Option<Incarnation>,
}

#[derive(Debug, Clone)]
enum ReplicaLocation {
    /// A replica on this host. `socket` names its store's socket in the host's socket directory; `None` selects the
    /// configured default socket.
    Here {
        socket: Option<String>,
    },
    Elsewhere {
        addresses: Vec<SocketAddr>,
        fingerprint: CertificateFingerprint,
    },
}

impl Attachment {
    /// Validates and converts an attachment.
    ///
    /// # Errors
    /// A field is invalid; the error names the first such field.
    pub fn from_message(message: &v1::VolumeAttachment) -> Result<Self, Refusal> {
        let volume = VolumeId(message.volume_id);
        check(message.volume_id != 0, "volumes.volume_id", || "is missing".to_owned())?;
        check(message.epoch != 0, "volumes.epoch", || format!("{volume} has none"))?;
        let size = message.size_bytes;
        check(
            size != 0 && size.is_multiple_of(proto::limits::BLOCK_BYTES as u64),
            "volumes.size_bytes",
            || format!("{volume} has {size} bytes, not a positive number of whole blocks"),
        )?;
        check(message.name.len() <= TEXT_BYTES_MAX, "volumes.name", || format!("{volume}'s is too long"))?;
        check((1..=REPLICAS_MAX).contains(&message.replicas.len()), "volumes.replicas", || {
            format!("{volume} has {}, not 1 to {REPLICAS_MAX}", message.replicas.len())
        })?;
        check(message.min_isr != 0, "volumes.min_isr", || format!("{volume} has none"))?;
        check(message.epoch_history.len() <= EPOCH_HISTORY_MAX, "volumes.epoch_history", || {
            format!("{volume} has {} entries, more than {EPOCH_HISTORY_MAX}", message.epoch_history.len())
        })?;
        let secret = message.secret.as_slice().try_into().map_err(|_| Refusal::Invalid {
            field: "volumes.secret",
            problem: format!("{volume} has {} bytes instead of 32", message.secret.len()),
        })?;
        let start = |start: &v1::EpochStart| storage::EpochStart {
            epoch: Epoch(start.epoch),
            start: (start.start_seq != 0).then_some(Sequence(start.start_seq)),
        };
        Ok(Self {
            volume,
            name: message.name.clone(),
            size: ByteCount(size),
            epoch: Epoch(message.epoch),
            isr_version: IsrVersion(message.isr_version),
            secret: AttachmentSecret(secret),
            replicas: message.replicas.iter().map(Replica::from_message).collect::<Result<_, _>>()?,
            epoch_history: message.epoch_history.iter().map(start).collect(),
            min_isr: message.min_isr,
            limits: Limits {
                operations_per_s: (message.operations_per_s_max != 0).then_some(message.operations_per_s_max),
                bytes_per_s: (message.bytes_per_s_max != 0).then_some(message.bytes_per_s_max),
            },
        })
    }

    /// Returns the block store's configuration for this volume. Local replicas are reached at `replica_socket` or at
    /// another socket in the same directory.
    pub fn volume_config(&self, replica_socket: &Path) -> VolumeConfig {
        let endpoint = |replica: &Replica| ReplicaEndpoint {
            store: replica.store,
            route: match &replica.location {
                ReplicaLocation::Here { socket: None } => ReplicaRoute::Unix(replica_socket.to_owned()),
                ReplicaLocation::Here { socket: Some(name) } => {
                    ReplicaRoute::Unix(replica_socket.with_file_name(name))
                }
                ReplicaLocation::Elsewhere { addresses, fingerprint } => {
                    ReplicaRoute::Quic { addresses: addresses.clone(), fingerprint: *fingerprint }
                }
            },
            isr: replica.isr.clone(),
            in_second_zone: replica.in_second_zone,
        };
        VolumeConfig {
            volume: self.volume,
            size: self.size,
            epoch: self.epoch,
            isr_version: self.isr_version,
            secret: self.secret.clone(),
            replicas: self.replicas.iter().map(endpoint).collect(),
            epoch_history: self.epoch_history.clone(),
            min_isr: self.min_isr,
        }
    }
}

impl Replica {
    fn from_message(message: &v1::ReplicaEndpoint) -> Result<Self, Refusal> {
        let store = StoreId(message.host_id);
        let incarnation = &message.isr_incarnation;
        check(incarnation.len() <= TEXT_BYTES_MAX, "volumes.replicas.isr_incarnation", || {
            format!("{store}'s is too long")
        })?;
        let place = if message.address.is_empty() {
            ReplicaLocation::Here { socket: socket(&message.socket)? }
        } else {
            let parse = |text: &String| {
                text.parse().map_err(|_| Refusal::Invalid {
                    field: "volumes.replicas.address",
                    problem: format!("`{text}` of {store} is not of the form IP:PORT"),
                })
            };
            let texts =
                message.addresses.iter().chain(message.addresses.is_empty().then_some(&message.address));
            let addresses = texts.map(parse).collect::<Result<_, _>>()?;
            let fingerprint =
                fingerprint("volumes.replicas.certificate_sha256", &message.certificate_sha256)?;
            ReplicaLocation::Elsewhere { addresses, fingerprint }
        };
        let isr = (!incarnation.is_empty()).then(|| Incarnation(incarnation.clone()));
        Ok(Self { store, location: place, in_second_zone: message.in_second_zone, isr })
    }
}

/// Validates a socket name. It must be a bare file name, because this process sees the socket directory at a different
/// path than the daemon.
fn socket(name: &str) -> Result<Option<String>, Refusal> {
    let is_name =
        Path::new(name).file_name().is_some_and(|file| file == name) && name.len() <= TEXT_BYTES_MAX;
    check(name.is_empty() || is_name, "volumes.replicas.socket", || format!("`{name}` is not a file name"))?;
    Ok((!name.is_empty()).then(|| name.to_owned()))
}

/// Converts the bytes of a request field to a SHA-256 certificate fingerprint. Fails unless there are exactly 32.
pub fn fingerprint(field: &'static str, bytes: &[u8]) -> Result<CertificateFingerprint, Refusal> {
    let fingerprint = bytes.try_into().map_err(|_| Refusal::Invalid {
        field,
        problem: format!("has {} bytes instead of 32", bytes.len()),
    })?;
    Ok(CertificateFingerprint(fingerprint))
}

/// Returns a valid test attachment with one local and one remote replica.
#[cfg(test)]
pub fn fixture(volume: u64) -> v1::VolumeAttachment {
    let replica = |host_id, address: &str, incarnation: &str| v1::ReplicaEndpoint {
        host_id,
        address: address.to_owned(),
        isr_incarnation: incarnation.to_owned(),
        certificate_sha256: vec![9; 32],
        ..Default::default()
    };
    v1::VolumeAttachment {
        volume_id: volume,
        name: "data".to_owned(),
        size_bytes: 8 << 20,
        epoch: 4,
        isr_version: 5,
        secret: vec![7; 32],
        replicas: vec![replica(1, "", "life-1"), replica(2, "10.0.0.2:7100", "")],
        epoch_history: vec![
            v1::EpochStart { epoch: 3, start_seq: 8 },
            v1::EpochStart { epoch: 4, start_seq: 0 },
        ],
        min_isr: 1,
        ..v1::VolumeAttachment::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_reaches_the_store_with_routes_and_in_sync_members() {
        let config =
            Attachment::from_message(&fixture(3)).unwrap().volume_config(Path::new("/run/replica.sock"));
        assert_eq!((config.volume, config.epoch, config.isr_version), (VolumeId(3), Epoch(4), IsrVersion(5)));
        assert!(
            matches!(&config.replicas[0].route, ReplicaRoute::Unix(path) if path.ends_with("replica.sock"))
        );
        assert_eq!(config.replicas[0].isr, Some(Incarnation("life-1".to_owned())));
        let ReplicaRoute::Quic { addresses, fingerprint } = &config.replicas[1].route else {
            panic!("the remote replica has a local route");
        };
        assert_eq!((addresses[0].to_string().as_str(), fingerprint.0), ("10.0.0.2:7100", [9; 32]));
        assert_eq!(config.replicas[1].isr, None);
        let starts: Vec<_> = config.epoch_history.iter().map(|start| start.start).collect();
        assert_eq!(starts, [Some(Sequence(8)), None]);
    }

    #[test]
    fn a_replica_on_another_disk_of_the_host_has_a_socket_of_its_own() {
        let mut message = fixture(3);
        message.replicas[0].socket = "replica-17.sock".to_owned();
        let config =
            Attachment::from_message(&message).unwrap().volume_config(Path::new("/run/replica.sock"));
        assert_eq!(config.replicas[0].route, ReplicaRoute::Unix("/run/replica-17.sock".into()));
    }

    #[test]
    fn each_unusable_field_is_named() {
        type Spoil = fn(&mut v1::VolumeAttachment);
        let cases: [(&str, Spoil); 10] = [
            ("volumes.volume_id", |volume| volume.volume_id = 0),
            ("volumes.epoch", |volume| volume.epoch = 0),
            ("volumes.size_bytes", |volume| volume.size_bytes = 4097),
            ("volumes.secret", |volume| volume.secret.truncate(31)),
            ("volumes.replicas", |volume| volume.replicas.clear()),
            ("volumes.min_isr", |volume| volume.min_isr = 0),
            ("volumes.replicas.address", |volume| volume.replicas[1].address = "10.0.0.2".to_owned()),
            ("volumes.replicas.certificate_sha256", |volume| {
                volume.replicas[1].certificate_sha256.clear();
            }),
            ("volumes.replicas.socket", |volume| volume.replicas[0].socket = "../replica.sock".to_owned()),
            ("volumes.replicas.socket", |volume| volume.replicas[0].socket = "..".to_owned()),
        ];
        for (expected, spoil) in cases {
            let mut message = fixture(3);
            spoil(&mut message);
            match Attachment::from_message(&message) {
                Err(Refusal::Invalid { field, .. }) => assert_eq!(field, expected),
                other => panic!("{expected}: {other:?}"),
            }
        }
    }
}
