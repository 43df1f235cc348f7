//! NIC hot-plug and hot-unplug. A new NIC's tap is passed in beforehand: see [`super::tap_inbox`].

use super::tap_inbox::TapInbox;
use crate::engine::{Engine, EngineError};
use crate::frame::fence::{SharedGate, lock};
use crate::request::{Refusal, check};
use crate::vm::machine::Vm;
use crate::vm::spec::{nics, pc};
use guest_io::{DevicePlugState, DevicePosition, MachineBus};
use guest_net::{LinkState, NetConfig};
use proto::pc::NicModel;
use proto::{MacAddress, v1};

/// Desired state of one NIC of the VM.
pub(crate) struct DesiredNic {
    config: NetConfig,
    model: NicModel,
    place: u8,
    is_leaving: bool,
}

/// A hot-plug action on one NIC.
enum Step {
    Plug(DesiredNic),
    Keep(u8),
    Release(u8),
    Pull(u8),
}

impl DesiredNic {
    pub(crate) fn from_message(nic: &v1::MachineNic) -> Result<Self, Refusal> {
        let missing = || Refusal::Invalid { field: "nics.nic", problem: "is missing".to_owned() };
        let config = nics::from_message(nic.nic.as_ref().ok_or_else(missing)?)?;
        let place = u8::try_from(nic.place).unwrap_or(u8::MAX);
        check(place < guest_io::NICS_MAX, "nics.place", || {
            format!("{} is not below {}", nic.place, guest_io::NICS_MAX)
        })?;
        Ok(Self { config, model: pc::choice("nics.model", &nic.model)?, place, is_leaving: nic.leaving })
    }
}

/// The hot-plug steps that bring the VM to its desired NICs.
pub(crate) struct NicChanges(Vec<Step>);

impl NicChanges {
    /// Plans the hot-plug steps that give the VM the `wanted` NICs. `plugged` lists the devices on the bus once all
    /// pending changes have finished.
    pub(crate) fn new(
        vm: &Vm,
        plugged: &[(DevicePosition, DevicePlugState)],
        wanted: Vec<DesiredNic>,
    ) -> Self {
        let state = |place: u8| {
            plugged.iter().find(|(at, _)| *at == DevicePosition::Nic(place)).map(|(_, state)| *state)
        };
        let here = vm.nics_with_slots();
        let missing = here.iter().filter(|(mac, _)| !wanted.iter().any(|nic| nic.config.mac == *mac));
        let mut steps: Vec<_> = missing.map(|(_, place)| Step::Pull(*place)).collect();
        for mut nic in wanted {
            // A repeated request must plug the filter whose policy the VM keeps up to date.
            if let Some(known) = vm.spec.nics.iter().find(|known| known.mac == nic.config.mac) {
                nic.config.filter = known.filter.clone();
            }
            match (state(nic.place), nic.is_leaving) {
                (Some(DevicePlugState::Leaving), true) | (None, true) => {}
                (Some(_), true) => steps.push(Step::Release(nic.place)),
                (Some(DevicePlugState::Leaving), false) => steps.push(Step::Keep(nic.place)),
                (Some(_), false) => {}
                (None, false) => steps.push(Step::Plug(nic)),
            }
        }
        Self(steps)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the NICs to be plugged to the VM's spec and returns their MAC addresses.
    pub(crate) fn note_new(&self, vm: &mut Vm) -> Vec<MacAddress> {
        let plugged = self.0.iter().filter_map(|step| match step {
            Step::Plug(nic) => Some(nic),
            Step::Keep(_) | Step::Release(_) | Step::Pull(_) => None,
        });
        plugged.map(|nic| vm.add_nic(nic)).collect()
    }

    /// Returns the slots of the NICs that are removed without asking the guest.
    pub(crate) fn pulled(&self) -> impl Iterator<Item = DevicePosition> {
        let place =
            |step: &Step| if let Step::Pull(place) = step { Some(DevicePosition::Nic(*place)) } else { None };
        self.0.iter().filter_map(place)
    }

    /// Applies the planned NIC hot-plugs and hot-unplugs to the VM. May block, because the VM and its I/O gate can be
    /// busy.
    ///
    /// # Errors
    /// A NIC's tap has not been received, or the VMM fails to make a change.
    pub(crate) fn make(
        self,
        engine: &dyn Engine,
        gate: &SharedGate<dyn Engine>,
        taps: &TapInbox,
    ) -> Result<(), Refusal> {
        let failed = |error: EngineError| Refusal::Failed { action: "SetDevices", cause: error.to_string() };
        for step in self.0 {
            match step {
                Step::Keep(place) => engine.cancel_unplug(DevicePosition::Nic(place)).map_err(failed)?,
                Step::Release(place) => engine.request_unplug(DevicePosition::Nic(place)).map_err(failed)?,
                Step::Pull(place) => engine.force_unplug(DevicePosition::Nic(place)).map_err(failed)?,
                // An earlier request has already plugged this NIC.
                Step::Plug(nic) if is_plugged(engine, nic.place) => {}
                Step::Plug(nic) => {
                    let mac = nic.config.mac;
                    let missing = || Refusal::Invalid {
                        field: "nics",
                        problem: format!("the tap of {mac} has not been received"),
                    };
                    let tap = taps.take(mac).ok_or_else(missing)?;
                    engine.plug_nic(nic.place, nic.model, nic.config, tap).map_err(failed)?;
                    // Keep the VM's run gate locked, so that a lease expiry can't take the link down between checking
                    // its state and bringing it up.
                    let gate = lock(gate);
                    if gate.link() == LinkState::Up {
                        engine.set_link(LinkState::Up);
                    }
                }
            }
        }
        Ok(())
    }
}

fn is_plugged(engine: &dyn Engine, place: u8) -> bool {
    engine.plugged().iter().any(|(at, _)| *at == DevicePosition::Nic(place))
}

impl Vm {
    fn nics_with_slots(&self) -> Vec<(MacAddress, u8)> {
        let MachineBus::Pci(places) = &self.spec.bus else { return Vec::new() };
        self.spec.nics.iter().map(|nic| nic.mac).zip(places.nics.iter().copied()).collect()
    }

    /// Adds a NIC to the VM's spec, unless it is already there.
    fn add_nic(&mut self, nic: &DesiredNic) -> MacAddress {
        let mac = nic.config.mac;
        if self.spec.nics.iter().all(|nic| nic.mac != mac) {
            if let MachineBus::Pci(places) = &mut self.spec.bus {
                places.nics.push(nic.place);
            }
            self.spec.nics.push(nic.config.clone());
        }
        mac
    }

    /// Returns the MAC addresses of the NICs that are on the VM's bus.
    pub(crate) fn plugged_nics(&self) -> Vec<MacAddress> {
        let plugged = self.engine.clone().map(|engine| engine.plugged()).unwrap_or_default();
        let is_there = |place: u8| plugged.iter().any(|(at, _)| *at == DevicePosition::Nic(place));
        let present = self.nics_with_slots().into_iter().filter(|(_, place)| is_there(*place));
        present.map(|(mac, _)| mac).collect()
    }

    /// Updates the VM's spec by removing NICs that the guest has released. Keeps those in `coming`, which are about to
    /// be hot-plugged.
    pub(crate) fn forget_released_nics(&mut self, coming: &[MacAddress]) {
        let there = self.plugged_nics();
        let is_gone = |(mac, _): &(MacAddress, u8)| !there.contains(mac) && !coming.contains(mac);
        let gone: Vec<_> = self.nics_with_slots().into_iter().filter(is_gone).collect();
        for (mac, place) in gone {
            self.spec.nics.retain(|nic| nic.mac != mac);
            if let MachineBus::Pci(places) = &mut self.spec.bus {
                places.nics.retain(|other| *other != place);
            }
        }
    }
}
