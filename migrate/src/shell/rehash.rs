//! Options for how the target hashes received memory.

/// How the target computes its hash for memory verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Rehash {
    /// The target hashes each page as it arrives, and combines the page hashes at the end of the migration.
    #[default]
    Incremental,
    /// The pages to verify are read back and hashed again at the end of the migration. This is slow, but shows that
    /// nothing overwrote them after they arrived.
    Full,
}
