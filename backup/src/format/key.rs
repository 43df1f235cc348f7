//! A repository's master key: encryption as `nonce | AES-256-CTR | Poly1305-AES`, and the key file.
//!
//! restic draws the master key at random. Here it is derived from the target's key, which has 256 random bits, and the
//! repository's path. So two processes that create a repository agree on it, and a lost key file loses no backup.

use super::documents::to_json;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, aead::AeadInPlace as _};
use backup_protocol::SecretText;
use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use ring::hmac;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

const NONCE_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// A random password needs no stretching, so the cost of scrypt is nominal.
const SCRYPT_LOG_N: u8 = 4;
const SCRYPT_R: u32 = 8;
/// The first byte of a compressed document. Other documents are plain JSON.
const COMPRESSED: u8 = 2;

/// The AES-256 key, followed by `k` and `r` of Poly1305-AES.
#[derive(Clone)]
pub struct Key([u8; 64]);

impl Key {
    /// Number of bytes that encryption adds.
    pub const OVERHEAD_BYTES: usize = NONCE_BYTES + TAG_BYTES;

    pub fn derive(password: &SecretText, repository: &str) -> Self {
        Self(expand(password.0.as_bytes(), &format!("poold master key of {repository}")))
    }

    /// Opens a key file that [`Self::to_file`] has written with this password.
    pub fn from_file(file: &[u8], password: &SecretText) -> Option<Self> {
        let bytes = |value: &Value| BASE64.decode(value.as_str()?).ok();
        let file: Value = serde_json::from_slice(file).ok()?;
        let key: Value =
            Self::wrapping(password, &bytes(&file["salt"])?).open_document(&bytes(&file["data"])?)?;
        let parts = [bytes(&key["encrypt"])?, bytes(&key["mac"]["k"])?, bytes(&key["mac"]["r"])?];
        parts.concat().try_into().ok().map(Self)
    }

    /// Returns the key file. It is always the same, so writing it again replaces a corrupt copy.
    pub fn to_file(&self, password: &SecretText) -> Vec<u8> {
        let [encrypt, k, r] = [0..32, 32..48, 48..64].map(|range| BASE64.encode(&self.0[range]));
        let plain = to_json(&json!({ "encrypt": encrypt, "mac": { "k": k, "r": r } }));
        let salt = expand(&self.0, "poold salt");
        // The salt depends on the message, so the wrapping key and the nonce are never used for another one.
        let data = Self::wrapping(password, &salt).seal_with(salt.as_chunks().0[0], &plain);
        to_json(&json!({
            "N": 1 << SCRYPT_LOG_N, "data": BASE64.encode(data), "kdf": "scrypt", "p": 1, "r": SCRYPT_R,
            "salt": BASE64.encode(salt), "username": "poold",
        }))
    }

    fn wrapping(password: &SecretText, salt: &[u8]) -> Self {
        let parameters = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, 1).expect("the parameters are valid");
        let mut key = [0; 64];
        scrypt::scrypt(password.0.as_bytes(), salt, &parameters, &mut key).expect("the length is valid");
        Self(key)
    }

    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        self.seal_with(rand::random(), plain)
    }

    fn seal_with(&self, mut nonce: [u8; NONCE_BYTES], plain: &[u8]) -> Vec<u8> {
        // The library counts blocks in 64 bits and restic in 128. They agree as long as there is no carry.
        nonce[8] &= 0x7f;
        let mut sealed = [&nonce, plain, &[0; TAG_BYTES]].concat();
        let (body, tag) = sealed[NONCE_BYTES..].split_at_mut(plain.len());
        let computed = self.cipher().encrypt_in_place_detached(&nonce.into(), &[], body);
        tag.copy_from_slice(&computed.expect("there is no associated data"));
        sealed
    }

    /// Decrypts a message, unless it is corrupt or has another key.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
        let mut plain = body.to_vec();
        self.cipher().decrypt_in_place_detached(nonce.into(), &[], &mut plain, tag.into()).ok()?;
        Some(plain)
    }

    /// Encodes a file that is not a pack.
    pub fn seal_document(&self, document: &impl Serialize) -> Vec<u8> {
        let json = to_json(document);
        match zstd::bulk::compress(&json, zstd::DEFAULT_COMPRESSION_LEVEL) {
            Ok(compressed) => self.seal(&[&[COMPRESSED], &compressed[..]].concat()),
            Err(_) => self.seal(&json),
        }
    }

    pub fn open_document<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        match &self.open(sealed)?[..] {
            [COMPRESSED, compressed @ ..] => serde_json::from_slice(&zstd::decode_all(compressed).ok()?).ok(),
            json => serde_json::from_slice(json).ok(),
        }
    }

    fn cipher(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(self.0[..].into())
    }
}

fn expand(secret: &[u8], purpose: &str) -> [u8; 64] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, secret), purpose.as_bytes());
    tag.as_ref().try_into().expect("SHA-512 yields 64 bytes")
}
