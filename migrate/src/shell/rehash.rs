//! Options for how the target hashes received memory.

/// How the target computes its hash for memory verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Rehash {
    /// Pages are hashed as they arrive, and the hashes are combined at the end.
    #[default]
    Incremental,
    /// The pages to verify are read and hashed again at the end. This is slow, but shows that nothing else wrote to
    /// them.
    Full,
}
