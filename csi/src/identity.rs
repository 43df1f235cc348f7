//! The driver's name, capabilities and health, and its registration with kubelet.

use crate::controller::Pool;
use crate::wire::registration::{self, Outcome, Plugin, registration_server::Registration};
use crate::wire::{self, Empty, PluginCapability, Reply, identity_server::Identity};
use tonic::{Code, Request, Response, Status};

const DRIVER_NAME: &str = "csi.poold";

/// Only the controller has a pool.
pub struct IdentityService(pub Option<Pool>);

#[tonic::async_trait]
impl Identity for IdentityService {
    async fn get_plugin_info(&self, _: Request<Empty>) -> Reply<wire::PluginInfo> {
        let vendor_version = env!("CARGO_PKG_VERSION").into();
        Ok(Response::new(wire::PluginInfo { name: DRIVER_NAME.into(), vendor_version }))
    }

    async fn get_plugin_capabilities(&self, _: Request<Empty>) -> Reply<wire::PluginCapabilities> {
        let controller = wire::PluginService { r#type: wire::plugin_service::Type::ControllerService.into() };
        let online = wire::Expansion { r#type: wire::expansion::Type::Online.into() };
        let capabilities = vec![
            PluginCapability { service: Some(controller), volume_expansion: None },
            PluginCapability { service: None, volume_expansion: Some(online) },
        ];
        Ok(Response::new(wire::PluginCapabilities { capabilities }))
    }

    async fn probe(&self, _: Request<Empty>) -> Reply<wire::Readiness> {
        let problem = match &self.0 {
            Some(pool) => pool.selector().await.err(),
            None => None,
        };
        if let Some(problem) = &problem {
            tracing::warn!(cause = problem.message(), "not ready");
            // An error would request a restart, which does not help while the pool is unreachable.
            if problem.code() != Code::Unavailable {
                return Err(Status::failed_precondition(problem.message()));
            }
        }
        Ok(Response::new(wire::Readiness { ready: Some(wire::Flag { value: problem.is_none() }) }))
    }
}

#[tonic::async_trait]
impl Registration for IdentityService {
    async fn get_info(&self, _: Request<registration::Empty>) -> Reply<Plugin> {
        let supported_versions = vec!["1.0.0".into()];
        Ok(Response::new(Plugin { r#type: "CSIPlugin".into(), name: DRIVER_NAME.into(), supported_versions }))
    }

    async fn notify_registration_status(&self, request: Request<Outcome>) -> Reply<registration::Empty> {
        let Outcome { plugin_registered, error } = request.into_inner();
        if !plugin_registered {
            // The restarted container creates a new socket, for which kubelet tries again.
            tracing::error!(cause = error, "kubelet has refused the driver");
            std::process::exit(1);
        }
        tracing::info!("registered with kubelet");
        Ok(Response::new(registration::Empty {}))
    }
}
