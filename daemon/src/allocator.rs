//! The global allocator, and returning memory to the system after a burst of work.
//!
//! jemalloc handles many small, long-lived objects with less work than glibc's allocator, and releases memory that has
//! been unused for ten seconds; its settings are in .cargo/config.toml. This module also unmaps code pages that only
//! start-up or a burst needed.

use std::ops::Range;
use std::time::Duration;

use nomadd_runtime::{Runtime, TaskKind};
use rustix::mm::Advice;
use rustix::time::ClockId;
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// How often the process samples its CPU time.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// This much CPU time between two samples counts as a burst.
const BURST_THRESHOLD: Duration = Duration::from_millis(250);

/// Starts jemalloc's background thread, and an async task that releases memory and code pages after each burst.
/// Start-up counts as the first burst.
pub fn start_memory_reclaimer(runtime: &Runtime) {
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        tracing::debug!(%error, "cannot start jemalloc's background thread; unused memory is released only during activity");
    }
    let thread_pool = runtime.blocking_pool.clone();
    runtime.tasks.spawn(TaskKind::Background, async move {
        let (mut had_burst, mut previous_cpu) = (true, cpu_time());
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let current_cpu = cpu_time();
            if current_cpu.saturating_sub(previous_cpu) > BURST_THRESHOLD {
                had_burst = true;
            } else if std::mem::take(&mut had_burst) {
                // Releasing gigabytes blocks for a while.
                let _aborted_at_shutdown = thread_pool.run(|| (purge(), unmap_code())).await;
            }
            previous_cpu = current_cpu;
        }
    });
}

/// The CPU time used by all threads of this process.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Releases the unused pages of all arenas.
fn purge() {
    use std::ptr::null_mut;
    // SAFETY: the name is NUL-terminated, and this control takes and returns nothing. 4096 means all arenas.
    let code =
        unsafe { tikv_jemalloc_sys::mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    if code != 0 {
        tracing::debug!(code, "cannot purge jemalloc's arenas; unused memory is released gradually");
    }
}

/// Unmaps the binary's code pages. Code that runs again is mapped from the page cache, at a microsecond per 16 pages,
/// and the kernel may evict the rest. Probes and breakpoints set earlier are lost.
fn unmap_code() {
    let function_address = unmap_code as *const () as usize;
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    if let Some(code) = maps.lines().filter_map(code_range).find(|code| code.contains(&function_address)) {
        let start = std::ptr::without_provenance_mut(code.start);
        // SAFETY: code of this binary is never written, and has the same content when it is mapped again.
        let _still_mapped = unsafe { rustix::mm::madvise(start, code.len(), Advice::LinuxDontNeed) };
    }
}

/// The address range of a line of `/proc/self/maps`, if it is file-backed code.
fn code_range(line: &str) -> Option<Range<usize>> {
    let mut fields = line.split_whitespace();
    let (addresses, permissions, file) = (fields.next()?, fields.next()?, fields.nth(3)?);
    let (start, end) = addresses.split_once('-')?;
    let address = |text| usize::from_str_radix(text, 16).ok();
    (permissions == "r-xp" && file.starts_with('/')).then_some(address(start)?..address(end)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The resident size of file-backed mappings, mostly code, in kB.
    fn file_rss_kb() -> Option<usize> {
        let text = std::fs::read_to_string("/proc/self/status").ok()?;
        text.lines().find_map(|line| line.strip_prefix("RssFile:")?.split_whitespace().next()?.parse().ok())
    }

    #[test]
    fn only_file_backed_code_is_unmapped_and_it_is_paged_in_again() {
        let parse = |line| code_range(line);
        assert_eq!(parse("1000-3000 r-xp 00001000 fe:00 1234    /usr/bin/nomadd"), Some(0x1000..0x3000));
        assert_eq!(parse("1000-3000 r-xp 00001000 fe:00 1234    /usr/bin/nomadd (deleted)"), Some(0x1000..0x3000));
        for other in [
            "1000-3000 r--p 00001000 fe:00 1234    /usr/bin/nomadd",
            "1000-3000 rw-p 00000000 00:00 0",
            "1000-3000 r-xp 00000000 00:00 0       [vdso]",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
        // Concurrent tests run code that is mapped again at once.
        let shrinks = || {
            let before = file_rss_kb().unwrap();
            unmap_code();
            file_rss_kb().unwrap() < before
        };
        assert!((0..100).any(|_| shrinks()));
    }
}
