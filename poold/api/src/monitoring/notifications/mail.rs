//! Sends a notification by SMTP.

use super::message::Message;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{SMTP_PORT, SUBMISSION_PORT, SUBMISSIONS_PORT};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use pool_http::http_client::TIMEOUT;
use pool_state::state::{Mail, MailSecurity};
use tonic::codegen::StdError;
use url::Url;

/// Parses `HOST[:PORT]`.
pub(super) fn host_and_port(server: &str) -> Option<(String, Option<u16>)> {
    let is_plain = server.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c));
    let url = Url::parse(&format!("smtp://{server}")).ok().filter(|url| is_plain && url.port() != Some(0))?;
    Some((url.host_str()?.trim_matches(['[', ']']).to_owned(), url.port()))
}

/// Sends a message once, to all recipients.
pub(super) async fn send(mail: &Mail, ca_pem: &str, message: &Message) -> Result<(), String> {
    let mut problem = match tokio::time::timeout(TIMEOUT, submit(mail, ca_pem, message)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {TIMEOUT:?}; check that the security setting suits the port"),
    };
    // A server may quote the command that it rejects.
    let (user, password) = (&mail.user, &mail.password.0);
    if !password.is_empty() {
        for secret in
            [&STANDARD.encode(format!("\0{user}\0{password}")), &STANDARD.encode(password), password]
        {
            problem = problem.replace(secret, "(hidden)");
        }
    }
    Err(format!("SMTP server {}: {problem}", mail.server))
}

async fn submit(mail: &Mail, ca_pem: &str, message: &Message) -> Result<(), StdError> {
    let mut letter = lettre::Message::builder()
        .from(mail.from.parse()?)
        .subject(message.title())
        .message_id(Some(format!("<{}>", message.id)))
        .header(ContentType::TEXT_PLAIN);
    for recipient in &mail.to {
        letter = letter.to(recipient.parse()?);
    }
    let letter = letter.body(message.lines(usize::MAX).join("\n\n"))?;
    let (host, port) = host_and_port(&mail.server).ok_or("the address is not valid")?;
    let mut tls = TlsParameters::builder(host.clone());
    if !ca_pem.trim().is_empty() {
        tls = tls.add_root_certificate(Certificate::from_pem(ca_pem.as_bytes())?);
    }
    let (tls, default_port) = match mail.security {
        MailSecurity::StartTls => (Tls::Required(tls.build()?), SUBMISSION_PORT),
        MailSecurity::Tls => (Tls::Wrapper(tls.build()?), SUBMISSIONS_PORT),
        MailSecurity::None => (Tls::None, SMTP_PORT),
    };
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host)
        .port(port.unwrap_or(default_port))
        .hello_name(ClientId::Domain(nix::unistd::gethostname()?.to_string_lossy().into_owned()))
        .tls(tls);
    if !mail.user.is_empty() {
        transport = transport.credentials(Credentials::new(mail.user.clone(), mail.password.0.clone()));
    }
    transport.build::<Tokio1Executor>().send(letter).await?;
    Ok(())
}
