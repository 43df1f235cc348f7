//! CRC-32 variants of file systems and volume managers. Results are not inverted, so calls can be chained.

/// CRC-32C, used for ext4 metadata and the jbd2 journal.
pub static CASTAGNOLI: Reflected = Reflected::new(0x82f6_3b78);

/// CRC-32 of IEEE 802.3, used by LVM.
pub static IEEE: Reflected = Reflected::new(0xedb8_8320);

/// Lookup table of a reflected (least significant bit first) CRC-32.
pub struct Reflected([u32; 256]);

impl Reflected {
    const fn new(polynomial: u32) -> Self {
        let mut table = [0; 256];
        let mut byte = 0;
        while byte < 256 {
            let (mut sum, mut bit) = (byte as u32, 0);
            while bit < 8 {
                sum = if sum & 1 == 1 { sum >> 1 ^ polynomial } else { sum >> 1 };
                bit += 1;
            }
            table[byte] = sum;
            byte += 1;
        }
        Self(table)
    }

    /// Updates the running checksum `sum` with `bytes`.
    pub fn update(&self, sum: u32, bytes: &[u8]) -> u32 {
        bytes.iter().fold(sum, |sum, byte| self.0[usize::from(sum as u8 ^ byte)] ^ sum >> 8)
    }
}

/// Updates a non-reflected (most significant bit first) CRC-32, as used by jbd2's version 1 transaction checksums.
pub fn update_msb_first(sum: u32, bytes: &[u8]) -> u32 {
    // Reuse the lookup table of the reflected CRC by reversing the bits of the input and of the result.
    IEEE.update(sum.reverse_bits(), &bytes.iter().map(|byte| byte.reverse_bits()).collect::<Vec<_>>())
        .reverse_bits()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests each CRC against its published check value, the CRC of "123456789", from the catalogue of parametrised CRC
    /// algorithms.
    #[test]
    fn the_known_values_come_out() {
        assert_eq!(!CASTAGNOLI.update(!0, b"123456789"), 0xe306_9283);
        assert_eq!(!IEEE.update(!0, b"123456789"), 0xcbf4_3926);
        // The non-reflected (MSB-first) variant must give the check value of CRC-32/MPEG-2.
        assert_eq!(update_msb_first(!0, b"123456789"), 0x0376_e6e7);
    }
}
