//! Status of a VM process that saves guest memory to a volume or restores it.

words! {
    /// Progress of a memory save or restore, as reported in `StoredMemoryStatus.phase`.
    MemoryPhase {
        /// Guest memory is being saved to the volume while the guest runs.
        Saving = "saving",
        /// The guest's saved memory and its disks are durable. It stays paused until the pool commits or abandons the
        /// save.
        Saved = "saved",
        /// Saving the guest's memory was abandoned, and the guest keeps running.
        Abandoned = "abandoned",
        /// The VM's saved memory is being loaded from its volume, and its machine state restored.
        Loading = "loading",
        /// The VM is restored from its saved memory, and stays paused until the pool marks that memory as used.
        Loaded = "loaded",
        /// The guest runs, and pages that it has not touched yet are still in the saved memory volume.
        Filling = "filling",
        /// All guest pages are loaded, and the memory volume is no longer needed.
        Complete = "complete",
        /// Pages can't be read from the volume, so the guest can't continue.
        Lost = "lost",
    }
}
