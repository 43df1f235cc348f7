//! The calls of the JSON API: all methods of the descriptors that the access table does not reserve for hosts.

use crate::access::{Access, access_of};
use crate::descriptors::API;
use prost_reflect::MethodDescriptor;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use tonic::codegen::http::Uri;

/// Names of methods that only read, besides those that begin with `List`. A request without `meta` is no proof of that:
/// `Logout` has none.
const READS: [&str; 12] = [
    "Audit", "Explain", "Follow", "History", "Log", "Previous", "Provider", "Show", "Stats", "Watch",
    "Where", "WhoAmI",
];

/// A public method.
pub struct Call {
    /// The method's name and message types.
    pub method: MethodDescriptor,
    /// The method's path in gRPC.
    pub grpc_path: Uri,
    /// The authorization that the access layer requires.
    pub access: Access,
}

impl Call {
    /// Returns whether the call changes nothing, so that a query string can stand for its request.
    pub fn allows_get(&self) -> bool {
        let name = self.method.name();
        name.starts_with("List") || READS.contains(&name)
    }
}

/// Returns all calls by their HTTP path.
pub fn all() -> &'static BTreeMap<String, Call> {
    static CALLS: LazyLock<BTreeMap<String, Call>> = LazyLock::new(load);
    &CALLS
}

fn load() -> BTreeMap<String, Call> {
    let mut calls = BTreeMap::new();
    for service in API.services() {
        for method in service.methods() {
            let grpc_path = format!("/{}/{}", service.full_name(), method.name());
            let Some(access) = access_of(&grpc_path).filter(|access| *access != Access::Host) else {
                continue;
            };
            let grpc_path = grpc_path.parse().expect("protobuf names are valid in a path");
            calls.insert(
                format!("/api/v1/{}/{}", service.name(), method.name()),
                Call { method, grpc_path, access },
            );
        }
    }
    calls
}
