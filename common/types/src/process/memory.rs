//! Status of a VM process that saves guest memory to a volume or restores it.

words! {
    /// Progress of a memory save or restore, as reported in `StoredMemoryStatus.phase`.
    MemoryPhase {
        /// Guest memory is being saved to the volume while the guest runs.
        Saving = "saving",
        /// The memory and the disks are durable. The guest stays paused until the pool commits or abandons the save.
        Saved = "saved",
        /// The save was abandoned, and the guest keeps running.
        Abandoned = "abandoned",
        /// The memory is being loaded and the machine restored.
        Loading = "loading",
        /// The machine is restored, and stays paused until the pool marks the saved memory as used.
        Loaded = "loaded",
        /// The guest runs, and pages that it has not touched yet are still in the saved memory volume.
        Filling = "filling",
        /// All guest pages are loaded, and the memory volume is no longer needed.
        Complete = "complete",
        /// Pages can't be read from the volume, so the guest can't continue.
        Lost = "lost",
    }
}
