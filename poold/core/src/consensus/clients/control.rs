//! Opens the connections for Raft and leases.
//!
//! Their TLS is set up here, because tonic can't offer the [protocol](control::PROTOCOL) by which the other host knows them.

use super::{ClientError, HANDSHAKE_TIMEOUT, HostClients, with_keepalive};
use crate::consensus::relay;
use crate::control;
use crate::identity::{HostIdentity, host_domain};
use hyper_util::rt::TokioIo;
use proto::HostId;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use std::{error::Error, io, sync::Arc};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

impl HostClients {
    /// Returns a channel whose tasks run on the control runtime. With `may_relay`, it goes through another host while the
    /// direct path is broken.
    pub(super) fn connect_control(
        &self,
        host: HostId,
        address: &str,
        identity: &HostIdentity,
        may_relay: bool,
    ) -> Result<Channel, ClientError> {
        let bad = |cause: &dyn Error| ClientError::BadAddress {
            host,
            address: address.to_owned(),
            cause: cause.to_string(),
        };
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| bad(&error))?;
        let name = ServerName::try_from(host_domain(host)).map_err(|error| bad(&error))?;
        let tls = TlsConnector::from(Arc::new(client_config(identity).map_err(|error| bad(&*error))?));
        let (shared, address) = (Arc::downgrade(&self.shared), address.to_owned());
        let connector = tower::service_fn(move |_| {
            let clients = shared.upgrade().filter(|_| may_relay).map(|shared| Self { shared });
            let relays = move || clients.map_or_else(Vec::new, |clients| clients.relays_to(host));
            let (tls, name, address) = (tls.clone(), name.clone(), address.clone());
            async move {
                let stream = relay::connect(host, &address, relays).await?;
                let secured = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.connect(name, stream)).await??;
                io::Result::Ok(TokioIo::new(secured))
            }
        });
        let runtime = control::runtime();
        let _entered = runtime.enter();
        Ok(with_keepalive(endpoint).connect_with_connector_lazy(connector))
    }
}

fn client_config(identity: &HostIdentity) -> Result<ClientConfig, Box<dyn Error>> {
    let certificates =
        |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&identity.ca_pem)?);
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
    let mut config = ClientConfig::builder_with_provider(pool_http::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(&identity.cert_pem)?, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), control::PROTOCOL.to_vec()];
    Ok(config)
}
