//! Conversions between the options of a NIC and their message.

use crate::v1;
use types::nic::NicOptions;
use types::traffic::{SyntaxError, format_all, parse_all};

impl From<&NicOptions> for v1::NicOptions {
    fn from(options: &NicOptions) -> Self {
        Self {
            fixed_ip: options.fixed_ip,
            manual_ip: options.manual_ip,
            also: format_all(&options.also),
            vlans: format_all(&options.vlans),
            allow: format_all(&options.allow),
            guard_off: options.guard_off,
            rate_bytes_per_s: options.rate_bytes_per_s,
            forwards: format_all(&options.forwards),
            aliases: options.aliases.clone(),
        }
    }
}

impl v1::NicOptions {
    /// Parses the options. The pool's state checks their limits.
    ///
    /// # Errors
    /// A value is malformed.
    pub fn parse(self) -> Result<NicOptions, SyntaxError> {
        Ok(NicOptions {
            fixed_ip: self.fixed_ip,
            manual_ip: self.manual_ip,
            also: parse_all(&self.also)?,
            vlans: parse_all(&self.vlans)?,
            allow: parse_all(&self.allow)?,
            guard_off: self.guard_off,
            rate_bytes_per_s: self.rate_bytes_per_s,
            forwards: parse_all(&self.forwards)?,
            aliases: self.aliases,
        })
    }

    /// Copies the field with this name.
    ///
    /// # Errors
    /// There is no such field.
    pub fn copy_field(&mut self, from: &Self, name: &str) -> Result<(), SyntaxError> {
        match name {
            "fixed_ip" => self.fixed_ip = from.fixed_ip,
            "manual_ip" => self.manual_ip = from.manual_ip,
            "also" => self.also.clone_from(&from.also),
            "vlans" => self.vlans.clone_from(&from.vlans),
            "allow" => self.allow.clone_from(&from.allow),
            "guard_off" => self.guard_off = from.guard_off,
            "rate_bytes_per_s" => self.rate_bytes_per_s = from.rate_bytes_per_s,
            "forwards" => self.forwards.clone_from(&from.forwards),
            "aliases" => self.aliases.clone_from(&from.aliases),
            _ => return Err(SyntaxError::new(name, "a field of NicOptions")),
        }
        Ok(())
    }
}
