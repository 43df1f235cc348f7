//! Makes the taps of VLAN trunks members of their VLANs, on bridges that filter VLANs.

use super::{link::Link, programs::batch};
use proto::traffic::NumberRange;
use std::{collections::BTreeMap, io};

/// The VLANs that were added, by the indexes of tap and bridge. None is removed, since the NIC drops other tags.
#[derive(Default)]
pub struct Trunks(BTreeMap<(u32, u32), Vec<NumberRange>>);

impl Trunks {
    pub fn apply(&mut self, tap: &str, vlans: &[NumberRange], links: &[Link]) -> io::Result<()> {
        self.0.retain(|(tap, _), _| links.iter().any(|link| link.index == *tap));
        let key = links.iter().find(|link| link.name == tap).and_then(|tap| Some((tap.index, tap.master?)));
        let Some(key) = key.filter(|key| links.iter().any(|link| link.index == key.1 && link.filters_vlans))
        else {
            return Ok(());
        };
        if self.0.get(&key).is_none_or(|known| known != vlans) {
            // VLAN 1 stays the port's untagged one.
            let tagged =
                vlans.iter().filter(|it| it.last > 1).map(|it| NumberRange { first: it.first.max(2), ..*it });
            batch(
                "bridge",
                &tagged.map(|ids| format!("vlan add dev {tap} vid {ids}\n")).collect::<String>(),
            )?;
            self.0.insert(key, vlans.to_vec());
        }
        Ok(())
    }
}
