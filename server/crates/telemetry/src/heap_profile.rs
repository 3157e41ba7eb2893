//! A sampling heap profiler with pprof output.
//!
//! As in Go, about one allocation is sampled per 512 KiB that a thread allocates, and the results
//! are scaled up. Until [`start`] is called, the overhead is one atomic load per allocation.
//!
//! Only Rust allocations are seen. RocksDB bypasses the Rust allocator, and its usage is in
//! `/metrics`.
//!
//! An allocator requires `unsafe`. This one forwards every call unchanged to the inner allocator,
//! and never dereferences the addresses it sees.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::c_void;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use super::profile::{InternTables, messages};

/// Mean bytes between samples, as in Go.
const SAMPLE_BYTES: u64 = 512 << 10;
/// Maximum frames per stack, as in Go.
const FRAMES_MAX: usize = 64;
/// The maximum number of distinct stacks. Further stacks share one entry, to keep the profile
/// small.
const STACKS_MAX: usize = 16 << 10;
/// The size of [`FILTER`]. A 4 GiB heap has about 8000 live samples, so false positives are rare.
const FILTER_SLOTS: usize = 1 << 18;

static ENABLED: AtomicBool = AtomicBool::new(false);
/// A counting filter of live sample addresses. Thanks to the filter, freeing an unsampled address
/// rarely locks [`SAMPLES`]. A count that reaches `u8::MAX` is never decremented.
static FILTER: [AtomicU8; FILTER_SLOTS] = [const { AtomicU8::new(0) }; FILTER_SLOTS];
/// Uses the standard library's mutex, which does not allocate.
static SAMPLES: Mutex<Option<Samples>> = Mutex::new(None);

thread_local! {
    static BYTES_UNTIL_SAMPLE: Cell<u64> = const { Cell::new(SAMPLE_BYTES) };
    static RNG_STATE: Cell<u64> = const { Cell::new(0) };
    /// Reentrancy guard: set while the thread is working on the samples.
    static IN_PROFILER: Cell<bool> = const { Cell::new(false) };
}

/// An allocator whose allocations are sampled.
#[derive(Clone, Copy, Debug, Default)]
pub struct SamplingAllocator<A>(pub A);

// SAFETY: every call is forwarded unchanged to the inner allocator, and its result is returned.
unsafe impl<A: GlobalAlloc> GlobalAlloc for SamplingAllocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the inner allocator's requirements.
        let address = unsafe { self.0.alloc(layout) };
        if ENABLED.load(Ordering::Relaxed) {
            on_alloc(address, layout.size());
        }
        address
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        let address = unsafe { self.0.alloc_zeroed(layout) };
        if ENABLED.load(Ordering::Relaxed) {
            on_alloc(address, layout.size());
        }
        address
    }

    #[inline]
    unsafe fn realloc(&self, address: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !ENABLED.load(Ordering::Relaxed) {
            // SAFETY: as above.
            return unsafe { self.0.realloc(address, layout, size) };
        }
        // Record the free before another allocation can reuse the address.
        on_free(address);
        // SAFETY: as above.
        let new_address = unsafe { self.0.realloc(address, layout, size) };
        on_alloc(new_address, size);
        new_address
    }

    #[inline]
    unsafe fn dealloc(&self, address: *mut u8, layout: Layout) {
        if ENABLED.load(Ordering::Relaxed) {
            on_free(address);
        }
        // SAFETY: as above.
        unsafe { self.0.dealloc(address, layout) };
    }
}

/// Starts sampling for the rest of the process's lifetime.
pub fn start() {
    SAMPLES
        .lock()
        .expect("the lock is not poisoned")
        .get_or_insert_default();
    ENABLED.store(true, Ordering::Relaxed);
}

#[derive(Default)]
struct Samples {
    /// Stack ids by their code addresses, innermost first.
    stack_ids: HashMap<Box<[usize]>, usize>,
    /// Totals by stack id. Id 0 aggregates all stacks beyond `STACKS_MAX`.
    totals: Vec<StackTotals>,
    /// Sizes and stacks of live samples by their addresses.
    live: HashMap<usize, (u64, usize)>,
}

/// The allocations of one stack, estimated from its samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct StackTotals {
    allocated: Weight,
    live: Weight,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Weight {
    count: f64,
    bytes: f64,
}

/// The allocations that one sample of this size represents. Large ones are nearly always sampled,
/// small ones rarely.
fn weight(bytes: u64) -> Weight {
    let size = bytes.max(1) as f64;
    let probability = 1.0 - (-size / SAMPLE_BYTES as f64).exp();
    Weight {
        count: 1.0 / probability,
        bytes: size / probability,
    }
}

impl Weight {
    fn add(&mut self, sign: f64, other: Self) {
        self.count += sign * other.count;
        self.bytes += sign * other.bytes;
    }
}

fn filter_counter(address: usize) -> &'static AtomicU8 {
    // Fibonacci hashing, because aligned addresses share their low bits.
    let hash = (address as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    &FILTER[(hash >> 32) as usize % FILTER_SLOTS]
}

#[inline]
fn on_alloc(address: *mut u8, size: usize) {
    let size = size as u64;
    // An exiting thread's thread-locals may already be destroyed.
    let is_due = BYTES_UNTIL_SAMPLE.try_with(|left| match left.get().checked_sub(size) {
        Some(rest) if rest > 0 => {
            left.set(rest);
            false
        }
        _ => {
            left.set(next_interval());
            true
        }
    });
    if is_due.unwrap_or(false) && !address.is_null() {
        sample(address as usize, size);
    }
}

/// Bytes until the next sample. Exponentially distributed, to avoid aliasing with periodic
/// allocations.
fn next_interval() -> u64 {
    let random = RNG_STATE.try_with(|random| {
        let mut state = random.get();
        if state == 0 {
            // Seed from the thread-local's address, which differs per thread. The seed must not be
            // zero.
            state = std::ptr::from_ref(random) as u64 | 1;
        }
        // xorshift64.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        random.set(state);
        state
    });
    let fraction = (random.unwrap_or(1) >> 11) as f64 / (1_u64 << 53) as f64;
    let interval = -(1.0 - fraction).ln() * SAMPLE_BYTES as f64;
    (interval as u64).max(1)
}

/// Runs `work` without sampling its allocations. A nested call returns `None` without running it.
fn without_sampling<R>(work: impl FnOnce() -> R) -> Option<R> {
    let is_reentrant = IN_PROFILER
        .try_with(|in_profiler| in_profiler.replace(true))
        .unwrap_or(true);
    if is_reentrant {
        return None;
    }
    let result = work();
    let _ = IN_PROFILER.try_with(|in_profiler| in_profiler.set(false));
    Some(result)
}

/// Runs `work` with the samples locked. `work` may allocate, but must not take other locks.
fn with_samples<R>(work: impl FnOnce(&mut Samples) -> R) -> Option<R> {
    let lock_and_run = || match SAMPLES.lock() {
        Ok(mut samples) => samples.as_mut().map(work),
        Err(_) => None,
    };
    without_sampling(lock_and_run).flatten()
}

#[cold]
fn sample(address: usize, size: u64) {
    let mut frames = [0; FRAMES_MAX];
    let mut count = 0;
    // Unwind before locking the samples: `backtrace` has its own lock, and symbolization allocates
    // while holding it.
    without_sampling(|| {
        backtrace::trace(|frame| {
            frames[count] = frame.ip() as usize;
            count += 1;
            count < FRAMES_MAX
        });
    });
    if count > 0 {
        with_samples(|samples| samples.record_alloc(address, size, &frames[..count]));
    }
}

#[inline]
fn on_free(address: *mut u8) {
    if filter_counter(address as usize).load(Ordering::Relaxed) != 0 {
        with_samples(|samples| samples.record_free(address as usize));
    }
}

impl Samples {
    fn record_alloc(&mut self, address: usize, size: u64, frames: &[usize]) {
        if self.totals.is_empty() {
            self.totals.push(StackTotals::default());
        }
        let stack_id = match self.stack_ids.get(frames) {
            Some(stack_id) => *stack_id,
            None if self.stack_ids.len() == STACKS_MAX => 0,
            None => {
                let stack_id = self.totals.len();
                self.stack_ids.insert(frames.into(), stack_id);
                self.totals.push(StackTotals::default());
                stack_id
            }
        };
        let total = &mut self.totals[stack_id];
        total.allocated.add(1.0, weight(size));
        total.live.add(1.0, weight(size));
        self.live.insert(address, (size, stack_id));
        // A saturated count stays saturated.
        let _ = filter_counter(address).try_update(Ordering::Relaxed, Ordering::Relaxed, |count| {
            count.checked_add(1)
        });
    }

    fn record_free(&mut self, address: usize) {
        let Some((size, stack_id)) = self.live.remove(&address) else {
            return;
        };
        self.totals[stack_id].live.add(-1.0, weight(size));
        let _ = filter_counter(address).try_update(Ordering::Relaxed, Ordering::Relaxed, |count| {
            (count != u8::MAX).then_some(count.saturating_sub(1))
        });
    }
}

/// The profile's default sample type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// Memory in use.
    Live,
    /// All allocations so far.
    Allocated,
}

/// The encoded `perftools.profiles.Profile`, or `None` before [`start`]. Symbolization takes
/// seconds.
#[must_use]
pub fn heap_profile(view: View) -> Option<Vec<u8>> {
    if !ENABLED.load(Ordering::Relaxed) {
        return None;
    }
    // Symbolize without the lock, since that is slow and allocates.
    let (stack_ids, totals) =
        with_samples(|samples| (samples.stack_ids.clone(), samples.totals.clone()))?;

    let mut tables = InternTables::default();
    tables.intern("");
    let mut kind = |kind, unit| messages::ValueType {
        kind: tables.intern(kind),
        unit: tables.intern(unit),
    };
    let sample_types = vec![
        kind("alloc_objects", "count"),
        kind("alloc_space", "bytes"),
        kind("inuse_objects", "count"),
        kind("inuse_space", "bytes"),
    ];
    let period_type = kind("space", "bytes");
    let allocated_type = sample_types[1].kind;
    let live_type = sample_types[3].kind;

    let empty_stack: Box<[usize]> = Box::default();
    let samples = stack_ids
        .iter()
        .map(|(frames, stack_id)| (frames, totals[*stack_id]))
        .chain(totals.first().map(|overflow| (&empty_stack, *overflow)))
        .filter(|(_, total)| total.allocated.count > 0.0)
        .map(|(frames, total)| messages::Sample {
            locations: locations(&mut tables, frames),
            values: [
                total.allocated.count,
                total.allocated.bytes,
                total.live.count,
                total.live.bytes,
            ]
            // Rounding may leave a slightly negative value.
            .map(|value| value.round().max(0.0) as i64)
            .to_vec(),
            labels: Vec::new(),
        })
        .collect();

    Some(tables.finish(messages::Profile {
        sample_types,
        samples,
        period_type: Some(period_type),
        period: i64::try_from(SAMPLE_BYTES).unwrap_or(i64::MAX),
        default_sample_type: match view {
            View::Live => live_type,
            View::Allocated => allocated_type,
        },
        ..Default::default()
    }))
}

/// A stack's locations, without the frames of this file and the allocator.
fn locations(tables: &mut InternTables, frames: &[usize]) -> Vec<u64> {
    let mut is_allocator_frame = true;
    let mut locations = Vec::new();
    for address in frames {
        let mut lines = Vec::new();
        // This is the return address. The call is just before it.
        let call = address.saturating_sub(1) as *mut c_void;
        backtrace::resolve(call, |symbol| {
            let name = symbol
                .name()
                .map_or_else(String::new, |name| name.to_string());
            let system_name = symbol
                .name()
                .and_then(|name| name.as_str().map(str::to_owned))
                .unwrap_or_default();
            is_allocator_frame &= [
                "heap_profile",
                "backtrace::",
                "GlobalAlloc",
                "__rust_",
                "__rustc",
            ]
            .iter()
            .any(|marker| name.contains(marker));
            let file = symbol
                .filename()
                .map(|path| path.display().to_string())
                .unwrap_or_default();
            let function = tables.function(&name, &system_name, &file);
            lines.push((function, symbol.lineno().map_or(0, i64::from)));
        });

        if !is_allocator_frame && !lines.is_empty() {
            locations.push(tables.location(lines));
        }
    }
    locations
}

#[cfg(test)]
mod tests {
    use std::alloc::System;

    use super::*;

    #[test]
    fn a_sample_is_weighted_by_its_probability() {
        // Small allocations are sampled about once per 512 KiB, and large ones always.
        let small = weight(1024);
        assert!((small.bytes - 524_800.0).abs() < 200.0, "{small:?}");
        let large = weight(100 << 20);
        assert!((large.count - 1.0).abs() < 1e-6, "{large:?}");
    }

    #[test]
    fn an_allocation_is_live_until_it_is_freed() {
        let allocator = SamplingAllocator(System);
        let layout = Layout::from_size_align(64 << 20, 8).expect("a layout");
        start();
        let live = || {
            with_samples(|samples| {
                let live = samples.live.values().filter(|(size, _)| *size == 64 << 20);
                live.count()
            })
            .expect("the samples are not in use")
        };

        // SAFETY: the layout is not empty, and the memory is freed with the layout it was allocated
        // with.
        unsafe {
            let address = allocator.alloc(layout);
            assert_eq!(live(), 1);
            let profile = heap_profile(View::Live).expect("sampling is enabled");
            let text = String::from_utf8_lossy(&profile).into_owned();
            for expected in [
                "inuse_space",
                "alloc_objects",
                "an_allocation_is_live_until_it_is_freed",
            ] {
                assert!(text.contains(expected), "no {expected} in {text}");
            }

            let new_address = allocator.realloc(address, layout, 1 << 20);
            assert_eq!(live(), 0);
            allocator.dealloc(
                new_address,
                Layout::from_size_align(1 << 20, 8).expect("a layout"),
            );
        }

        let totals =
            with_samples(|samples| samples.totals.clone()).expect("the samples are not in use");
        let allocated: f64 = totals.iter().map(|total| total.allocated.bytes).sum();
        assert!(allocated >= f64::from(64 << 20), "{allocated}");
    }

    #[test]
    fn the_mean_interval_is_the_sampling_period() {
        let count = 10_000_u64;
        let sum: u64 = (0..count).map(|_| next_interval()).sum();
        let mean = (sum / count) as f64;
        let expected = SAMPLE_BYTES as f64;
        assert!((mean - expected).abs() < expected / 10.0, "{mean}");
    }
}
