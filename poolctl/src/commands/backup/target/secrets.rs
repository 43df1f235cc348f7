//! Key files and S3 credentials files. No error quotes their content.

use crate::{
    config::{NewFile, line_of},
    failure::{Exit, Failure},
};
use proto::{
    backup::is_valid_key,
    files::{self, TEXT_BYTES_MAX},
    units::{name::trimmed, text},
    v1::S3Credentials,
};
use ring::rand::{SystemRandom, generate};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{collections::BTreeMap, io::Write as _, path::Path};
use toml::{Spanned, Value};

const CREDENTIALS_FORM: &str = "write the lines access_key_id = \"…\" and secret_access_key = \"…\", and optionally \
                                region = \"…\" and ca_file = \"…\"";

/// Generates a key, stores it durably in a new private file, and reads it back.
pub fn create_key(path: &Path) -> Result<String, Failure> {
    let object = format!("key file {}", path.display());
    if path.is_file() {
        return Err(Failure::local(object, "the file already exists").with_remedy(
            "choose another file, or open the target that has this key with --key instead of --key-out",
        ));
    }
    let random = generate::<[u8; 32]>(&SystemRandom::new());
    let random = random.map_err(|_| Failure::local(&object, "the system provides no random numbers"))?;
    let key: String = random.expose().iter().map(|byte| format!("{byte:02x}")).collect();
    let mut file = NewFile::create(path)?;
    writeln!(file, "{key}").and_then(|()| file.finish()).map_err(|error| Failure::local(&object, error))?;
    if read_key(path)? != key {
        return Err(
            Failure::local(object, "it differs from what was written").with_remedy("choose another disk")
        );
    }
    Ok(key)
}

/// Reads a key. Case and white space are ignored, since the key may have been typed from paper.
pub fn read_key(path: &Path) -> Result<String, Failure> {
    let object = format!("key file {}", path.display());
    let key: String = trimmed(&read(path, &object)?).to_ascii_lowercase().split_whitespace().collect();
    if !is_valid_key(&key) {
        return Err(bad_file(&object, "it must contain 64 hexadecimal digits and nothing else")
            .with_remedy("use the file that `poolctl backup target add --key-out` wrote"));
    }
    Ok(key)
}

/// Reads S3 credentials. A relative `ca_file` starts at the directory of the credentials file.
pub fn read_credentials(path: &Path) -> Result<S3Credentials, Failure> {
    let object = format!("credentials file {}", path.display());
    // Text that was copied from a web page may have no-break spaces.
    let text = read(path, &object)?.replace('\u{a0}', " ");
    let refuse = |cause: &str| bad_file(&object, cause).with_remedy(CREDENTIALS_FORM);
    let refuse_at = |offset, cause| refuse(&format!("line {} {cause}", line_of(&text, offset)));
    let settings: BTreeMap<Spanned<String>, Value> = toml::from_str(&text)
        .map_err(|error| refuse_at(error.span().map_or(0, |span| span.start), "is not valid TOML"))?;
    let (mut credentials, mut ca_file) = (S3Credentials::default(), String::new());
    for (name, value) in settings {
        let field = match name.get_ref().as_str() {
            "access_key_id" => &mut credentials.access_key_id,
            "secret_access_key" => &mut credentials.secret_access_key,
            "region" => &mut credentials.region,
            "ca_file" => &mut ca_file,
            _ => return Err(refuse_at(name.span().start, "has an unknown setting or section")),
        };
        let value = value.as_str().ok_or_else(|| refuse_at(name.span().start, "needs a value in quotes"))?;
        *field = trimmed(value).to_owned();
    }
    if credentials.access_key_id.is_empty() {
        return Err(refuse("access_key_id is missing"));
    }
    if credentials.secret_access_key.is_empty() {
        return Err(refuse("secret_access_key is missing"));
    }
    if !ca_file.is_empty() {
        credentials.ca_pem =
            read_certificates(&path.with_file_name(ca_file), &format!("ca_file of {object}"))?;
    }
    Ok(credentials)
}

fn read_certificates(path: &Path, object: &str) -> Result<String, Failure> {
    let pem = read(path, object)?;
    if CertificateDer::from_pem_slice(pem.as_bytes()).is_err() || pem.contains("PRIVATE KEY") {
        return Err(bad_file(object, "it must contain certificates in PEM format, and no private key")
            .with_remedy("`openssl x509 -in FILE` extracts the certificate"));
    }
    Ok(pem)
}

fn read(path: &Path, object: &str) -> Result<String, Failure> {
    let bytes = files::read(path, TEXT_BYTES_MAX).map_err(|error| Failure::local(object, error))?;
    let text = text::decode(bytes).map_err(|error| bad_file(object, &error.to_string()))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

fn bad_file(object: &str, cause: &str) -> Failure {
    Failure::new(Exit::Failed, "BAD_FILE", object, cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::MetadataExt as _};

    fn saved_on_windows(text: &str) -> [Vec<u8>; 2] {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()]
    }

    #[test]
    fn a_key_is_private_and_never_overwritten_and_survives_windows() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("nas.key");
        let key = create_key(&path).unwrap();
        assert_ne!(create_key(&dir.path().join("other.key")).unwrap(), key);
        assert_eq!(create_key(&path).unwrap_err().cause, "the file already exists");
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{key}\n"));
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        for bytes in saved_on_windows(&format!("{}\n{}\n", &key[..32], key[32..].to_uppercase())) {
            fs::write(&path, bytes).unwrap();
            assert_eq!(read_key(&path).unwrap(), key);
        }
        fs::write(&path, &key[1..]).unwrap();
        assert!(!format!("{:?}", read_key(&path).unwrap_err()).contains(&key[1..]));
    }

    #[test]
    fn credentials_from_windows_are_read_with_their_ca() {
        let dir = tempfile::tempdir().unwrap();
        let pem = rcgen::generate_simple_self_signed(["s3".to_owned()]).unwrap().cert.pem();
        fs::write(dir.path().join("ca.pem"), &pem).unwrap();
        let path = dir.path().join("s3.toml");
        for bytes in saved_on_windows("access_key_id = 'a'\nsecret_access_key = 'b '\nca_file = 'ca.pem'\n") {
            fs::write(&path, bytes).unwrap();
            let read = read_credentials(&path).unwrap();
            assert_eq!([read.access_key_id, read.secret_access_key, read.ca_pem], ["a", "b", &pem]);
        }
    }

    #[test]
    fn bad_credentials_are_located_but_not_quoted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (line, cause) in [
            ("secret_access_key = hunter2", "line 2 is not valid TOML"),
            ("secret_access_key = 12345", "line 2 needs a value in quotes"),
            ("hunter2 = ''", "line 2 has an unknown setting or section"),
            ("", "secret_access_key is missing"),
        ] {
            fs::write(&file, format!("access_key_id = 'a'\n{line}\n")).unwrap();
            assert_eq!(read_credentials(file.path()).unwrap_err().cause, cause);
        }
    }
}
