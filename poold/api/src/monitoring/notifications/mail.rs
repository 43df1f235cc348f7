//! Sends a notification by SMTP.

use super::message::{Message, Undelivered};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use lettre::address::Envelope;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::response::Category;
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

/// Sends a message once, to all recipients that the server accepts.
pub(super) async fn send(mail: &Mail, ca_pem: &str, message: &Message) -> Result<(), Undelivered> {
    let mut is_partial = false;
    let mut problem = match tokio::time::timeout(TIMEOUT, submit(mail, ca_pem, message, &mut is_partial))
        .await
    {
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
    Err(Undelivered { problem: format!("SMTP server {}: {problem}", mail.server), is_partial })
}

async fn submit(mail: &Mail, ca_pem: &str, message: &Message, is_partial: &mut bool) -> Result<(), StdError> {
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
    let (transport, all, text) = (transport.build::<Tokio1Executor>(), letter.envelope(), letter.formatted());
    match transport.send_raw(all, &text).await {
        // lettre gives up at the first refused recipient, and does not name it. Category 3 concerns the login.
        Err(error) if error.status().is_some_and(|code| code.category != Category::Unspecified3) => {}
        sent => return Ok(sent.map(drop)?),
    }
    let mut refusals = Vec::new();
    for recipient in all.to() {
        match transport.send_raw(&Envelope::new(all.from().cloned(), vec![recipient.clone()])?, &text).await {
            Ok(_) => *is_partial = true,
            Err(error) => refusals.push(format!("not delivered to {recipient}: {error}")),
        }
    }
    if refusals.is_empty() { Ok(()) } else { Err(refusals.join("; ").into()) }
}
