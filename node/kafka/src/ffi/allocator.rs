//! Configures the C library's allocator, which librdkafka and the Rust code share.

/// Limits glibc to one arena for each core, instead of eight, unless `MALLOC_ARENA_MAX` is set.
///
/// Only the threads of an arena reuse its free memory. Each pipeline starts other threads, so with
/// many arenas, a node with a large task keeps twice the memory that it uses.
pub fn limit_allocator_arenas() {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none()
        && let Ok(cores) = std::thread::available_parallelism()
        && let Ok(arenas) = cores.get().max(2).try_into()
    {
        // SAFETY: `mallopt` takes no pointer, and locks the allocator while it stores the value.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas) };
    }
}
