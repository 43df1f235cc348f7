//! Generated code of the protocols that the driver serves.

tonic::include_proto!("csi.v1");

pub mod registration {
    tonic::include_proto!("pluginregistration");
}

/// The result of a gRPC method.
pub type Reply<T> = tonic::Result<tonic::Response<T>>;
