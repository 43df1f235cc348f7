//! A host's TLS identity on disk: `identity/{key,cert,ca}.pem`, readable only by root.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Error from reading or writing an identity file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct IdentityError {
    /// Path of the identity file.
    pub path: PathBuf,
    #[source]
    pub source: io::Error,
}

/// A host's certificate chain, private key and trusted CAs.
#[derive(Clone)]
pub struct HostIdentity {
    /// Certificates of the CAs that the host trusts.
    pub ca_pem: String,
    /// The host's certificate, followed by its issuer chain.
    pub cert_pem: String,
    /// The host's private key.
    pub key_pem: String,
}

/// File name of the host's next private key, which is not in use yet.
const NEXT_KEY: &str = "key-next.pem";

/// The `identity` directory inside a host's data directory.
#[derive(Debug, Clone)]
pub struct IdentityDir {
    dir: PathBuf,
}

impl IdentityDir {
    /// Opens the identity directory of a data directory, creating it if it is missing.
    ///
    /// # Errors
    /// The directory can't be created.
    pub fn open(data_dir: &Path) -> Result<Self, IdentityError> {
        let dir = data_dir.join("identity");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.map_err(|source| IdentityError { path: dir.clone(), source })?;
        Ok(Self { dir })
    }

    /// Returns the path of a file in the identity directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the host's key, generating and saving one if needed, so that an interrupted join resumes with the same
    /// key.
    ///
    /// # Errors
    /// The file can't be read or written.
    pub fn key_pem(&self) -> Result<String, IdentityError> {
        self.key_at("key.pem")
    }

    fn key_at(&self, name: &str) -> Result<String, IdentityError> {
        let path = self.dir.join(name);
        match proto::files::read_text(&path) {
            Ok(pem) => Ok(pem),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = super::generate_key();
                let (pem, _) = key
                    .map_err(|error| IdentityError { path: path.clone(), source: io::Error::other(error) })?;
                write_private(&path, pem.as_bytes()).map_err(|source| IdentityError { path, source })?;
                Ok(pem)
            }
            Err(source) => Err(IdentityError { path, source }),
        }
    }

    /// Returns the private key that will replace the host's current one, generating and saving it if needed. An
    /// interrupted key change thus resumes with the same key.
    ///
    /// # Errors
    /// The file can't be read or written.
    pub fn next_key_pem(&self) -> Result<String, IdentityError> {
        self.key_at(NEXT_KEY)
    }

    /// Completes a rekey: installs the given certificates and makes the pending new private key the host's key. If this
    /// is interrupted, the rekey must be run again.
    ///
    /// # Errors
    /// A file can't be written.
    pub fn adopt_next_key(&self, ca_pem: &str, cert_pem: &str) -> Result<(), IdentityError> {
        self.save_certificates(ca_pem, cert_pem)?;
        let (from, path) = (self.dir.join(NEXT_KEY), self.dir.join("key.pem"));
        let adopted = fs::rename(from, &path).and_then(|()| File::open(&self.dir)?.sync_all());
        adopted.map_err(|source| IdentityError { path, source })
    }

    /// Saves the trusted CAs and the host's certificate chain.
    ///
    /// # Errors
    /// A file can't be written.
    pub fn save_certificates(&self, ca_pem: &str, cert_pem: &str) -> Result<(), IdentityError> {
        for (name, pem) in [("ca.pem", ca_pem), ("cert.pem", cert_pem)] {
            let path = self.dir.join(name);
            write_private(&path, pem.as_bytes()).map_err(|source| IdentityError { path, source })?;
        }
        Ok(())
    }

    /// Loads the host's key, certificate chain and trusted CAs.
    ///
    /// # Errors
    /// A file is missing, as on a host that has not joined, or can't be read.
    pub fn load(&self) -> Result<HostIdentity, IdentityError> {
        let read = |name: &str| {
            let path = self.dir.join(name);
            proto::files::read_text(&path).map_err(|source| IdentityError { path, source })
        };
        Ok(HostIdentity { ca_pem: read("ca.pem")?, cert_pem: read("cert.pem")?, key_pem: read("key.pem")? })
    }
}

/// Writes a file atomically and durably, readable only by its owner.
///
/// # Errors
/// A file system operation fails.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}
