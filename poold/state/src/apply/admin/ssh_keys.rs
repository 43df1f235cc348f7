//! Users' saved SSH public keys. Their syntax is validated before a command is proposed.

use crate::{
    apply::{Applied, Change, check_name, check_object_limit, check_range, truncate_text},
    limits::{SAVED_KEYS_BYTES_MAX, SAVED_KEYS_MAX},
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection},
};

impl Change<'_> {
    pub(super) fn add_ssh_key(&mut self, user: &str, name: &str, key: &str) -> Applied {
        let mut user = self.state.user(user)?;
        let keys = &mut user.ssh_keys;
        if keys.get(name).is_some_and(|saved| saved == key) {
            return Ok(Outcome::Done);
        }
        check_name(ObjectKind::SshKey, name, keys.keys().map(String::as_str))?;
        check_object_limit(ObjectKind::SshKey, keys.len(), SAVED_KEYS_MAX)?;
        keys.insert(name.to_owned(), key.to_owned());
        check_range(
            Field::SshKeys,
            keys.values().map(|key| key.len() as u64).sum(),
            0,
            SAVED_KEYS_BYTES_MAX,
        )?;
        self.put_user(user, &format!("SSH key {name} saved"))
    }

    pub(super) fn delete_ssh_key(&mut self, user: &str, name: &str) -> Applied {
        let mut user = self.state.user(user)?;
        if user.ssh_keys.remove(name).is_none() {
            return Err(Rejection::NotFound { kind: ObjectKind::SshKey, text: truncate_text(name) });
        }
        self.put_user(user, &format!("SSH key {name} deleted"))
    }
}
