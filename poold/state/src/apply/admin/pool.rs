//! Pool creation, arming and disarming of HA, and the recovery hold that guards against false failure detection.

use crate::state::EventCause;
use crate::{
    apply::{Applied, Change, check_length, check_name},
    command::InitPool,
    limits::{CPU_OVERCOMMIT, PEM_BYTES_MAX, REPLICAS_DEFAULT, SCRUB_BYTES_PER_S, SCRUB_INTERVAL_MS},
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection},
    state::{EventKind, FIRST_HOST, NbdPolicy, Settings},
};

use types::CpuProfile;

/// Maximum length of a pool ID in bytes: a UUID with some margin.
const POOL_ID_BYTES_MAX: usize = 64;

impl Change<'_> {
    pub(crate) fn init_pool(&mut self, init: &InitPool) -> Applied {
        if self.state.settings.is_initialised() {
            return Err(Rejection::PoolAlreadyInitialised);
        }
        check_name(ObjectKind::Host, &init.name, std::iter::empty())?;
        check_length(Field::ShortText, init.pool_id.as_bytes(), POOL_ID_BYTES_MAX)?;
        check_length(Field::Pem, init.ca_cert_pem.as_bytes(), PEM_BYTES_MAX)?;
        check_length(Field::Pem, init.ca_key_pem.as_bytes(), PEM_BYTES_MAX)?;
        init.timing.validate().map_err(Rejection::BadTiming)?;
        self.state.settings = Settings {
            pool_id: init.pool_id.clone(),
            name: init.name.clone(),
            timing: init.timing,
            ca_cert_pem: init.ca_cert_pem.clone(),
            ca_key_pem: init.ca_key_pem.clone(),
            feature_level: init.feature_level,
            ha_braked: false,
            ha_disarmed: false,
            old_ca: None,
            replicas_default: REPLICAS_DEFAULT,
            cpu_overcommit: CPU_OVERCOMMIT,
            cpu_profile: CpuProfile::default(),
            scrub_interval_ms: SCRUB_INTERVAL_MS,
            scrub_bytes_per_s: SCRUB_BYTES_PER_S,
            resync_bytes_per_s: 0,
            unclaimed_keep_ms: None,
            ca_end_warned_ms: None,
            oidc: None,
            predates_pci: false,
            nbd_policy: NbdPolicy::Any,
            access_keys: Default::default(),
            token_labels: Default::default(),
        };
        self.event(EventKind::PoolCreated, format!("pool {}", init.name), "the pool was founded".into());
        self.add_host(FIRST_HOST, &init.first_host)?;
        Ok(Outcome::Host(FIRST_HOST))
    }

    pub(crate) fn set_recovery_hold(&mut self) -> Applied {
        let message = "recovery is on hold: more than half of the hosts went down at once";
        self.change_recovery_hold(true, message)
    }

    pub(crate) fn ha_resume(&mut self) -> Applied {
        let message = "the recovery hold was released";
        self.change_recovery_hold(false, message)
    }

    pub(crate) fn ha_disarm(&mut self) -> Applied {
        self.change_arming(true, "disarmed")
    }

    pub(crate) fn ha_arm(&mut self) -> Applied {
        self.change_arming(false, "armed")
    }

    fn change_arming(&mut self, disarmed: bool, word: &str) -> Applied {
        if self.state.settings.ha_disarmed != disarmed {
            self.state.settings.ha_disarmed = disarmed;
            let object = format!("pool {}", self.state.settings.name);
            self.event(
                EventKind::PoolRecoveryHold,
                object,
                format!("recovery is {word} by {}", self.principal),
            );
        }
        Ok(Outcome::Done)
    }

    fn change_recovery_hold(&mut self, recovery_on_hold: bool, message: &str) -> Applied {
        if self.state.settings.ha_braked != recovery_on_hold {
            self.state.settings.ha_braked = recovery_on_hold;
            let object = format!("pool {}", self.state.settings.name);
            self.event(EventKind::PoolRecoveryHold, object, message.into());
            if recovery_on_hold {
                self.note_cause(EventCause::HoldSet);
            }
        }
        Ok(Outcome::Done)
    }
}
