//! The gRPC service `CheckAgentService`: the parts of a host check that this host runs for the coordinating host.

use poold_core::{auth::require_host, clock::unix_ms, context::NodeContext, mtu};
use poold_host::check::{inspect, system};
use proto::v1::{
    ClockReading, InspectRequest, Inspection, KernelFile, MeasurePathsRequest, MeasuredPaths,
    ReadClockRequest, ReadKernelRequest, check_agent_service_server::CheckAgentService,
};
use std::net::SocketAddr;
use tonic::{Request, Response, Status};

/// Maximum number of UDP addresses that a host has besides its control address: storage and migration.
const UDP_ADDRESSES_MAX: usize = 2;

/// Implements `CheckAgentService`, which runs this host's part of a host check for the coordinating host.
pub struct CheckAgentApi {
    context: NodeContext,
}

impl CheckAgentApi {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

fn address(text: &str) -> Result<SocketAddr, Status> {
    text.parse()
        .map_err(|_| Status::invalid_argument(format!("`{text}` is not an address of the form IP:PORT")))
}

#[tonic::async_trait]
impl CheckAgentService for CheckAgentApi {
    async fn inspect(&self, request: Request<InspectRequest>) -> Result<Response<Inspection>, Status> {
        require_host(&request)?;
        Ok(Response::new(inspect::run(&self.context).await))
    }

    async fn read_clock(&self, request: Request<ReadClockRequest>) -> Result<Response<ClockReading>, Status> {
        require_host(&request)?;
        Ok(Response::new(ClockReading { unix_ms: unix_ms() }))
    }

    async fn measure_paths(
        &self,
        request: Request<MeasurePathsRequest>,
    ) -> Result<Response<MeasuredPaths>, Status> {
        require_host(&request)?;
        let MeasurePathsRequest { control, udp } = request.into_inner();
        let udp: Vec<_> =
            udp.iter().take(UDP_ADDRESSES_MAX).map(|text| address(text)).collect::<Result<_, _>>()?;
        let others = futures::future::join_all(udp.into_iter().map(mtu::measure));
        let (control, others) = tokio::join!(mtu::measure_control(address(&control)?), others);
        Ok(Response::new(MeasuredPaths { paths: std::iter::once(control).chain(others).collect() }))
    }

    async fn read_kernel(&self, request: Request<ReadKernelRequest>) -> Result<Response<KernelFile>, Status> {
        require_host(&request)?;
        let read = tokio::task::spawn_blocking(system::kernel).await;
        let read = read.map_err(|error| Status::internal(error.to_string()))?;
        read.map(Response::new).map_err(|error| Status::not_found(error.to_string()))
    }
}
