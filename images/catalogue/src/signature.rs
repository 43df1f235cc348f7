//! Signature verification for checksum lists: `gpgv` checks the signature, and the catalogue pins the signing key's
//! fingerprint.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::future::Future;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Timeout for one run of `gpgv`.
const GPGV_TIMEOUT: Duration = Duration::from_secs(30);

/// Failure to verify the signature of a checksum list.
#[derive(Debug, thiserror::Error)]
pub enum SignatureError {
    /// `gpgv` can't be started.
    #[error("signatures are checked by gpgv, which can't be started: {0}; install the package gpgv")]
    NoGpgv(#[source] io::Error),
    /// The published key is not an OpenPGP key.
    #[error("the published key can't be read")]
    Key,
    /// The signature is invalid or was made with another key.
    #[error("the list of checksums is not signed with the key {fingerprint}: {said}")]
    Wrong { fingerprint: String, said: String },
    /// An error from the daemon, which verifies signatures on behalf of the sandboxed process.
    #[error("{problem}")]
    Outside { problem: String },
    /// An I/O error on the temporary files, or a timeout of `gpgv`.
    #[error("the signature can't be checked: {0}")]
    Io(#[from] io::Error),
}

/// A signed text, with the key that must have signed it.
#[derive(Debug, Clone)]
pub struct SignedText {
    pub text: Vec<u8>,
    /// The detached signature of `text`, or `None` if `text` contains its own signature.
    pub detached: Option<Vec<u8>>,
    /// The distributor's public key, as published.
    pub key: Vec<u8>,
    /// The fingerprint that the signing key must have.
    pub fingerprint: String,
}

/// Future of a signature verification.
pub type VerifyFuture<'a> = Pin<Box<dyn Future<Output = Result<Vec<u8>, SignatureError>> + Send + 'a>>;

/// Verifies OpenPGP signatures.
pub trait SignatureVerifier: Send + Sync {
    /// Verifies the signature and returns the part of the text that it covers.
    fn prove(&self, signed: SignedText) -> VerifyFuture<'_>;
}

/// Verifies signatures with the `gpgv` program.
#[derive(Debug, Clone, Copy)]
pub struct Gpgv;

impl SignatureVerifier for Gpgv {
    fn prove(&self, signed: SignedText) -> VerifyFuture<'_> {
        Box::pin(proved(signed))
    }
}

async fn proved(signed: SignedText) -> Result<Vec<u8>, SignatureError> {
    let SignedText { text, detached, key, fingerprint } = signed;
    let folder = tempfile::tempdir()?;
    let at = |name: &str| folder.path().join(name);
    std::fs::write(at("key"), dearmor(&key).ok_or(SignatureError::Key)?)?;
    std::fs::write(at("text"), &text)?;
    let mut gpgv = Command::new("gpgv");
    gpgv.env("LC_ALL", "C").arg("--homedir").arg(folder.path());
    gpgv.args(["--status-fd", "1", "--keyring"]).arg(at("key"));
    if let Some(signature) = &detached {
        std::fs::write(at("signature"), signature)?;
        gpgv.arg(at("signature")).arg(at("text"));
    } else {
        gpgv.arg("--output").arg(at("signed")).arg(at("text"));
    }
    let said = run(&mut gpgv, folder.path()).await?;
    if !said.out.lines().any(|line| is_valid(line, &fingerprint)) {
        return Err(SignatureError::Wrong { fingerprint, said: said.why() });
    }
    // With an inline signature, any text outside the signed block is unauthenticated and is dropped.
    if detached.is_some() { Ok(text) } else { Ok(std::fs::read(at("signed"))?) }
}

struct GpgvOutput {
    out: String,
    err: String,
}

impl GpgvOutput {
    /// Returns the last error message of `gpgv`.
    fn why(&self) -> String {
        let last = self.err.lines().rev().find(|line| !line.trim().is_empty());
        last.map_or_else(
            || "it has no signature".to_owned(),
            |line| line.trim_start_matches("gpgv: ").to_owned(),
        )
    }
}

async fn run(gpgv: &mut Command, folder: &Path) -> Result<GpgvOutput, SignatureError> {
    gpgv.current_dir(folder).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(GPGV_TIMEOUT, gpgv.output()).await;
    let output = output.map_err(|_late| io::Error::from(io::ErrorKind::TimedOut))?;
    let output = output.map_err(SignatureError::NoGpgv)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(GpgvOutput { out: text(&output.stdout), err: text(&output.stderr) })
}

/// Returns whether a status line is `[GNUPG:] VALIDSIG <signing key> … <primary key>` with the given primary key (see
/// GnuPG's doc/DETAILS).
fn is_valid(line: &str, fingerprint: &str) -> bool {
    let mut words = line.split_whitespace();
    words.next() == Some("[GNUPG:]")
        && words.next() == Some("VALIDSIG")
        && words.next_back() == Some(fingerprint)
}

/// Removes the ASCII armor (RFC 9580, 6.2) from a key, since `gpgv` reads only binary keys.
fn dearmor(key: &[u8]) -> Option<Vec<u8>> {
    const BEGIN: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";
    const END: &str = "-----END PGP PUBLIC KEY BLOCK-----";
    let Ok(text) = std::str::from_utf8(key) else { return Some(key.to_owned()) };
    let mut keys = Vec::new();
    let mut rest = text;
    while let Some((_, block)) = rest.split_once(BEGIN) {
        let (block, after) = block.split_once(END)?;
        // The armor headers end with an empty line. A line starting with `=` is the obsolete CRC.
        let lines = block.lines().map(str::trim).skip(1).skip_while(|line| !line.is_empty());
        let data: String = lines.filter(|line| !line.starts_with('=')).collect();
        keys.extend(STANDARD.decode(data).ok()?);
        rest = after;
    }
    (!keys.is_empty()).then_some(keys)
}
