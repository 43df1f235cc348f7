//! Input to the guest's serial console, deduplicated so that a repeated request types nothing twice.

use std::collections::VecDeque;

/// Maximum number of console sessions remembered, far more than use one console at a time.
const SESSIONS_MAX: usize = 16;

/// Tracks how many bytes of serial console input each session has sent to the guest.
#[derive(Debug, Default)]
pub struct Keyboard {
    /// Name and next input offset of each session, most recently used last.
    sessions: VecDeque<(String, u64)>,
}

impl Keyboard {
    /// Passes console input to the guest, skipping the bytes that this session has already delivered. Returns the
    /// session's next input offset.
    ///
    /// `type_in` returns how many bytes it accepted. An unknown session, for example after a migration, starts at
    /// `offset`.
    pub fn take(
        &mut self,
        session: &str,
        offset: u64,
        data: &[u8],
        type_in: impl FnOnce(&[u8]) -> usize,
    ) -> u64 {
        let known = self.sessions.iter().position(|(name, _)| name == session);
        let next = match known.and_then(|index| self.sessions.remove(index)) {
            Some((_, next)) => next,
            None => offset,
        };
        // Skip the bytes that this session has already typed. If `offset` lies beyond them, type nothing, since console
        // input must have no gaps.
        let seen = next.checked_sub(offset).and_then(|seen| usize::try_from(seen).ok());
        let fresh = seen.and_then(|seen| data.get(seen..)).unwrap_or_default();
        let taken = if fresh.is_empty() { 0 } else { type_in(fresh) };
        let next = next.saturating_add(taken as u64);
        self.sessions.push_back((session.to_owned(), next));
        if self.sessions.len() > SESSIONS_MAX {
            self.sessions.pop_front();
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `data` as console input to a serial port that accepts at most `room` bytes. Returns the accepted text and
    /// the next input offset.
    fn typed(keyboard: &mut Keyboard, session: &str, offset: u64, data: &str, room: usize) -> (String, u64) {
        let mut line = String::new();
        let next = keyboard.take(session, offset, data.as_bytes(), |bytes| {
            let taken = bytes.len().min(room);
            line.push_str(std::str::from_utf8(&bytes[..taken]).unwrap());
            taken
        });
        (line, next)
    }

    #[test]
    fn a_repeated_request_types_nothing_twice() {
        let mut keyboard = Keyboard::default();
        assert_eq!(typed(&mut keyboard, "a", 0, "root", 99), ("root".to_owned(), 4));
        assert_eq!(typed(&mut keyboard, "a", 0, "root", 99), (String::new(), 4));
        assert_eq!(typed(&mut keyboard, "a", 2, "ot\n", 99), ("\n".to_owned(), 5));
        // Check that each console session tracks its own input offset.
        assert_eq!(typed(&mut keyboard, "b", 0, "ls", 99), ("ls".to_owned(), 2));
        assert_eq!(typed(&mut keyboard, "a", 5, "x", 99), ("x".to_owned(), 6));
    }

    #[test]
    fn what_has_no_room_is_typed_later_and_nothing_is_skipped() {
        let mut keyboard = Keyboard::default();
        assert_eq!(typed(&mut keyboard, "a", 0, "abcdef", 2), ("ab".to_owned(), 2));
        assert_eq!(typed(&mut keyboard, "a", 4, "ef", 99), (String::new(), 2), "there was a gap");
        assert_eq!(typed(&mut keyboard, "a", 2, "cdef", 99), ("cdef".to_owned(), 6));
        assert_eq!(typed(&mut keyboard, "moved", 70, "ab", 99), ("ab".to_owned(), 72));
    }

    #[test]
    fn the_memory_of_sittings_is_bounded() {
        let mut keyboard = Keyboard::default();
        for number in 0..100 {
            typed(&mut keyboard, &number.to_string(), 0, "x", 99);
        }
        assert_eq!(keyboard.sessions.len(), SESSIONS_MAX);
    }
}
