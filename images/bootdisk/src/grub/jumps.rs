//! Control flow of `break`, `continue` and `return`. As in GRUB, these commands only record a pending jump, which the
//! interpreter checks before running further commands.
//!
//! ```text
//!  break N ─▶ no command runs until N loops have ended
//!  return  ─▶ every command list stops after its first command, until a function has ended
//! ```
//! As a result, `eval`, `source` and menu entries, which run line by line, still run the first command of each line
//! after a `return`.

use super::outcome::Status;

#[derive(Debug, Default)]
pub struct Jumps {
    /// Number of loops that enclose the current command within its function.
    loops: u32,
    /// Number of enclosing loops that a pending `break` or `continue` still has to exit.
    left: u32,
    /// Whether the pending jump is a `continue`: the last loop that it reaches then starts its next iteration instead
    /// of ending.
    continues: bool,
    /// Whether the GRUB script has executed `return` and has not left the function yet.
    pub returns: bool,
}

impl Jumps {
    /// Implements `break [N]` and `continue [N]`. `N` defaults to 1 and is capped at the loop depth.
    pub fn leave(&mut self, arguments: &[String], continues: bool) -> Status {
        let loops = match arguments {
            [] => Ok(1),
            [loops] => decimal(loops),
            _ => Err(Status::ERROR),
        };
        match loops {
            Ok(0) => Status::ERROR,
            Ok(loops) => {
                (self.left, self.continues) = (loops.min(self.loops), continues);
                Status::TRUE
            }
            Err(status) => status,
        }
    }

    /// Returns whether commands are being skipped because of a pending `break` or `continue`.
    pub fn leaves(&self) -> bool {
        self.left > 0
    }

    pub fn enter_loop(&mut self) {
        self.loops += 1;
    }

    /// Returns whether the current GRUB script loop may iterate again, and clears a pending `continue` that targets it.
    /// Called before and after the loop body.
    pub fn has_next_iteration(&mut self) -> bool {
        if self.left == 1 && self.continues {
            self.left = 0;
        }
        self.left == 0
    }

    pub fn end_loop(&mut self) {
        self.left = self.left.saturating_sub(1);
        self.loops -= 1;
    }

    /// Resets the loop depth, because a function can't break out of its caller's loops. Returns the old depth for
    /// `end_function`.
    pub fn enter_function(&mut self) -> u32 {
        std::mem::take(&mut self.loops)
    }

    pub fn end_function(&mut self, loops: u32) {
        (self.loops, self.returns) = (loops, false);
    }
}

/// Parses the decimal argument of a GRUB command. On failure, returns the exit status for that command.
pub fn decimal(text: &str) -> Result<u32, Status> {
    let text = text.trim_start_matches([' ', '\t', '\r', '\n']);
    let len = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    match text[..len].parse() {
        Err(_) if len == 0 => Err(Status::NO_NUMBER),
        Err(_) => Err(Status::OUT_OF_RANGE),
        Ok(_) if len < text.len() => Err(Status::ERROR),
        Ok(number) => Ok(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_decimal_and_stand_alone() {
        for (text, number) in [
            ("1", Ok(1)),
            (" 010", Ok(10)),
            ("", Err(Status::NO_NUMBER)),
            ("-1", Err(Status::NO_NUMBER)),
            ("+1", Err(Status::NO_NUMBER)),
            ("0x1", Err(Status::ERROR)),
            ("1 ", Err(Status::ERROR)),
            ("99999999999999999999999", Err(Status::OUT_OF_RANGE)),
        ] {
            assert_eq!(decimal(text), number, "{text:?}");
        }
    }

    #[test]
    fn no_more_loops_are_left_than_there_are() {
        let mut jumps = Jumps::default();
        assert_eq!((jumps.leave(&[], false), jumps.leaves()), (Status::TRUE, false));
        jumps.enter_loop();
        jumps.enter_loop();
        assert_eq!(jumps.leave(&["0".to_owned()], false), Status::ERROR);
        assert_eq!(jumps.leave(&["1".to_owned(), "1".to_owned()], false), Status::ERROR);
        assert!(!jumps.leaves());
        assert_eq!(jumps.leave(&["9".to_owned()], true), Status::TRUE);
        assert!(jumps.leaves() && !jumps.has_next_iteration());
        jumps.end_loop();
        assert!(jumps.has_next_iteration() && !jumps.leaves());
    }
}
