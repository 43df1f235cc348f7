//! Reads a user's name and groups from verified claims.

use super::error::OidcError;
use pool_state::PoolState;
use pool_state::state::{OIDC_USER_PREFIX, OidcIdentity, OidcSettings};
use serde_json::Value;

/// Bytes that are kept of a user's name, so that it fits into the principal of a log entry.
const NAME_BYTES_MAX: usize = 72;

/// Bytes that are kept of a user's groups: enough for the 200 IDs that Entra ID sends at most.
const GROUPS_BYTES_MAX: usize = 8 << 10;

/// The provider's claims about a user.
pub struct Claims {
    pub subject: String,
    pub id_token: Value,
    /// `Null` if the ID token was enough.
    pub user_info: Value,
}

impl Claims {
    /// Looks up a claim by its name, or else by a path such as `realm_access.roles`.
    pub fn get(&self, name: &str) -> Option<&Value> {
        [&self.id_token, &self.user_info].into_iter().find_map(|claims| {
            let nested = || name.split('.').try_fold(claims, |value, key| value.get(key));
            claims.get(name).or_else(nested).filter(|value| !value.is_null())
        })
    }

    /// Returns the email address, if the provider marks it as unverified. Some providers send the flag as text.
    fn unverified_email(&self) -> Option<&str> {
        let is_unverified = [&self.id_token, &self.user_info]
            .iter()
            .any(|it| it["email_verified"] == false || it["email_verified"] == "false");
        self.get("email")?.as_str().filter(|_| is_unverified)
    }

    /// Fails if the claims don't tell the user's groups, which is not the same as having none.
    pub fn identity(&self, settings: &OidcSettings) -> Result<OidcIdentity, OidcError> {
        let claim = settings.groups_claim.clone();
        let mut groups: Vec<&str> = match self.get(&settings.groups_claim) {
            Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(group)) => vec![group],
            _ if self.get("_claim_names").or(self.get("hasgroups")).is_some() => {
                return Err(OidcError::GroupOverage { claim });
            }
            _ => return Err(OidcError::NoGroupsClaim { claim }),
        };
        if self
            .unverified_email()
            .is_some_and(|email| groups.iter().any(|group| group.eq_ignore_ascii_case(email)))
        {
            return Err(OidcError::UnverifiedEmail);
        }
        // Mapped groups come first, so that the limit never changes the role.
        let rank = |group: &str| settings.mappings.iter().position(|mapping| mapping.group == group);
        groups.sort_by_cached_key(|group| rank(group).unwrap_or(usize::MAX));
        let mut bytes = 0;
        let kept = groups.into_iter().take_while(|group| {
            bytes += group.len() + 1;
            bytes <= GROUPS_BYTES_MAX
        });
        Ok(OidcIdentity { subject: self.subject.clone(), groups: kept.map(str::to_owned).collect() })
    }

    /// Returns the user's name in the pool: that of its first login, with a number if another subject has it.
    pub fn user_name(&self, state: &PoolState, settings: &OidcSettings) -> String {
        if let Some(user) = state.oidc_user(&self.subject) {
            return user.name.clone();
        }
        let text = |claim| self.get(claim)?.as_str().filter(|text| !text.is_empty());
        let given = text(&settings.user_claim).or_else(|| text("email")).unwrap_or(&self.subject);
        let plain = given.replace(|c: char| !c.is_alphanumeric() && !"@.+-".contains(c), "_");
        let first = format!("{OIDC_USER_PREFIX}{}", &plain[..plain.floor_char_boundary(NAME_BYTES_MAX)]);
        let (mut name, mut number) = (first.clone(), 1);
        while state.users.contains(&name) {
            number += 1;
            name = format!("{first}:{number}");
        }
        name
    }
}
