//! Requests that involve the guest agent: changes inside the guest, and snapshots of all disks with frozen file
//! systems.

use super::Process;
use super::machine::Vm;
use crate::engine::NicAddresses;
use crate::frame::gate::Hold;
use crate::frame::{Run as _, Workload as _};
use crate::guest_agent::{AgentError, Change, Frozen, GuestAgent, NamedNic};
use crate::request::{Answer, Refusal, check};
use crate::volumes::VolumeSet;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use proto::{ProcessPhase, SnapshotId, VolumeId, v1};
use seed::KEYS_BYTES_MAX;
use std::net::IpAddr;

/// Maximum lengths of a user name and a password in bytes, chosen to fit what guest systems accept, including users of
/// a directory service.
const USER_BYTES_MAX: usize = 255;
const PASSWORD_BYTES_MAX: usize = 1024;

/// The most recent request to snapshot all of a VM's disks, with its result. A retry gets this cached result: running
/// it again with the same IDs would mix snapshots taken at different instants.
#[derive(Clone)]
pub(super) struct DiskSnapshots {
    request: v1::SnapshotDisksRequest,
    taken: Shared<BoxFuture<'static, v1::SnapshotDisksResponse>>,
}

impl Process {
    pub(super) fn change_guest(
        &self,
        request: v1::ChangeGuestRequest,
        answer: Answer<v1::ChangeGuestResponse>,
    ) {
        let is_paused = self.holds().is_some_and(|holds| holds.contains(&Hold::Operator));
        let agent = self.vm("ChangeGuest").and_then(|vm| match &vm.agent {
            Some(_) if is_paused => Err(AgentError::Paused.into()),
            agent => agent.clone().ok_or(AgentError::NoPort.into()),
        });
        let asked = agent.and_then(|agent| Ok((agent, change_of(request)?)));
        // Ignore send errors: a caller that has disconnected repeats its request.
        match asked {
            Ok((agent, change)) => {
                tokio::spawn(async move {
                    let done = agent.change(change).await;
                    drop(answer.send(done.map(|()| v1::ChangeGuestResponse {}).map_err(Refusal::from)));
                });
            }
            Err(refusal) => drop(answer.send(Err(refusal))),
        }
    }

    pub(super) fn snapshot_disks(
        &mut self,
        request: v1::SnapshotDisksRequest,
        answer: Answer<v1::SnapshotDisksResponse>,
    ) {
        // Ignore errors when sending the answer: if the daemon has disconnected, it repeats its request.
        match self.begin_snapshots(request) {
            Ok(taken) => {
                // Finish the snapshot even if the caller disconnects, so that blocked writes and frozen file systems
                // are released.
                tokio::spawn(async move { drop(answer.send(Ok(taken.await))) });
            }
            Err(refusal) => drop(answer.send(Err(refusal))),
        }
    }

    fn begin_snapshots(
        &mut self,
        request: v1::SnapshotDisksRequest,
    ) -> Result<Shared<BoxFuture<'static, v1::SnapshotDisksResponse>>, Refusal> {
        if let Some(last) = self.snapshots.as_ref().filter(|last| last.request == request) {
            return Ok(last.taken.clone());
        }
        let refused = self.wrong_state("SnapshotDisks");
        // If another thread has the VM's run gate locked, assume that the guest is running.
        let runs = self.holds().is_none_or(|holds| holds.is_empty());
        let Some(vm) = self.vm.as_ref().filter(|_| self.frame.phase() == ProcessPhase::Live) else {
            return Err(refused);
        };
        let wanted = requested_snapshots(&request, vm)?;
        let freeze = match (request.freeze, runs) {
            (false, _) => Freeze::NotAsked,
            (true, false) => Freeze::NotNeeded,
            (true, true) => Freeze::By(vm.agent.clone()),
        };
        let (volumes, stands_still) = (vm.volumes.clone(), self.is_saving());
        let taken = async move {
            if stands_still {
                // Saving the VM's memory drained its volumes, so resume them to let them accept the snapshots. This is
                // safe because the VM's devices are idle.
                volumes.resume().await;
            }
            take(volumes, wanted, freeze).await
        };
        let taken = taken.boxed().shared();
        self.snapshots = Some(DiskSnapshots { request, taken: taken.clone() });
        Ok(taken)
    }
}

/// Whether and how the guest's file systems are frozen for a snapshot.
enum Freeze {
    NotAsked,
    /// No freeze is needed, because the guest is paused and writes nothing.
    NotNeeded,
    By(Option<GuestAgent>),
}

/// Returns the volume and snapshot id pairs in the request, after checking that each disk of the VM has exactly one.
fn requested_snapshots(
    request: &v1::SnapshotDisksRequest,
    vm: &Vm,
) -> Result<Vec<(VolumeId, SnapshotId)>, Refusal> {
    let wanted: Vec<_> =
        request.disks.iter().map(|disk| (VolumeId(disk.volume_id), SnapshotId(disk.snapshot_id))).collect();
    let has = |disk: VolumeId| wanted.iter().filter(|(volume, _)| *volume == disk).count() == 1;
    let volumes = vm.spec.volumes();
    let is_whole = wanted.len() == volumes.len() && volumes.iter().all(|disk| has(disk.volume));
    check(is_whole, "disks", || format!("must have one entry for each of the {} disks", volumes.len()))?;
    Ok(wanted)
}

async fn take(
    volumes: VolumeSet,
    wanted: Vec<(VolumeId, SnapshotId)>,
    freeze: Freeze,
) -> v1::SnapshotDisksResponse {
    let (frozen, not_frozen) = match freeze {
        Freeze::NotAsked => (None, String::new()),
        Freeze::NotNeeded => (None, "the VM is paused".to_owned()),
        Freeze::By(agent) => match freeze_by(agent).await {
            Ok(frozen) => (Some(frozen), String::new()),
            Err(error) => (None, error.to_string()),
        },
    };
    let kept = volumes.snapshot_all(&wanted).await;
    let was_frozen = frozen.as_ref().is_some_and(Frozen::holds);
    let not_frozen = match frozen {
        Some(_) if !was_frozen => {
            "the disk snapshots took longer than file systems may stay frozen".to_owned()
        }
        _ => not_frozen,
    };
    match kept {
        Ok(kept) => {
            tracing::info!(was_frozen, not_frozen, "took a consistent snapshot of all disks");
            let disk =
                |((volume, snapshot), at): (&(VolumeId, SnapshotId), storage::Tail)| v1::DiskSnapshot {
                    volume_id: volume.0,
                    snapshot_id: snapshot.0,
                    at: Some(v1::VolumePosition { epoch: at.epoch.0, sequence: at.sequence.0 }),
                };
            let disks = wanted.iter().zip(kept).map(disk).collect();
            v1::SnapshotDisksResponse { disks, was_frozen, not_frozen, ..Default::default() }
        }
        Err(error) => {
            tracing::warn!(%error, "can't snapshot the disks");
            v1::SnapshotDisksResponse { refused: error.to_string(), ..Default::default() }
        }
    }
}

async fn freeze_by(agent: Option<GuestAgent>) -> Result<Frozen, AgentError> {
    agent.ok_or(AgentError::NoPort)?.freeze().await
}

fn change_of(request: v1::ChangeGuestRequest) -> Result<Change, Refusal> {
    use v1::change_guest_request::Change as Asked;
    let check_user = |user: &str| {
        check((1..=USER_BYTES_MAX).contains(&user.len()), "user", || {
            format!("has {} bytes, not 1 to {USER_BYTES_MAX}", user.len())
        })?;
        // Guest agents pass on `USER:PASSWORD` as one line, so the user name must not contain a colon or a line break.
        let is_name = !user.contains(|letter: char| letter == ':' || letter.is_control());
        check(is_name, "user", || "has a colon or a control character".to_owned())
    };
    let check_line = |text: &str, field| {
        check(!text.contains(['\n', '\r', '\0']), field, || "is not one line of text".to_owned())
    };
    match request.change {
        Some(Asked::Password(v1::GuestPassword { user, password, is_hash })) => {
            check_user(&user)?;
            check((1..=PASSWORD_BYTES_MAX).contains(&password.len()), "password", || {
                format!("has {} bytes, not 1 to {PASSWORD_BYTES_MAX}", password.len())
            })?;
            check_line(&password, "password")?;
            Ok(Change::Password { user, password, is_hash })
        }
        Some(Asked::SshKeys(v1::GuestSshKeys { user, keys, replace })) => {
            check_user(&user)?;
            let bytes: usize = keys.iter().map(String::len).sum();
            check(bytes <= KEYS_BYTES_MAX, "keys", || {
                format!("have {bytes} bytes, more than {KEYS_BYTES_MAX}")
            })?;
            keys.iter().try_for_each(|key| check_line(key, "keys"))?;
            Ok(Change::SshKeys { user, keys, replace })
        }
        None => Err(Refusal::Invalid { field: "change", problem: "is missing".to_owned() }),
    }
}

/// Returns a NIC's addresses for display: those observed in its packets or, if there are none, those that the agent
/// reports.
pub(super) fn addresses_of(heard: &NicAddresses, named: &[NamedNic]) -> Vec<IpAddr> {
    if !heard.addresses.is_empty() {
        return heard.addresses.clone();
    }
    let named = named.iter().find(|nic| nic.mac == heard.mac.0);
    named.map(|nic| nic.addresses.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::MacAddress;
    use v1::change_guest_request::Change as Asked;

    #[test]
    fn each_unusable_field_of_a_change_is_named() {
        let password = |user: &str, password: &str| {
            let (user, password) = (user.to_owned(), password.to_owned());
            Some(Asked::Password(v1::GuestPassword { user, password, is_hash: false }))
        };
        let keys = |bytes| {
            let (user, keys) = ("debian".to_owned(), vec!["k".repeat(bytes)]);
            Some(Asked::SshKeys(v1::GuestSshKeys { user, keys, replace: false }))
        };
        for (expected, change) in [
            ("change", None),
            ("user", password("", "secret")),
            ("user", password(&"u".repeat(USER_BYTES_MAX + 1), "secret")),
            ("user", password("root:x\nadmin", "secret")),
            ("password", password("debian", "")),
            ("password", password("debian", "secret\nroot:secret")),
            ("keys", keys(KEYS_BYTES_MAX + 1)),
        ] {
            match change_of(v1::ChangeGuestRequest { change }) {
                Err(Refusal::Invalid { field, .. }) => assert_eq!(field, expected),
                other => panic!("{expected}: {other:?}"),
            }
        }
        assert!(change_of(v1::ChangeGuestRequest { change: password("debian", "secret") }).is_ok());
        assert!(change_of(v1::ChangeGuestRequest { change: keys(100) }).is_ok());
    }

    #[test]
    fn an_agent_names_the_addresses_of_which_no_packet_has_told() {
        let mac = [10, 0, 0, 0, 0, 7];
        let address = |text: &str| vec![text.parse::<IpAddr>().unwrap()];
        let heard = |addresses| NicAddresses { mac: MacAddress(mac), addresses };
        let named = [NamedNic { mac, addresses: address("10.7.0.9") }];
        assert_eq!(addresses_of(&heard(Vec::new()), &named), address("10.7.0.9"));
        assert_eq!(addresses_of(&heard(address("10.7.0.8")), &named), address("10.7.0.8"));
        assert!(addresses_of(&heard(Vec::new()), &[]).is_empty());
    }
}
