//! Password hashing (Argon2id) and verification of second-factor codes (TOTP).

use argon2::{Argon2, PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use proto::limits::api::PASSWORD_CHARS_MAX;
use ring::hmac;
use std::sync::LazyLock;
use tokio::sync::Semaphore;

/// Maximum length of a password in bytes; a UTF-8 character has at most four.
pub const PASSWORD_BYTES_MAX: usize = 4 * PASSWORD_CHARS_MAX;

/// Limits concurrent password hashes. Each takes 19 MiB and about 30 ms, which unauthenticated clients must not be able
/// to multiply.
static HASHING: Semaphore = Semaphore::const_new(2);

/// Dummy hash verified for users without a password, so that timing doesn't reveal which users have one.
static DUMMY_HASH: LazyLock<String> =
    LazyLock::new(|| hash_now("a password that nobody has", [0; 16]).unwrap_or_default());

/// Length of a TOTP time step in seconds.
const STEP_S: u64 = 30;

/// Number of TOTP time steps before and after the current one whose codes are also accepted, to allow for clock skew
/// and slow typing.
const STEPS_AROUND: u64 = 1;

fn hash_now(password: &str, salt: [u8; 16]) -> Result<String, argon2::password_hash::Error> {
    Ok(Argon2::default().hash_password_with_salt(password.as_bytes(), &salt)?.to_string())
}

/// Runs a password hash on the blocking pool, at most two at a time.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let place = HASHING.acquire().await.ok()?;
    // Move the semaphore permit into the blocking task, so that it stays held while the hash runs, even if the caller
    // is cancelled.
    let kept = move || {
        let done = work();
        drop(place);
        done
    };
    tokio::task::spawn_blocking(kept).await.ok()
}

/// Hashes a password to a string of the form `$argon2id$…`. Returns `None` if hashing fails.
pub async fn hash(password: String, salt: [u8; 16]) -> Option<String> {
    run_blocking(move || hash_now(&password, salt).ok()).await?
}

/// Returns whether a password matches the hash. No password matches if `hash` is `None`.
pub async fn verify_password(password: String, hash: Option<String>) -> bool {
    let compared = run_blocking(move || {
        let known = hash.as_deref().unwrap_or(&DUMMY_HASH);
        let fits = PasswordHash::new(known)
            .is_ok_and(|known| Argon2::default().verify_password(password.as_bytes(), &known).is_ok());
        fits && hash.is_some()
    });
    compared.await.unwrap_or(false)
}

/// Returns the 30-second time step that a TOTP code belongs to, or `None` if the code is wrong at this Unix time. Codes
/// have 6 digits (RFC 6238, SHA-1).
#[must_use]
pub fn step_of_code(secret: &[u8], code: &str, now_s: u64) -> Option<u64> {
    let code: u32 = Some(code.trim()).filter(|code| code.len() == 6)?.parse().ok()?;
    let present = now_s / STEP_S;
    (present.saturating_sub(STEPS_AROUND)..=present + STEPS_AROUND)
        .find(|step| code_of(secret, *step) == code)
}

fn code_of(secret: &[u8], step: u64) -> u32 {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    let tag = hmac::sign(&key, &step.to_be_bytes());
    let tag = tag.as_ref();
    // Dynamic truncation (RFC 4226): the last four bits of the HMAC give the offset of a 4-byte number, which always
    // lies within its 20 bytes.
    let start = usize::from(tag[tag.len() - 1] & 0xf);
    let number = tag[start..start + 4].iter().fold(0_u32, |number, byte| (number << 8) | u32::from(*byte));
    (number & 0x7fff_ffff) % 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_the_standard_and_count_for_a_moment() {
        let secret = b"12345678901234567890";
        // Test vectors from RFC 6238, appendix B, reduced to their last six digits.
        for (now_s, code) in [(59, "287082"), (1_111_111_109, "081804"), (20_000_000_000, "353130")] {
            assert_eq!(step_of_code(secret, code, now_s), Some(now_s / 30));
            assert_eq!(step_of_code(secret, code, now_s + 30), Some(now_s / 30));
            assert_eq!(step_of_code(secret, code, now_s + 60), None);
        }
        for wrong in ["", "28708", "0287082", "abcdef"] {
            assert_eq!(step_of_code(secret, wrong, 59), None);
        }
    }

    #[tokio::test]
    async fn work_whose_caller_has_gone_still_has_its_place() {
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let (begin, begun) = tokio::sync::oneshot::channel();
        let caller = tokio::spawn(run_blocking(move || {
            begin.send(HASHING.available_permits()).unwrap();
            ended.recv().unwrap_err();
        }));
        let free = begun.await.unwrap();
        caller.abort();
        assert!(caller.await.unwrap_err().is_cancelled());
        // Other tests also take password hashing permits, so check only that the blocking work still holds its permit.
        assert!(free < 2 && HASHING.available_permits() < 2);
        drop(end);
    }

    #[tokio::test]
    async fn a_password_fits_its_own_hash_and_nobody_has_none() {
        let known = hash("correct horse".to_owned(), [1; 16]).await.unwrap();
        assert!(known.starts_with("$argon2id$"));
        assert!(verify_password("correct horse".to_owned(), Some(known.clone())).await);
        assert!(!verify_password("correct horsf".to_owned(), Some(known)).await);
        assert!(!verify_password("a password that nobody has".to_owned(), None).await);
        assert!(!verify_password(String::new(), Some("garbage".to_owned())).await);
    }
}
