//! Makes API calls as a browser does: with a cookie and its binding, and without a certificate.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use prost::Message;
use proto::v1::{CreateJoinTokenRequest, ErrorDetail, User};
use tests::Pool;
use tokio::runtime::{Builder, Runtime};
use tonic::client::Grpc;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

pub struct Browser {
    endpoint: Endpoint,
    runtime: Runtime,
    binding: &'static str,
    pub cookie: String,
}

impl Browser {
    pub fn new(pool: &Pool, host: usize, binding: &'static str) -> Result<Self> {
        let config: toml::Table = std::fs::read_to_string(pool.admin_config())?.parse()?;
        let ca = Certificate::from_pem(config["ca_pem"].as_str().context("a CA")?);
        let tls = ClientTlsConfig::new().ca_certificate(ca).domain_name("poold.pool");
        let endpoint =
            Endpoint::from_shared(format!("https://{}", pool.host(host).address()))?.tls_config(tls)?;
        Ok(Self {
            endpoint,
            runtime: Builder::new_current_thread().enable_all().build()?,
            binding,
            cookie: String::new(),
        })
    }

    /// Returns the first response of a call. An error's text is `REASON: message`.
    pub fn call<T: Message + Default + 'static>(
        &mut self,
        method: &str,
        message: impl Message + 'static,
    ) -> Result<T> {
        let mut request = Request::new(message);
        let headers = [
            ("sec-fetch-site", "same-origin"),
            ("pool-session-binding", self.binding),
            ("cookie", &self.cookie),
        ];
        for (name, value) in headers {
            request.metadata_mut().insert(name, value.parse()?);
        }
        let describe = |status: Status| {
            anyhow!(
                "{}: {}",
                ErrorDetail::decode(status.details()).unwrap_or_default().reason,
                status.message()
            )
        };
        self.runtime.block_on(async {
            let mut client = Grpc::new(self.endpoint.connect().await?);
            client.ready().await?;
            let path = format!("/pool.v1.{method}").parse()?;
            let response =
                client.server_streaming(request, path, ProstCodec::default()).await.map_err(describe)?;
            if let Some(cookie) = response.metadata().get("set-cookie") {
                self.cookie = cookie.to_str()?.split(';').next().unwrap_or_default().to_owned();
            }
            response.into_inner().message().await.map_err(describe)?.context("a response")
        })
    }

    pub fn who(&mut self) -> Result<User> {
        self.call("UserService/WhoAmI", ())
    }

    /// Makes a call that grants lasting access.
    pub fn grant(&mut self) -> Result<()> {
        self.call("HostService/CreateJoinToken", CreateJoinTokenRequest { meta: None, ttl_seconds: 3600 })
    }
}

pub fn fails<T>(result: Result<T>, text: &str) -> Result<()> {
    let Err(error) = result else { bail!("succeeded, but should fail with {text}") };
    ensure!(format!("{error:#}").contains(text), "should fail with {text}: {error:#}");
    Ok(())
}

/// Runs `poolctl` with space-separated arguments, and returns its output.
pub fn poolctl(pool: &Pool, line: &str) -> Result<String> {
    Ok(pool.poolctl(&line.split(' ').collect::<Vec<_>>())?.ok()?.stdout)
}
