//! Web session credentials, which every host can verify: the cookie and the failover pass.
//!
//! ```text
//!  cookie  ID.MAC(session, binding) set at login; sent only to that host
//!  pass    ID.END.MAC(session, end) held by the page, valid for minutes; another host exchanges it for a cookie
//! ```
//! Both are MACs under keys that every host derives from the pool state, and they are valid only while the session
//! exists. So only the session is stored, and any host can verify it locally. A CA rotation ends all sessions, since
//! the keys are derived from the CA key.
//!
//! Browsers send a cookie to every port of its host (RFC 6265, 8.5). So the page keeps a random *binding* in its own
//! storage, which is separate for each port, and sends it in a header. The cookie is valid only with the binding that
//! was sent at login. Non-browser clients may omit the binding.

use crate::auth::{Bearer, Principal};
use blake3::Hash;
use pool_state::PoolState;
use pool_state::state::{AccessToken, Role};
use proto::TokenId;
use tonic::codegen::http::{HeaderMap, HeaderValue, header};

/// Name of the session cookie. With the `__Host-` prefix, browsers accept it only over TLS and send it to no other
/// host.
pub const COOKIE: &str = "__Host-pool-session";

/// Request header that carries the session's binding: a random value from the page's storage, without which the session
/// cookie is invalid.
pub const BINDING_HEADER: &str = "pool-session-binding";

/// Lifetime in milliseconds of a failover pass, with which the web console continues its session on another host. The
/// console gets a new pass every minute.
pub const PASS_MS: u64 = 3 * 60_000;

fn mac(state: &PoolState, purpose: &str, session: &AccessToken, ends_ms: u64, binding: &[u8]) -> Hash {
    let key = blake3::derive_key(purpose, state.settings.ca_key_pem.as_bytes());
    let mut hasher = blake3::Hasher::new_keyed(&key);
    hasher.update(&session.id.0.to_le_bytes()).update(&session.secret_hash).update(&ends_ms.to_le_bytes());
    hasher.update(binding).finalize()
}

fn cookie_mac(state: &PoolState, session: &AccessToken, request: &HeaderMap) -> Hash {
    let binding = request.get(BINDING_HEADER).map_or(&[][..], HeaderValue::as_bytes);
    mac(state, "pool 2026 session cookie", session, 0, binding)
}

fn pass_mac(state: &PoolState, session: &AccessToken, ends_ms: u64) -> Hash {
    mac(state, "pool 2026 session pass", session, ends_ms, &[])
}

/// Builds a session's `set-cookie` value. The cookie is valid only with the `pool-session-binding` header that the
/// login request carried.
#[must_use]
pub fn set_cookie(state: &PoolState, session: &AccessToken, request: &HeaderMap) -> String {
    let value = format!("{:x}.{}", session.id.0, cookie_mac(state, session, request).to_hex());
    // Let the browser drop the cookie at the end of the session's maximum lifetime.
    let seconds =
        session.session_ends_ms.map_or(0, |ends_ms| ends_ms.saturating_sub(session.created_ms) / 1000);
    format!("{COOKIE}={value}; Path=/; Secure; HttpOnly; SameSite=Strict; Max-Age={seconds}")
}

/// Returns the `set-cookie` value that deletes the session cookie.
#[must_use]
pub fn clear_cookie() -> String {
    format!("{COOKIE}=; Path=/; Secure; HttpOnly; SameSite=Strict; Max-Age=0")
}

/// Looks up an unexpired session by ID.
fn session(state: &PoolState, id: u64, now_ms: u64) -> Option<&AccessToken> {
    state.access_tokens.get(&TokenId(id)).filter(|it| it.is_session() && now_ms < it.expires_ms)
}

/// Returns whether a request carries a session cookie, valid or not.
#[must_use]
pub fn has_cookie(headers: &HeaderMap) -> bool {
    cookies(headers).next().is_some()
}

/// Returns the values of all session cookies. Over HTTP/2, browsers send each cookie in a separate header.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(header::COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split(';'))
        .filter_map(|one| one.trim().strip_prefix(COOKIE)?.strip_prefix('='))
}

/// Returns the session that a request's cookie authenticates. Only same-origin requests qualify: cookies ignore ports,
/// so a page served by another program on the same machine could cause them to be sent.
#[must_use]
pub fn session_in<'s>(headers: &HeaderMap, state: &'s PoolState, now_ms: u64) -> Option<&'s AccessToken> {
    if headers.get("sec-fetch-site").is_none_or(|site| site != "same-origin") {
        return None;
    }
    cookies(headers).find_map(|value| {
        let (id, given) = value.split_once('.')?;
        let session = session(state, u64::from_str_radix(id, 16).ok()?, now_ms)?;
        // Compare the cookie's MAC as a `blake3::Hash`, whose `==` runs in constant time.
        (Hash::from_hex(given).ok()? == cookie_mac(state, session, headers)).then_some(session)
    })
}

/// Returns the principal and effective role of a session.
#[must_use]
pub fn bearer_of(state: &PoolState, session: &AccessToken) -> Option<Bearer> {
    let role: Role = state.user(&session.user).ok()?.role?;
    let principal = Principal::Token { user: session.user.clone(), token: session.id };
    Some(Bearer { principal, role: role.min(session.role) })
}

/// Creates a short-lived failover token, with which the web console can continue its session on another host.
#[must_use]
pub fn pass_of(state: &PoolState, session: &AccessToken, now_ms: u64) -> String {
    let ends_ms = now_ms.saturating_add(PASS_MS);
    format!("{:x}.{ends_ms:x}.{}", session.id.0, pass_mac(state, session, ends_ms).to_hex())
}

/// Returns the session that a failover pass belongs to, or `None` if the pass is malformed, forged or expired.
#[must_use]
pub fn session_of_pass<'s>(state: &'s PoolState, pass: &str, now_ms: u64) -> Option<&'s AccessToken> {
    let mut parts = pass.split('.');
    let (id, ends_ms, given) = (parts.next()?, parts.next()?, parts.next()?);
    let ends_ms = u64::from_str_radix(ends_ms, 16).ok().filter(|ends_ms| now_ms < *ends_ms)?;
    let session = session(state, u64::from_str_radix(id, 16).ok()?, now_ms)?;
    (Hash::from_hex(given).ok()? == pass_mac(state, session, ends_ms)).then_some(session)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> PoolState {
        let mut state = PoolState::default();
        state.settings.ca_key_pem = "key".to_owned();
        let session = |id: u64, session_ends_ms| AccessToken {
            id: TokenId(id),
            user: "admin".to_owned(),
            role: Role::Operator,
            secret_hash: [7; 32],
            created_ms: 0,
            expires_ms: 1_000,
            session_ends_ms,
            restricted: false,
            confirmation: None,
            scope: [].into(),
        };
        state.access_tokens.insert(TokenId(31), session(31, Some(5_000)));
        state.access_tokens.insert(TokenId(32), session(32, None));
        state
    }

    fn request(cookies: &[&str], site: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("sec-fetch-site", HeaderValue::from_str(site).unwrap());
        for cookie in cookies {
            headers.append(header::COOKIE, HeaderValue::from_str(cookie).unwrap());
        }
        headers
    }

    #[test]
    fn a_cookie_counts_for_pages_of_its_host_while_the_session_does() {
        let state = state();
        let session = state.access_tokens.get(&TokenId(31)).unwrap();
        let set = set_cookie(&state, session, &HeaderMap::new());
        assert!(set.contains("; Secure; HttpOnly; SameSite=Strict; Max-Age=5"), "{set}");
        let cookie = set.split(';').next().unwrap();
        let found = |headers: &HeaderMap, now_ms| session_in(headers, &state, now_ms).map(|it| it.id.0);
        let own = request(&["theme=dark", cookie], "same-origin");
        assert_eq!((found(&own, 999), found(&own, 1_000)), (Some(31), None));
        for site in ["cross-site", "same-site", "none"] {
            assert_eq!(found(&request(&[cookie], site), 1), None, "{site}");
        }
        // Forged cookies: with the ID of an access token, with an unknown ID, and malformed ones.
        let (_, mac) = cookie.split_once('.').unwrap();
        for forged in
            [format!("{COOKIE}=20.{mac}"), format!("{COOKIE}=21.{mac}"), format!("{COOKIE}=x"), "x".into()]
        {
            assert_eq!(found(&request(&[&forged], "same-origin"), 1), None, "{forged}");
        }
        assert_eq!(
            bearer_of(&state, session).unwrap().role,
            Role::Operator,
            "at most what it was opened with"
        );
    }

    #[test]
    fn a_cookie_that_reached_another_port_is_useless_without_its_binding() {
        let state = state();
        let bound = |mut headers: HeaderMap, binding: &'static str| {
            headers.insert(BINDING_HEADER, HeaderValue::from_static(binding));
            headers
        };
        let session = state.access_tokens.get(&TokenId(31)).unwrap();
        let set = set_cookie(&state, session, &bound(HeaderMap::new(), "of the page"));
        let stolen = request(&[set.split(';').next().unwrap()], "same-origin");
        assert!(session_in(&stolen, &state, 1).is_none());
        assert!(session_in(&bound(stolen.clone(), "guessed"), &state, 1).is_none());
        assert!(session_in(&bound(stolen, "of the page"), &state, 1).is_some());
    }

    #[test]
    fn a_pass_is_good_for_minutes_and_is_no_cookie() {
        let mut state = state();
        let session =
            AccessToken { expires_ms: u64::MAX, ..state.access_tokens.get(&TokenId(31)).unwrap().clone() };
        state.access_tokens.insert(session.id, session.clone());
        let pass = pass_of(&state, &session, 100);
        let of = |pass: &str, now_ms| session_of_pass(&state, pass, now_ms).map(|it| it.id.0);
        assert_eq!(
            (of(&pass, 100), of(&pass, 99 + PASS_MS), of(&pass, 100 + PASS_MS)),
            (Some(31), Some(31), None)
        );
        let longer = pass.replacen(&format!("{:x}", 100 + PASS_MS), "ffffffffff", 1);
        assert_eq!((of(&longer, 100), of("", 1), of("1f.ff", 1)), (None, None, None));
        let (id, mac) = (pass.split('.').next().unwrap(), pass.rsplit('.').next().unwrap());
        let cookie = format!("{COOKIE}={id}.{mac}");
        assert!(session_in(&request(&[&cookie], "same-origin"), &state, 100).is_none());
    }
}
