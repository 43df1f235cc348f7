//! The CMOS real-time clock (MC146818), from which a guest reads the time at boot. It always returns the host's time
//! and can't be set.

use std::time::{SystemTime, UNIX_EPOCH};

/// CMOS index and data ports.
pub const CMOS_INDEX: u16 = 0x70;
pub const CMOS_DATA: u16 = 0x71;

/// Size of the CMOS memory. The top bit of the index is the NMI mask, not part of the address.
const BYTES: usize = 128;

const REGISTER_SECONDS: usize = 0x00;
const REGISTER_MINUTES: usize = 0x02;
const REGISTER_HOURS: usize = 0x04;
const REGISTER_WEEKDAY: usize = 0x06;
const REGISTER_DAY: usize = 0x07;
const REGISTER_MONTH: usize = 0x08;
const REGISTER_YEAR: usize = 0x09;
const REGISTER_A: usize = 0x0a;
const REGISTER_B: usize = 0x0b;
const REGISTER_C: usize = 0x0c;
const REGISTER_D: usize = 0x0d;
/// Index of the century register, by PC convention. The FADT announces it.
pub const REGISTER_CENTURY: u8 = 0x32;

/// Value of register A: 32.768 kHz divider, no periodic interrupt, and never "update in progress".
const A_RUNNING: u8 = 0x26;
/// Value of RTC register B: 24-hour mode in binary-coded decimal.
const B_24_HOURS: u8 = 0x02;
/// Value of register D: time and memory are valid.
const D_VALID: u8 = 0x80;

const SECONDS_PER_DAY: u64 = 86_400;

/// State of the CMOS clock: only the index register, since the time comes from the host.
#[derive(Debug, Default)]
pub struct Cmos {
    index: usize,
}

impl Cmos {
    /// Selects a register, on a guest write to the index port.
    pub fn select(&mut self, index: u8) {
        self.index = usize::from(index) % BYTES;
    }

    /// Returns the index of the CMOS register that the guest selected last.
    pub fn index(&self) -> u8 {
        u8::try_from(self.index).expect("below 128")
    }

    /// Returns the value of the selected CMOS register, given the wall-clock time `now`.
    pub fn read(&self, now: SystemTime) -> u8 {
        let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let (year, month, day) = date_of(seconds / SECONDS_PER_DAY);
        let of_day = seconds % SECONDS_PER_DAY;
        match self.index {
            REGISTER_SECONDS => bcd(of_day % 60),
            REGISTER_MINUTES => bcd(of_day / 60 % 60),
            REGISTER_HOURS => bcd(of_day / 3600),
            // The weekday register counts from Sunday = 1, and the Unix epoch was a Thursday.
            REGISTER_WEEKDAY => bcd((seconds / SECONDS_PER_DAY + 4) % 7 + 1),
            REGISTER_DAY => bcd(day),
            REGISTER_MONTH => bcd(month),
            REGISTER_YEAR => bcd(year % 100),
            REGISTER_A => A_RUNNING,
            REGISTER_B => B_24_HOURS,
            REGISTER_C => 0,
            REGISTER_D => D_VALID,
            index if index == usize::from(REGISTER_CENTURY) => bcd(year / 100),
            _ => 0,
        }
    }
}

fn bcd(value: u64) -> u8 {
    u8::try_from(value / 10 % 10 * 16 + value % 10).expect("two digits")
}

/// Converts days since 1970 to year, month and day (Howard Hinnant's `civil_from_days`). Internally, years start in
/// March so that the leap day comes last.
fn date_of(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let (era, of_era) = (shifted / 146_097, shifted % 146_097);
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    (year_of_era + era * 400 + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn read(seconds: u64, registers: &[u8]) -> Vec<u8> {
        let mut cmos = Cmos::default();
        let now = UNIX_EPOCH + Duration::from_secs(seconds);
        let read = registers.iter().map(|register| {
            cmos.select(*register);
            cmos.read(now)
        });
        read.collect()
    }

    #[test]
    fn the_time_of_day_reads_in_decimal_digits() {
        // Read the clock on Thursday, 2024-02-29 at 23:59:58, then two seconds later, and at the Unix epoch.
        let registers = [REGISTER_CENTURY, 0x09, 0x08, 0x07, 0x06, 0x04, 0x02, 0x00];
        assert_eq!(read(1_709_251_198, &registers), [0x20, 0x24, 0x02, 0x29, 0x05, 0x23, 0x59, 0x58]);
        assert_eq!(read(1_709_251_200, &registers), [0x20, 0x24, 0x03, 0x01, 0x06, 0x00, 0x00, 0x00]);
        assert_eq!(read(0, &registers), [0x19, 0x70, 0x01, 0x01, 0x05, 0x00, 0x00, 0x00]);
    }

    #[test]
    fn any_register_and_any_time_can_be_read() {
        for register in 0..=u8::MAX {
            for seconds in [0, 951_782_400, 4_102_444_799, 253_402_300_799, u64::from(u32::MAX) << 7] {
                read(seconds, &[register]);
            }
        }
    }
}
