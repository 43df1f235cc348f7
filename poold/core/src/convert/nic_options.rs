//! Applies a requested change to the address and the options of a NIC.

use crate::status::rejected;
use pool_state::{Rejection, rejection::NetworkRejection, spec::NicSpec};
use proto::{nic::Forward, traffic::parse_all, v1};
use tonic::Status;

fn invalid(problem: impl ToString) -> Status {
    rejected(&Rejection::from(NetworkRejection::BadOption { problem: problem.to_string() }))
}

pub fn change(nic: &mut NicSpec, change: &v1::NicChange) -> Result<(), Status> {
    let mut options =
        change.options.clone().filter(|_| change.fields.is_empty()).unwrap_or_else(|| (&nic.options).into());
    let given = change.options.clone().unwrap_or_default();
    for field in change.fields.iter().collect::<std::collections::BTreeSet<_>>() {
        options.copy_field(&given, field).map_err(invalid)?;
    }
    nic.options = options.parse().map_err(invalid)?;
    if !change.ip.is_empty() {
        let refusal = NetworkRejection::AddressUnavailable {
            address: format!("{:.64}", change.ip),
            cause: "it is no IPv4 address".to_owned(),
        };
        nic.ip = Some(change.ip.parse().map_err(|_| rejected(&Rejection::from(refusal)))?);
        nic.options.fixed_ip = true;
    }
    let forwards = &mut nic.options.forwards;
    for gone in parse_all::<Forward>(&change.remove_forwards).map_err(invalid)? {
        forwards.retain(|it| (it.protocol, it.public) != (gone.protocol, gone.public));
    }
    let mut added = parse_all::<Forward>(&change.add_forwards).map_err(invalid)?;
    added.retain(|it| !forwards.contains(it));
    forwards.extend(added);
    Ok(())
}
