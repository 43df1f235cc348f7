//! The state that a PC keeps through a reset. A guest's reboot starts a new QEMU, which gets it from the old one.

use crate::qmp::Qmp;
use crate::qmp::commands::{MonitorCommand, QomGet};
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// Address and length of the requests in the TPM's physical presence interface (`docs/specs/tpm.rst` in QEMU). The next
/// byte asks for memory to be cleared, which is needless in a new process.
const PPI_ADDRESS: usize = 0xfed4_5100;
const PPI_BYTES: usize = 0x5a;

/// Time zones differ from UTC by multiples of this.
const ZONE_STEP_S: i64 = 15 * 60;
/// The clock is read and set in whole seconds. An offset this close to a zone's is rounded, so that errors don't add up.
const ROUNDING_S_MAX: i64 = 3;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The RTC offset and the TPM's physical presence requests at a guest's reboot. VM processes of different releases
/// exchange them as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RebootState {
    /// Seconds by which the hardware clock is ahead of UTC.
    clock_offset_s: Option<i64>,
    /// The VM's time zone. A new one resets the clock.
    timezone: Option<String>,
    tpm_requests: Vec<u8>,
}

impl RebootState {
    /// Reads the state of a QEMU that has stopped at a reset. Parts that it does not report are lost, as in a power cut.
    #[must_use]
    pub fn read(qmp: &Qmp, timezone: Option<String>, has_tpm: bool) -> Self {
        let clock = qmp
            .send(&QomGet { path: "/machine", property: "rtc-time" })
            .and_then(|it| it.wait(QUERY_TIMEOUT));
        let clock_offset_s = clock.ok().and_then(|time| offset_s(&time, Timestamp::now()));
        // QMP can read guest memory only into a file.
        let dump = || {
            qmp.send(&MonitorCommand { command_line: format!("xp /{PPI_BYTES}bu {PPI_ADDRESS:#x}") })?
                .wait(QUERY_TIMEOUT)
        };
        let text = if has_tpm { dump().unwrap_or_default() } else { String::new() };
        let tpm_requests =
            text.split_whitespace().filter_map(|word| word.parse().ok()).take(PPI_BYTES).collect();
        Self { clock_offset_s, timezone, tpm_requests }
    }

    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns the state of a cold boot for any text that is not from [`Self::encode`].
    #[must_use]
    pub fn decode(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Returns the arguments that restore the state. They follow the others, and add nothing that a migration carries.
    #[must_use]
    pub fn arguments(&self, timezone: Option<&str>, has_tpm: bool) -> Vec<String> {
        let offset_s = self.clock_offset_s.filter(|_| self.timezone.as_deref() == timezone);
        let clock = offset_s
            .and_then(|it| Timestamp::from_second(Timestamp::now().as_second().checked_add(it)?).ok());
        // QEMU can't start with a date before 1970.
        let clock = clock
            .filter(|time| time.as_second() > 0)
            .map(|time| ("-rtc", format!("base={}", time.strftime("%FT%T"))));
        let bytes = (PPI_ADDRESS..PPI_ADDRESS + PPI_BYTES)
            .zip(&self.tpm_requests)
            .filter(|(_, byte)| has_tpm && **byte != 0);
        let loaders = bytes
            .map(|(address, byte)| ("-device", format!("loader,addr={address:#x},data={byte},data-len=1")));
        clock.into_iter().chain(loaders).flat_map(|(option, value)| [option.to_owned(), value]).collect()
    }
}

/// Returns the offset of a `struct tm` from UTC, unless the guest has set an impossible date.
fn offset_s(time: &Value, now: Timestamp) -> Option<i64> {
    let field = |key: &str| i8::try_from(time[key].as_i64()?).ok();
    let year = i16::try_from(time["tm_year"].as_i64()?).ok()?.checked_add(1900)?;
    let time = DateTime::new(
        year,
        field("tm_mon")?.checked_add(1)?,
        field("tm_mday")?,
        field("tm_hour")?,
        field("tm_min")?,
        field("tm_sec")?,
        0,
    );
    let exact = Offset::UTC.to_timestamp(time.ok()?).ok()?.as_second() - now.as_second();
    let of_zone = (exact + ZONE_STEP_S / 2).div_euclid(ZONE_STEP_S) * ZONE_STEP_S;
    Some(if (exact - of_zone).abs() <= ROUNDING_S_MAX { of_zone } else { exact })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_offset_is_rounded_only_close_to_a_time_zone() {
        let now = "2027-02-01T12:00:02Z".parse().unwrap();
        let offset = |day, hour, minute| {
            let time = json!({"tm_year": 127, "tm_mon": 1, "tm_mday": day, "tm_hour": hour, "tm_min": minute, "tm_sec": 0});
            offset_s(&time, now)
        };
        assert_eq!(
            [offset(1, 12, 0), offset(1, 7, 0), offset(1, 12, 1), offset(30, 0, 0)],
            [Some(0), Some(-18_000), Some(58), None]
        );
    }

    #[test]
    fn changed_settings_and_impossible_dates_give_a_cold_boot() {
        let state = RebootState { clock_offset_s: Some(60), timezone: None, tpm_requests: vec![0, 5] };
        assert_eq!(state.arguments(None, true).len(), 4);
        assert!(state.arguments(Some("Asia/Tokyo"), false).is_empty());
        for offset_s in [i64::MAX, -(1 << 33)] {
            assert!(
                RebootState { clock_offset_s: Some(offset_s), ..state.clone() }
                    .arguments(None, false)
                    .is_empty()
            );
        }
    }
}
