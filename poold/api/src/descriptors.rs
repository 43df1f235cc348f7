//! The API's descriptors, for code that handles messages by reflection.

use poold_core::calls::descriptors;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::sync::LazyLock;

pub(crate) static API: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let mut set = descriptors();
    // Source locations would take most of the memory.
    set.file.iter_mut().for_each(|file| file.source_code_info = None);
    DescriptorPool::from_file_descriptor_set(set).expect("the descriptors are our own")
});

/// Returns the method at a gRPC path, `/pool.v1.Service/Method`.
pub(crate) fn method_at(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    API.get_service_by_name(service)?.methods().find(|method| method.name() == name)
}
