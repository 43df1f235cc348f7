//! Single-use tokens with which a host joins the pool or replaces its key.

use crate::{
    apply::{Applied, Change, check_length, check_object_limit, check_range, find_mut},
    limits::{PUBLIC_KEY_BYTES_MAX, TOKEN_TTL_MS_MAX, TOKENS_MAX},
    outcome::Outcome,
    rejection::{Field, GovernRejection, ObjectKind, Rejection},
    state::{EventKind, PoolState, Token, TokenState},
};
use types::{HostId, TokenId};

/// Whether a valid join token is unused, or was already redeemed with the joining host's public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenUse {
    /// The token is unused and can be redeemed once.
    Fresh,
    /// This key has already redeemed the token, for the given host. The request is a retry after a lost response.
    Repeated(HostId),
}

impl PoolState {
    /// Looks up a token by the hash of its secret, whether or not the token is still valid.
    pub(crate) fn token_of(&self, secret_hash: &[u8; 32]) -> Result<&Token, Rejection> {
        self.tokens.values().find(|token| token.secret_hash == *secret_hash).ok_or(Rejection::TokenUnknown)
    }

    /// Checks whether a token is valid now for a caller that presents `public_key`.
    pub(crate) fn validate_token(
        &self,
        token: &Token,
        public_key: &[u8],
        now_ms: u64,
    ) -> Result<TokenUse, Rejection> {
        match token.state {
            TokenState::Revoked => Err(Rejection::TokenRevoked),
            TokenState::Used { host }
                if self.hosts.get(&host).is_some_and(|it| it.public_key == public_key) =>
            {
                Ok(TokenUse::Repeated(host))
            }
            TokenState::Used { host } => Err(Rejection::TokenUsed { host: self.host_name(host) }),
            TokenState::Unused if now_ms >= token.expires_ms => Err(Rejection::TokenExpired),
            TokenState::Unused => Ok(TokenUse::Fresh),
        }
    }
}

impl Change<'_> {
    pub(crate) fn create_token(&mut self, secret_hash: [u8; 32], ttl_ms: u64) -> Applied {
        self.add_token(secret_hash, ttl_ms, None)
    }

    pub(crate) fn create_key_token(&mut self, host: HostId, secret_hash: [u8; 32], ttl_ms: u64) -> Applied {
        self.check_member(host)?;
        self.add_token(secret_hash, ttl_ms, Some(host))
    }

    /// Replaces a member's public key. The old key no longer authenticates.
    pub(crate) fn replace_host_key(
        &mut self,
        host: HostId,
        secret_hash: [u8; 32],
        public_key: &[u8],
    ) -> Applied {
        check_length(Field::PublicKey, public_key, PUBLIC_KEY_BYTES_MAX)?;
        let token = self.state.token_of(&secret_hash)?;
        match token.rekeys {
            None => return Err(GovernRejection::TokenAdmits.into()),
            Some(other) if other != host => {
                return Err(GovernRejection::TokenRekeys { host: self.state.host_name(other) }.into());
            }
            Some(_) => self.check_member(host)?,
        }
        if let TokenUse::Repeated(host) = self.state.validate_token(token, public_key, self.time_ms)? {
            return Ok(Outcome::Host(host));
        }
        if let Some(owner) = self.state.hosts.values().find(|host| host.public_key == public_key) {
            return Err(GovernRejection::KeyInUse { host: owner.name.clone() }.into());
        }
        let id = token.id;
        find_mut(&mut self.state.tokens, &id, ObjectKind::Token)?.state = TokenState::Used { host };
        let member = self.host_mut(host)?;
        member.public_key = public_key.to_vec();
        // Forget which CA signed the host's certificate, until the host presents a certificate for its new key.
        member.shows_ca = None;
        let object = format!("host {}", member.name);
        let message = "its key was replaced; the old key is no longer valid";
        self.event(EventKind::HostUp, object, message.into());
        Ok(Outcome::Host(host))
    }

    fn add_token(&mut self, secret_hash: [u8; 32], ttl_ms: u64, rekeys: Option<HostId>) -> Applied {
        check_range(Field::TokenTtl, ttl_ms, 1, TOKEN_TTL_MS_MAX)?;
        self.forget_dead_tokens();
        check_object_limit(ObjectKind::Token, self.state.tokens.len(), TOKENS_MAX)?;
        let id = TokenId(self.index);
        let (expires_ms, created_ms) = (self.time_ms.saturating_add(ttl_ms), self.creation_ms());
        let token = Token { id, secret_hash, expires_ms, state: TokenState::Unused, rekeys, created_ms };
        self.state.tokens.insert(id, token);
        let purpose = rekeys.map(|host| format!(" for another key of host {}", self.state.host_name(host)));
        let message = format!("created{} by {}", purpose.unwrap_or_default(), self.principal);
        self.event(EventKind::Token, format!("token {id}"), message);
        Ok(Outcome::Token(id))
    }

    pub(crate) fn revoke_token(&mut self, id: TokenId) -> Applied {
        let token = find_mut(&mut self.state.tokens, &id, ObjectKind::Token)?;
        match token.state {
            TokenState::Revoked => return Ok(Outcome::Token(id)),
            TokenState::Used { host } => {
                return Err(Rejection::TokenUsed { host: self.state.host_name(host) });
            }
            TokenState::Unused => token.state = TokenState::Revoked,
        }
        self.event(EventKind::Token, format!("token {id}"), format!("revoked by {}", self.principal));
        Ok(Outcome::Token(id))
    }

    /// If the join token table is full, removes the tokens that have expired, were revoked, or admitted a host that is
    /// no longer a member.
    fn forget_dead_tokens(&mut self) {
        if self.state.tokens.len() < TOKENS_MAX {
            return;
        }
        let dead: Vec<TokenId> = self
            .state
            .tokens
            .values()
            .filter(|token| match token.state {
                TokenState::Unused => token.expires_ms <= self.time_ms,
                TokenState::Revoked => true,
                TokenState::Used { host } => self.state.hosts.get(&host).is_none_or(|host| !host.is_member()),
            })
            .map(|token| token.id)
            .collect();
        for id in dead {
            self.state.tokens.remove(&id);
        }
    }
}
