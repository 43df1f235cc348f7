//! Pool administration: settings, feature level, rotation of the certificate authority (CA), and access tokens.
//!
//! ```text
//!            RotateCa                      every member HostTrusts            FinishCaRotation
//!  one CA ─────────────▶ new signs, old trusted ───────────────────▶ (ready) ─────────────────▶ one CA
//! ```

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_length, check_name, check_object_limit, check_range, find_mut},
    command::{Govern, NewCa, PoolChange, RemoveMode},
    limits::{ACCESS_TOKEN_TTL_MS_MAX, ACCESS_TOKENS_MAX, PEM_BYTES_MAX, VERSION_BYTES_MAX},
    outcome::Outcome,
    rejection::{Field, GovernRejection, MetadataRejection, ObjectKind, Rejection, check_setting},
    state::{AccessToken, EventKind, Host, HostState, OldCa, PoolState, Role},
};
use types::labels::format_pairs;
use types::{ByteCount, HostId, TokenId, settings::PoolSetting};

impl PoolState {
    /// Looks up an access token by the BLAKE3 hash of its secret and returns it with its effective role. Returns `None`
    /// if the token is unknown or no longer valid.
    #[must_use]
    pub fn access_token(&self, secret_hash: &[u8; 32], now_ms: u64) -> Option<(&AccessToken, Role)> {
        let known = self.access_tokens.values().find(|token| token.secret_hash == *secret_hash)?;
        let role = self.user(&known.user).ok()?.role?;
        (now_ms < known.expires_ms).then_some((known, known.role.min(role)))
    }

    /// Returns the hosts that have finished joining the pool. Pool operations wait only for these, because a host that
    /// is still joining may never come up.
    fn established_members(&self) -> impl Iterator<Item = &Host> {
        self.members().filter(|host| host.state != HostState::Joining)
    }

    /// Returns the highest feature level supported by all members that have finished joining, or `None` if there are
    /// none.
    #[must_use]
    pub fn level_supported(&self) -> Option<u32> {
        self.established_members().map(|host| host.feature_level).min()
    }

    /// Returns the hosts that still present a certificate from the CA that is being replaced. A host that is still
    /// joining doesn't block the rotation: its certificate becomes invalid and it must join again.
    #[must_use]
    pub fn hosts_with_old_certificate(&self) -> Vec<&Host> {
        let present = Some(self.settings.ca_hash());
        let counts =
            |host: &&Host| host.state != HostState::Joining || self.replays(OldRule::BlockingNewcomers);
        self.members().filter(counts).filter(|host| host.shows_ca != present).collect()
    }
}

impl Change<'_> {
    pub(crate) fn govern(&mut self, change: &Govern) -> Applied {
        match change {
            Govern::SetHostVersion { host, version, feature_level } => {
                self.set_host_version(*host, version, *feature_level)
            }
            Govern::RaiseFeatureLevel { level } => self.raise_feature_level(*level),
            Govern::SetPool(change) => self.set_pool(change),
            Govern::RotateCa(ca) => self.rotate_ca(ca),
            Govern::HostTrusts { host, ca } => self.host_trusts(*host, *ca),
            Govern::FinishCaRotation => self.finish_ca_rotation(),
            Govern::CreateAccessToken { user, role, secret_hash, ttl_ms, restricted, scope } => {
                let token = AccessToken {
                    id: TokenId(self.index),
                    user: user.clone(),
                    role: *role,
                    secret_hash: *secret_hash,
                    created_ms: self.time_ms,
                    expires_ms: self.time_ms.saturating_add(*ttl_ms),
                    session_ends_ms: None,
                    confirmation: None,
                    restricted: *restricted,
                    scope: scope.clone(),
                };
                self.create_access_token(token, *ttl_ms)
            }
            Govern::RevokeWithGrants { token } => self.revoke_with_grants(*token),
            Govern::RecordBackup => Ok(Outcome::Done),
            Govern::DeleteAccessToken { token } => self.delete_access_token(*token),
            Govern::CreateKeyToken { host, secret_hash, ttl_ms } => {
                self.create_key_token(*host, *secret_hash, *ttl_ms)
            }
            Govern::ReplaceHostKey { host, secret_hash, public_key } => {
                self.replace_host_key(*host, *secret_hash, public_key)
            }
            Govern::WarnOfExpiry { user, ends_ms } => {
                self.warn_of_certificate_expiry(user.as_deref(), *ends_ms)
            }
            Govern::RefuseRequest => {
                self.state.requests.refuse(self.request_id);
                Ok(Outcome::Done)
            }
        }
    }

    pub(crate) fn pool_event(&mut self, message: String) {
        let object = format!("pool {}", self.state.settings.name);
        self.event(EventKind::PoolChanged, object, message);
    }

    fn set_host_version(&mut self, id: HostId, version: &str, level: u32) -> Applied {
        self.check_member(id)?;
        check_length(Field::ShortText, version.as_bytes(), VERSION_BYTES_MAX)?;
        let pool_level = self.state.settings.feature_level;
        if level < pool_level {
            return Err(Rejection::FeatureLevelTooLow { host_level: level, pool_level });
        }
        let host = self.host_mut(id)?;
        if (host.version.as_str(), host.feature_level) != (version, level) {
            version.clone_into(&mut host.version);
            host.feature_level = level;
            let object = format!("host {}", host.name);
            let message = format!("runs version {version}, which supports feature level {level}");
            self.event(EventKind::HostUp, object, message);
        }
        Ok(Outcome::Host(id))
    }

    fn raise_feature_level(&mut self, level: u32) -> Applied {
        let present = self.state.settings.feature_level;
        if level <= present {
            return Err(GovernRejection::LevelReached { present }.into());
        }
        if let Some(host) = self.state.established_members().find(|host| host.feature_level < level) {
            let (host, supported) = (host.name.clone(), host.feature_level);
            return Err(GovernRejection::LevelUnsupported { host, supported, level }.into());
        }
        // Remove any host that is still joining and doesn't support the new feature level; it must join again with a
        // newer release.
        let left: Vec<HostId> =
            self.state.members().filter(|host| host.feature_level < level).map(|host| host.id).collect();
        for host in left {
            self.remove_host(host, RemoveMode::Drained)?;
        }
        self.state.settings.predates_pci |= self.state.replays(OldRule::NoPciBus);
        self.state.settings.feature_level = level;
        self.state.derive_event_causes(present);
        self.pool_event(format!("every host supports feature level {level}: it is in force"));
        Ok(Outcome::Done)
    }

    fn set_pool(&mut self, change: &PoolChange) -> Applied {
        let mut descriptions = Vec::new();
        if let Some(name) = &change.name {
            check_name(ObjectKind::Pool, name, std::iter::empty())?;
            self.state.settings.name.clone_from(name);
            descriptions.push(format!("name is {name}"));
        }
        if let Some(replicas) = change.replicas_default {
            check_setting(Field::Replicas, replicas.into(), PoolSetting::Replicas.range())?;
            self.state.settings.replicas_default = replicas;
            descriptions.push(format!("replicas-default is {replicas}"));
        }
        if let Some(factor) = change.cpu_overcommit {
            check_setting(Field::CpuOvercommit, factor.into(), PoolSetting::CpuOvercommit.range())?;
            self.state.settings.cpu_overcommit = factor;
            descriptions.push(format!("cpu-overcommit is {factor}"));
        }
        if let Some(profile) = change.cpu_profile {
            self.state.settings.cpu_profile = profile;
            descriptions.push(format!("cpu-profile is {profile}"));
        }
        if let Some(ms) = change.scrub_interval_ms {
            check_setting(Field::ScrubInterval, ms, PoolSetting::ScrubInterval.range())?;
            self.state.settings.scrub_interval_ms = ms;
            descriptions.push(format!("scrub-interval is {} s", ms / 1000));
        }
        if let Some(rate) = change.scrub_bytes_per_s {
            check_setting(Field::Bandwidth, rate, PoolSetting::ScrubRate.range())?;
            self.state.settings.scrub_bytes_per_s = rate;
            descriptions.push(format!("scrub-rate is {} per second", ByteCount(rate)));
        }
        if let Some(ms) = change.unclaimed_keep_ms {
            if ms != 0 {
                check_setting(Field::UnclaimedKeep, ms, PoolSetting::UnclaimedKeep.range())?;
            }
            self.state.settings.unclaimed_keep_ms = Some(ms);
            descriptions.push(format!("unclaimed-keep is {}", types::units::duration::show_ms(ms)));
        }
        if let Some(policy) = &change.nbd_policy {
            self.state.settings.nbd_policy = policy.clone();
            descriptions.push(format!("nbd-listen is {policy}"));
        }
        if let Some(rate) = change.resync_bytes_per_s {
            descriptions.push(if rate == 0 {
                "resync-rate is unlimited".to_owned()
            } else {
                check_setting(Field::Bandwidth, rate, PoolSetting::ResyncRate.range())?;
                format!("resync-rate is {} per second", ByteCount(rate))
            });
            self.state.settings.resync_bytes_per_s = rate;
        }
        if let Some(is_on) = change.disk_balance {
            self.state.balancing.skips_disks = !is_on;
            descriptions.push(format!("disk-balance is {}", if is_on { "on" } else { "off" }));
        }
        descriptions.extend(self.set_balancing(change)?);
        descriptions.extend(change.recovery_time_ms.map(|ms| self.set_recovery_time(ms)).transpose()?);
        self.pool_event(format!("{}, by {}", descriptions.join(", "), self.principal));
        Ok(Outcome::Done)
    }

    fn rotate_ca(&mut self, ca: &NewCa) -> Applied {
        if self.state.settings.old_ca.is_some() {
            return Err(GovernRejection::CaRotationRuns.into());
        }
        for pem in [&ca.cert_pem, &ca.key_pem, &ca.cross_pem] {
            check_length(Field::Pem, pem.as_bytes(), PEM_BYTES_MAX)?;
        }
        let settings = &mut self.state.settings;
        let cert_pem = std::mem::replace(&mut settings.ca_cert_pem, ca.cert_pem.clone());
        settings.ca_key_pem.clone_from(&ca.key_pem);
        settings.old_ca = Some(OldCa { cert_pem, cross_pem: ca.cross_pem.clone() });
        let message = format!("certificate authority rotation started by {}", self.principal);
        self.pool_event(message);
        Ok(Outcome::Done)
    }

    fn host_trusts(&mut self, id: HostId, ca: [u8; 32]) -> Applied {
        self.check_member(id)?;
        self.host_mut(id)?.shows_ca = Some(ca);
        Ok(Outcome::Host(id))
    }

    fn finish_ca_rotation(&mut self) -> Applied {
        if self.state.settings.old_ca.is_none() {
            return Err(GovernRejection::NoCaRotation.into());
        }
        if let Some(host) = self.state.hosts_with_old_certificate().first() {
            return Err(GovernRejection::OldCertificate { host: host.name.clone() }.into());
        }
        self.state.settings.old_ca = None;
        let message = format!("certificate authority rotation finished by {}", self.principal);
        self.pool_event(message);
        Ok(Outcome::Done)
    }

    fn create_access_token(&mut self, token: AccessToken, ttl_ms: u64) -> Applied {
        let (id, role) = (token.id, token.role);
        let user = self.state.user(&token.user)?;
        check_range(Field::TokenTtl, ttl_ms, 1, ACCESS_TOKEN_TTL_MS_MAX)?;
        if let Some(most) = user.role.filter(|most| role > *most) {
            let (user, role) = (user.name, most.as_str().to_owned());
            return Err(GovernRejection::RoleTooHigh { user, role }.into());
        }
        if token.scope.iter().any(|(key, value)| user.scope.get(key).is_some_and(|other| other != value)) {
            return Err(MetadataRejection::ScopeConflict {
                user: user.name,
                selector: format_pairs(&user.scope),
            }
            .into());
        }
        self.admit_token_scope(&user.name, role, &token.scope)?;
        let role = super::users::limited(role, &token.scope);
        let now_ms = self.time_ms;
        self.forget_access_tokens(|token| token.expires_ms <= now_ms);
        self.check_token_limit()?;
        self.state.access_tokens.insert(id, token);
        let message = format!("made for user {} as {role}, by {}", user.name, self.principal);
        self.event(EventKind::Token, format!("access token {id}"), message);
        Ok(Outcome::Token(id))
    }

    /// Checks that the limit on access tokens allows another token.
    pub(crate) fn check_token_limit(&self) -> Result<(), Rejection> {
        check_object_limit(ObjectKind::Token, self.state.access_tokens.len(), ACCESS_TOKENS_MAX)
    }

    pub(crate) fn delete_access_token(&mut self, id: TokenId) -> Applied {
        let token = find_mut(&mut self.state.access_tokens, &id, ObjectKind::Token)?.clone();
        self.state.access_tokens.remove(&id);
        if token.session_ends_ms.is_some()
            && self.state.has_feature(crate::features::Feature::AttributedEvents)
        {
            self.event(
                EventKind::Token,
                format!("user {}", token.user),
                "logged out of a session".to_owned(),
            );
        } else {
            self.event(
                EventKind::Token,
                format!("access token {id}"),
                format!("revoked by {}", self.principal),
            );
        }
        Ok(Outcome::Token(id))
    }

    pub(crate) fn forget_access_tokens_of(&mut self, user: &str) {
        self.forget_access_tokens(|token| token.user == user);
    }

    pub(crate) fn forget_access_tokens(&mut self, goes: impl Fn(&AccessToken) -> bool) {
        let gone: Vec<TokenId> =
            self.state.access_tokens.values().filter(|token| goes(token)).map(|token| token.id).collect();
        for id in gone {
            self.state.access_tokens.remove(&id);
        }
    }
}
