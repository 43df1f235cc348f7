//! MSI-X interrupts, with one vector per cause (PCI Local Bus 3.0, 6.8.2; virtio 1.2, 4.1.5.1).
//!
//! ```text
//!  cause ──vector of the queue──▶ entry of the table ─┬─ unmasked ──▶ sink, at once
//!                                                     └─ masked ────▶ pending until it is unmasked
//! ```
//! A guest that hasn't enabled MSI-X gets no interrupts; there is no legacy INTx fallback.

use super::state::{MessageState, MessagesState, VECTORS_MAX};
use crate::virtio::device::{Cause, Messages};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Size of an MSI-X table entry: address, data and vector control.
pub const ENTRY_BYTES: u64 = 16;

/// Vector number that means "no vector assigned".
pub const NO_VECTOR: u16 = 0xffff;

/// Enable and function mask bits of the MSI-X message control register.
pub const CONTROL_ENABLED: u16 = 1 << 15;
pub const CONTROL_MASKED: u16 = 1 << 14;

/// Delivers MSI messages to the vCPUs.
pub trait MessageSink: Send + Sync {
    /// Delivers one MSI message.
    fn send(&self, address: u64, data: u32);
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    address: u64,
    data: u32,
    /// Vector control word. Only bit 0, the mask bit, is defined.
    control: u32,
}

struct Table {
    control: u16,
    entries: Vec<Entry>,
    pending: u64,
    config_vector: u16,
    queue_vectors: Vec<u16>,
}

/// The MSI-X state of one PCI function.
pub struct Msix {
    sink: Arc<dyn MessageSink>,
    table: Mutex<Table>,
}

impl Table {
    fn new(queues: u16) -> Self {
        let masked = Entry { address: 0, data: 0, control: 1 };
        let queues = usize::from(queues);
        Self {
            control: 0,
            entries: vec![masked; (queues + 1).min(VECTORS_MAX)],
            pending: 0,
            config_vector: NO_VECTOR,
            queue_vectors: vec![NO_VECTOR; queues],
        }
    }

    fn known(&self, vector: u16) -> u16 {
        if usize::from(vector) < self.entries.len() { vector } else { NO_VECTOR }
    }

    /// Sends the pending MSI-X interrupts that are not masked.
    fn flush(&mut self, sink: &dyn MessageSink) {
        if self.control & (CONTROL_ENABLED | CONTROL_MASKED) != CONTROL_ENABLED {
            return;
        }
        for (vector, entry) in self.entries.iter().enumerate() {
            if self.pending >> vector & 1 == 1 && entry.control & 1 == 0 {
                self.pending &= !(1 << vector);
                sink.send(entry.address, entry.data);
            }
        }
    }
}

impl Messages for Msix {
    fn send(&self, cause: Cause) {
        let mut table = self.table();
        let vector = match cause {
            Cause::Config => table.config_vector,
            Cause::Queue(queue) => table.queue_vectors.get(usize::from(queue)).copied().unwrap_or(NO_VECTOR),
        };
        if vector != NO_VECTOR && table.control & CONTROL_ENABLED != 0 {
            table.pending |= 1 << vector;
            table.flush(&*self.sink);
        }
    }
}

impl Msix {
    /// Creates the MSI-X table for a device with `queues` queues, with all vectors masked.
    pub fn new(queues: u16, sink: Arc<dyn MessageSink>) -> Self {
        Self { sink, table: Mutex::new(Table::new(queues)) }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of MSI-X table entries.
    pub fn vectors(&self) -> u16 {
        u16::try_from(self.table().entries.len()).expect("bounded by VECTORS_MAX")
    }

    /// Handles a guest write to the MSI-X message control register.
    pub fn set_control(&self, control: u16) {
        let mut table = self.table();
        table.control = control & (CONTROL_ENABLED | CONTROL_MASKED);
        table.flush(&*self.sink);
    }

    /// Returns the vector assigned to an interrupt cause.
    pub fn vector(&self, cause: Cause) -> u16 {
        let table = self.table();
        match cause {
            Cause::Config => table.config_vector,
            Cause::Queue(queue) => table.queue_vectors.get(usize::from(queue)).copied().unwrap_or(NO_VECTOR),
        }
    }

    /// Assigns an MSI-X vector to a virtqueue or to configuration changes. An invalid vector is stored as `NO_VECTOR`,
    /// which the driver then reads back.
    pub fn set_vector(&self, cause: Cause, vector: u16) {
        let mut table = self.table();
        let vector = table.known(vector);
        match cause {
            Cause::Config => table.config_vector = vector,
            Cause::Queue(queue) => {
                if let Some(place) = table.queue_vectors.get_mut(usize::from(queue)) {
                    *place = vector;
                }
            }
        }
    }

    /// Clears all vector assignments and pending messages, on a device reset.
    pub fn reset_vectors(&self) {
        let mut table = self.table();
        table.config_vector = NO_VECTOR;
        table.queue_vectors.fill(NO_VECTOR);
        table.pending = 0;
    }

    /// Handles a guest read of the MSI-X table, in 32-bit words.
    pub fn read_table(&self, offset: u64, out: &mut [u8]) {
        let table = self.table();
        for (word, out) in (offset / 4..).zip(out.chunks_exact_mut(4)) {
            let entry = usize::try_from(word / 4).ok().and_then(|index| table.entries.get(index));
            let value = entry.map_or(0, |entry| match word % 4 {
                0 => entry.address as u32,
                1 => (entry.address >> 32) as u32,
                2 => entry.data,
                _ => entry.control,
            });
            out.copy_from_slice(&value.to_le_bytes());
        }
    }

    /// Handles a guest write to the MSI-X table.
    pub fn write_table(&self, offset: u64, data: &[u8]) {
        let mut table = self.table();
        for (word, data) in (offset / 4..).zip(data.chunks_exact(4)) {
            let value = u32::from_le_bytes([data[0], data[1], data[2], data[3]]);
            let index = usize::try_from(word / 4).unwrap_or(usize::MAX);
            let Some(entry) = table.entries.get_mut(index) else { return };
            match word % 4 {
                0 => entry.address = entry.address & !0xffff_ffff | u64::from(value),
                1 => entry.address = entry.address & 0xffff_ffff | u64::from(value) << 32,
                2 => entry.data = value,
                _ => entry.control = value & 1,
            }
        }
        table.flush(&*self.sink);
    }

    /// Returns the MSI-X pending bit array, with one bit per interrupt vector.
    pub fn pending(&self) -> u64 {
        self.table().pending
    }

    /// Saves the MSI-X state for a migration.
    pub fn save(&self) -> MessagesState {
        let table = self.table();
        let entry = |entry: &Entry| MessageState {
            address: entry.address,
            data: entry.data,
            masked: entry.control & 1 == 1,
        };
        MessagesState {
            control: table.control,
            entries: table.entries.iter().map(entry).collect(),
            pending: table.pending,
            config_vector: table.config_vector,
            queue_vectors: table.queue_vectors.clone(),
        }
    }

    /// Restores a saved MSI-X state. The source has already sent all unmasked pending messages.
    ///
    /// # Errors
    /// The state belongs to a device with a different number of queues.
    pub fn restore(&self, state: &MessagesState) -> Result<(), String> {
        let mut table = self.table();
        let (here, there) = (table.entries.len(), state.entries.len());
        if here != there || table.queue_vectors.len() != state.queue_vectors.len() {
            return Err(format!("it has {here} interrupts here and {there} at the source"));
        }
        let entry = |entry: &MessageState| Entry {
            address: entry.address,
            data: entry.data,
            control: u32::from(entry.masked),
        };
        let restored = Table {
            control: state.control & (CONTROL_ENABLED | CONTROL_MASKED),
            entries: state.entries.iter().map(entry).collect(),
            pending: state.pending,
            config_vector: table.known(state.config_vector),
            queue_vectors: state.queue_vectors.iter().map(|vector| table.known(*vector)).collect(),
        };
        *table = restored;
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A sink that records the MSI messages sent.
    #[derive(Default)]
    pub struct Sent(Mutex<Vec<(u64, u32)>>);

    impl Sent {
        pub fn take(&self) -> Vec<(u64, u32)> {
            std::mem::take(&mut self.0.lock().unwrap())
        }
    }

    impl MessageSink for Sent {
        fn send(&self, address: u64, data: u32) {
            self.0.lock().unwrap().push((address, data));
        }
    }

    fn set_entry(msix: &Msix, vector: u64, data: u32, control: u32) {
        for (word, value) in (0..).zip([0xfee0_0000, 0, data, control]) {
            msix.write_table(vector * ENTRY_BYTES + word * 4, &value.to_le_bytes());
        }
    }

    #[test]
    fn each_cause_sends_its_own_message_once_messages_are_on() {
        let sent = Arc::new(Sent::default());
        let msix = Msix::new(2, sent.clone());
        assert_eq!(msix.vectors(), 3);
        (0..3).for_each(|vector| set_entry(&msix, vector, 0x40 + vector as u32, 0));
        msix.set_vector(Cause::Config, 0);
        msix.set_vector(Cause::Queue(0), 1);
        msix.set_vector(Cause::Queue(1), 2);
        msix.send(Cause::Queue(0));
        assert_eq!((sent.take(), msix.pending()), (vec![], 0), "the guest has not asked for messages");
        msix.set_control(CONTROL_ENABLED);
        [Cause::Queue(1), Cause::Config, Cause::Queue(0), Cause::Queue(7)]
            .into_iter()
            .for_each(|cause| msix.send(cause));
        assert_eq!(sent.take(), [0x42, 0x40, 0x41].map(|data| (0xfee0_0000, data)));
        msix.reset_vectors();
        msix.send(Cause::Queue(0));
        assert_eq!(sent.take(), []);
    }

    #[test]
    fn a_masked_message_waits_and_comes_once() {
        let sent = Arc::new(Sent::default());
        let msix = Msix::new(1, sent.clone());
        set_entry(&msix, 1, 7, 1);
        msix.set_vector(Cause::Queue(0), 1);
        msix.set_control(CONTROL_ENABLED);
        msix.send(Cause::Queue(0));
        msix.send(Cause::Queue(0));
        assert_eq!((sent.take(), msix.pending()), (vec![], 0b10));
        set_entry(&msix, 1, 7, 0);
        assert_eq!((sent.take(), msix.pending()), (vec![(0xfee0_0000, 7)], 0));
        msix.set_control(CONTROL_ENABLED | CONTROL_MASKED);
        msix.send(Cause::Queue(0));
        assert_eq!(sent.take(), []);
        msix.set_control(CONTROL_ENABLED);
        assert_eq!(sent.take().len(), 1);
    }

    #[test]
    fn a_vector_that_does_not_exist_is_none_and_no_offset_harms() {
        let msix = Msix::new(1, Arc::new(Sent::default()));
        msix.set_vector(Cause::Queue(0), 2);
        msix.set_vector(Cause::Queue(9), 1);
        assert_eq!(msix.vector(Cause::Queue(0)), NO_VECTOR);
        let mut out = [1; 8];
        for offset in [0, 2 * ENTRY_BYTES - 4, 2 * ENTRY_BYTES, u64::MAX - 7] {
            msix.write_table(offset, &[0xff; 8]);
            msix.read_table(offset, &mut out);
        }
        assert_eq!(out, [0; 8]);
    }

    #[test]
    fn what_waits_moves_with_the_machine() {
        let sent = Arc::new(Sent::default());
        let source = Msix::new(1, sent.clone());
        set_entry(&source, 1, 9, 1);
        source.set_vector(Cause::Queue(0), 1);
        source.set_control(CONTROL_ENABLED);
        source.send(Cause::Queue(0));
        let target = Msix::new(1, sent.clone());
        target.restore(&source.save()).unwrap();
        assert_eq!(target.save(), source.save());
        set_entry(&target, 1, 9, 0);
        assert_eq!(sent.take(), [(0xfee0_0000, 9)]);
        assert!(Msix::new(2, sent).restore(&source.save()).is_err());
    }
}
