//! Converts a channel's settings from and to the API. No error quotes a value, which may be a misplaced secret.

use super::mail::host_and_port;
use lettre::message::Mailbox;
use pool_state::state::{
    Channel, ChannelSettings, ChannelTransport, Mail, MailSecurity, Webhook, WebhookFormat,
};
use prost::Message as _;
use proto::backup::SecretText;
use proto::v1::{MailSpec, NotificationChannel, NotificationChannelSpec, WebhookSpec};
use url::Url;

/// Size of all settings of a channel, enough for a chain of CAs.
const SPEC_BYTES_MAX: usize = 32 << 10;
/// The number of recipients that every SMTP server must accept.
const RECIPIENTS_MAX: usize = 100;

// The first word of each table is the default.
const FORMATS: [(&str, WebhookFormat); 4] = [
    ("json", WebhookFormat::Json),
    ("slack", WebhookFormat::Slack),
    ("teams", WebhookFormat::Teams),
    ("ntfy", WebhookFormat::Ntfy),
];
const SECURITIES: [(&str, MailSecurity); 3] =
    [("starttls", MailSecurity::StartTls), ("tls", MailSecurity::Tls), ("none", MailSecurity::None)];
const CRITICAL_ONLY: [(&str, bool); 2] = [("warning", false), ("critical", true)];

/// The cause and the remedy of an invalid setting.
pub(super) struct Invalid(pub &'static str, pub &'static str);

fn value_of<T: Copy>(table: &[(&str, T)], text: &str) -> Option<T> {
    table.iter().find(|(word, _)| text.is_empty() || *word == text).map(|(_, value)| *value)
}

fn word_of<T: PartialEq>(table: &[(&str, T)], value: &T) -> String {
    table.iter().find(|(_, other)| other == value).map_or("", |(word, _)| word).to_owned()
}

/// Validates settings. Empty secrets are taken from `old` only for the same server, so that they can't be sent elsewhere.
pub(super) fn parse(
    spec: NotificationChannelSpec,
    old: Option<&ChannelTransport>,
) -> Result<ChannelSettings, Invalid> {
    if spec.encoded_len() > SPEC_BYTES_MAX {
        return Err(Invalid(
            "the settings exceed 32 KiB",
            "give only the server's own CA, and check the other values",
        ));
    }
    let transport = match (spec.webhook, spec.mail) {
        (Some(spec), None) => ChannelTransport::Webhook(webhook(spec, old)?),
        (None, Some(spec)) => ChannelTransport::Mail(mail(spec, old)?),
        _ => {
            return Err(Invalid(
                "a channel has one destination",
                "give either a webhook URL or an SMTP server",
            ));
        }
    };
    let is_critical_only = value_of(&CRITICAL_ONLY, &spec.severity)
        .ok_or(Invalid("the severity is unknown", "use warning or critical"))?;
    pool_http::tls::check_ca(&spec.ca_pem)
        .map_err(|_| Invalid("the CA is not valid", "give certificates in PEM format, and no private key"))?;
    Ok(ChannelSettings { transport, is_critical_only, ca_pem: spec.ca_pem })
}

/// Returns the scheme, host and port of a valid webhook URL.
fn origin(text: &str) -> Option<String> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    (!text.contains(char::is_whitespace)).then(|| url.origin().ascii_serialization())
}

fn webhook(spec: WebhookSpec, old: Option<&ChannelTransport>) -> Result<Webhook, Invalid> {
    let (mut url, mut token) = (spec.url.trim(), spec.token.trim());
    if let Some(ChannelTransport::Webhook(old)) = old {
        if url.is_empty() {
            url = &old.url.0;
        }
        if token.is_empty() && origin(url) == origin(&old.url.0) {
            token = &old.token.0;
        }
    }
    origin(url).ok_or(Invalid(
        "the webhook URL is missing or not valid",
        "give one URL that starts with https:// or http://",
    ))?;
    if !token.chars().all(|c| c.is_ascii_graphic()) {
        return Err(Invalid(
            "the token has spaces or special characters",
            "give only the token, without `Bearer`",
        ));
    }
    let format = value_of(&FORMATS, &spec.format)
        .ok_or(Invalid("the format is unknown", "use json, slack, teams or ntfy"))?;
    Ok(Webhook { url: SecretText(url.to_owned()), token: SecretText(token.to_owned()), format })
}

fn mail(spec: MailSpec, old: Option<&ChannelTransport>) -> Result<Mail, Invalid> {
    let MailSpec { server, security, user, mut password, from, to } = spec;
    host_and_port(&server)
        .ok_or(Invalid("the SMTP server is missing or not valid", "write HOST or HOST:PORT"))?;
    let security = value_of(&SECURITIES, &security)
        .ok_or(Invalid("the security setting is unknown", "use starttls, tls or none"))?;
    if let Some(ChannelTransport::Mail(old)) = old
        && password.is_empty()
        && !user.is_empty()
        && old.server == server
    {
        password.clone_from(&old.password.0);
    }
    if user.is_empty() != password.is_empty() {
        return Err(Invalid(
            "a login needs a user and a password",
            "give both, also after changing the server",
        ));
    }
    if user.contains(char::is_control) || password.contains(char::is_control) {
        return Err(Invalid("the user or the password has control characters", "give one line for each"));
    }
    if security == MailSecurity::None && !user.is_empty() {
        return Err(Invalid("the password would be sent unencrypted", "use starttls or tls, or no login"));
    }
    let is_address = |text: &String| !text.contains(char::is_control) && text.parse::<Mailbox>().is_ok();
    if !is_address(&from) {
        return Err(Invalid(
            "the sender is missing or not valid",
            "give an address such as pool@example.org",
        ));
    }
    if !(1..=RECIPIENTS_MAX).contains(&to.len()) || !to.iter().all(is_address) {
        return Err(Invalid(
            "the recipients are missing or not valid",
            "give 1 to 100 addresses such as ops@example.org",
        ));
    }
    Ok(Mail { server, security, user, password: SecretText(password), from, to })
}

/// Builds the API message for a channel, without its secrets.
pub(super) fn view(channel: &Channel) -> NotificationChannel {
    let ChannelSettings { transport, is_critical_only, ca_pem } = channel.settings.clone();
    let severity = word_of(&CRITICAL_ONLY, &is_critical_only);
    let (destination, webhook, mail) = match transport {
        ChannelTransport::Webhook(Webhook { url, format, .. }) => {
            let spec = WebhookSpec { format: word_of(&FORMATS, &format), ..WebhookSpec::default() };
            (origin(&url.0).unwrap_or_default(), Some(spec), None)
        }
        ChannelTransport::Mail(Mail { server, security, user, from, to, .. }) => {
            let security = word_of(&SECURITIES, &security);
            (
                to.join(", "),
                None,
                Some(MailSpec { server, security, user, password: String::new(), from, to }),
            )
        }
    };
    NotificationChannel {
        name: channel.name.clone(),
        spec: Some(NotificationChannelSpec { webhook, mail, severity, ca_pem }),
        destination,
        sent_ms: channel.sent_ms,
        problem: channel.problem.clone().unwrap_or_default(),
    }
}
