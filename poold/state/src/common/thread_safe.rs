//! Shortens the build of the crates whose futures hold the pool state.

/// Declares a large type as `Send` and `Sync`. Otherwise rustc walks through all of its fields again for each
/// `async_trait` method that uses the type, which dominates the compile time of the API.
#[macro_export]
macro_rules! declare_thread_safe {
    ($type:ty) => {
        #[cfg(not(test))]
        // SAFETY: the crate's unit tests are built without the declarations, and the compiler proves both traits there.
        unsafe impl Send for $type {}
        #[cfg(not(test))]
        // SAFETY: as above.
        unsafe impl Sync for $type {}

        const _: fn(&$type) -> &(dyn Send + Sync) = |value| value;
    };
}
