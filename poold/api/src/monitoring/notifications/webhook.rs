//! Sends a notification by HTTP POST, in the format of its receiver.

use super::message::Message;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use percent_encoding::percent_decode_str;
use pool_http::{http_client, proxy::ProxySettings};
use pool_state::state::{Webhook, WebhookFormat};
use serde_json::{Value, json};
use url::{Position, Url};

/// Text in a chat message, before its closing line. ntfy turns a message of 4,096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 3_000;

/// Sends a message once. The error omits the response's body, in which servers often quote the URL.
pub(super) async fn send(
    proxy: &ProxySettings,
    webhook: &Webhook,
    ca_pem: &str,
    message: &Message,
) -> Result<(), String> {
    let request = request(webhook, message).ok_or("the URL or the token is not valid in an HTTP request")?;
    let status = http_client::send(proxy, ca_pem, request).await.map_err(|error| error.to_string())?.status();
    let advice = match status {
        _ if status.is_success() => return Ok(()),
        _ if status.is_redirection() => "; redirects are not followed, so use the final URL",
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "; check the token and the URL",
        StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND => "; check the URL and the format",
        _ => "",
    };
    Err(format!("the server responded with {status}{advice}"))
}

fn request(webhook: &Webhook, message: &Message) -> Option<Request<Vec<u8>>> {
    let url = Url::parse(&webhook.url.0).ok()?;
    let target = format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterQuery]);
    let mut request = Request::post(target).header("Idempotency-Key", &message.id);
    if !webhook.token.0.is_empty() {
        request = request.header(AUTHORIZATION, format!("Bearer {}", webhook.token.0));
    } else if url.authority().contains('@') {
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login: Vec<u8> = percent_decode_str(&login).collect();
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(login)));
    }
    let body = match webhook.format {
        WebhookFormat::Json => json!({
            "id": message.id, "pool": message.pool, "status": message.status(), "title": message.title(),
            "alerts": message.alerts,
        }),
        WebhookFormat::Slack => slack(message),
        WebhookFormat::Teams => teams(message),
        WebhookFormat::Ntfy => {
            // ntfy decodes headers by RFC 2047, so encoding the title keeps it literal.
            let request = request
                .header("X-Title", format!("=?UTF-8?B?{}?=", STANDARD.encode(message.title())))
                .header("X-Priority", if message.status() == "critical" { "high" } else { "default" })
                .header(CONTENT_TYPE, "text/plain; charset=utf-8");
            return request.body(message.lines(TEXT_BYTES_MAX).join("\n").into()).ok();
        }
    };
    request.header(CONTENT_TYPE, "application/json").body(body.to_string().into()).ok()
}

/// Slack reads `<…>` as a link or mention even where its formatting is off.
fn slack(message: &Message) -> Value {
    let text = format!("{}\n{}", message.title(), message.lines(TEXT_BYTES_MAX).join("\n"));
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    json!({ "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false })
}

/// Builds an Adaptive Card from text runs, because Teams reads a `TextBlock` as Markdown.
fn teams(message: &Message) -> Value {
    let color = match message.status() {
        "critical" => "Attention",
        "warning" => "Warning",
        _ => "Good",
    };
    let title = json!({ "type": "TextRun", "text": message.title(), "weight": "Bolder", "color": color });
    let lines =
        message.lines(TEXT_BYTES_MAX).into_iter().map(|line| json!({ "type": "TextRun", "text": line }));
    let blocks =
        std::iter::once(title).chain(lines).map(|run| json!({ "type": "RichTextBlock", "inlines": [run] }));
    json!({ "type": "message", "attachments": [{
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": {
            "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
            "type": "AdaptiveCard",
            "version": "1.2",
            "msteams": { "width": "full" },
            "body": Value::from_iter(blocks),
        },
    }]})
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::Alert;

    fn message(count: usize, text: &str) -> Message {
        let alert = Alert {
            alert: "vm-down".into(),
            severity: "critical".into(),
            object: text.into(),
            message: text.into(),
            ..Alert::default()
        };
        Message { id: "1@p".into(), pool: "lab".into(), alerts: vec![alert; count] }
    }

    #[test]
    fn text_from_users_becomes_no_mention_and_no_line() {
        let message = message(1, "<!channel>\r\nBcc: x");
        assert_eq!(message.title(), "[lab] CRITICAL vm-down (<!channel>  Bcc: x)");
        let text = slack(&message)["text"].as_str().unwrap().to_owned();
        assert!(!text.contains('<') && text.lines().count() == 3, "{text}");
    }

    #[test]
    fn a_storm_fits_one_chat_message_that_counts_the_rest() {
        let message = message(100, "vm web");
        assert_eq!(message.title(), "[lab] 100 alerts: 100 critical");
        let text = message.lines(TEXT_BYTES_MAX).join("\n");
        let rest = 100 - text.matches("CRITICAL").count();
        assert!(text.len() < 4_096 && text.contains(&format!("Not shown: {rest} vm-down")), "{text}");
    }
}
