//! The probe guest's working set: every page carries a stamp of the pass that last wrote it.
//!
//! The number of pages walked is kept at a fixed address, so that the harness can measure progress from outside, even
//! during a migration, without waiting for the console.

use crate::serial::say;
use crate::{sleep, tcg};
use core::arch::asm;
use core::ops::Range;
use core::ptr;

const PAGE: u64 = 4096;
/// Start address of the working set, above the program and its stack.
const START: u64 = 16 << 20;
/// Address of the progress marker and counter: above the program and its stack, below the working set.
const PROGRESS: u64 = 15 << 20;
/// Magic value by which the harness finds the progress counter. Must match the harness's `guest/memory.rs`.
const PROGRESS_MARK: u64 = 0x7072_6f62_6520_7761;
/// Space left unused at the end of memory, where a loader may have placed data.
const RESERVE: u64 = 1 << 20;
/// Assumed TSC frequency, for limiting the rate at which pages are walked.
const TICKS_PER_SECOND: u64 = 2_000_000_000;
/// Number of pages that the rate-limited walker visits between two checks of the clock.
const PACE_PAGES: u64 = 64;
/// Number of pages that the guest's memory sweep visits between two updates of its progress counter.
const SWEEP_PAGES: u64 = 256;
/// Multiplier and increment of the linear congruential generator. A multiplier of 1 modulo 4 and an odd increment give
/// it full period.
const SCATTER_FACTOR: u64 = 0x5851_f42d_4c95_7f2d;
const SCATTER_STEP: u64 = 0x1405_7b7e_f767_814f;
/// Offset within each page at which the guest writes its stamp a second time, so that a half-stale page is detected.
const SECOND: u64 = PAGE - 24;

/// The memory ranges available for the working set.
pub struct Place {
    start: u64,
    end: u64,
    /// Start and end address of the part of high memory that is available for the working set.
    high: (u64, u64),
    /// Whether the pages are zero before the workload's first pass over them.
    is_zero: bool,
}

impl Place {
    /// Selects the guest's unused memory: the free part of low memory, then high memory.
    pub fn free(memory_end: u64, high: (u64, u64)) -> Self {
        Self { start: START, end: memory_end.saturating_sub(RESERVE), high, is_zero: true }
    }

    /// Uses the pages that hold the initrd as the guest's working set.
    pub fn in_initrd((start, end): (u64, u64)) -> Self {
        Self { start: start.next_multiple_of(PAGE).max(START), end, high: (0, 0), is_zero: false }
    }
}

/// The order in which the probe guest visits the pages of its working set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Pages are visited in ascending order of address.
    Ascending,
    /// Pages are visited in pseudo-random order, each once per pass.
    Scattered,
}

/// How much of each page the probe guest writes and checks per visit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Two marker values, one at the start of the page and one near its end.
    Stamps,
    /// Write one word at the start of each page, to dirty as many pages per second as possible.
    Word,
    /// Like `Word`, but all pages get the same value within one pass, so that otherwise empty pages have identical
    /// content.
    Alike,
    /// Fills the whole page with noise that a migration can neither skip nor compress.
    Noise,
    /// Writes one word at the start of each page in the first pass, and only reads it in later passes. Pages are read
    /// in order and with so few instructions that even an emulated CPU is bound by memory access.
    Sweep,
}

/// Memory load that accesses the pages of the guest's working set in repeated passes.
pub struct Walker {
    step: Step,
    order: Order,
    start: u64,
    /// Number of working set pages in the region at `start`; the remaining pages are in the region at `high_start`.
    low_pages: u64,
    high_start: u64,
    /// Whether the pages of the working set contain only zeros before the first pass over them.
    is_zero: bool,
    is_tcg: bool,
    pages: u64,
    next: u64,
    /// Number of pages visited in the current pass over the working set.
    done: u64,
    pass: u64,
    walked: u64,
}

/// Returns the stamp to write into `page` during pass `pass` over the working set. It depends on both, so that
/// misplaced and stale pages are detected.
fn seal(page: u64, pass: u64) -> u64 {
    (page ^ pass.rotate_left(32) ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xff51_afd7_ed55_8ccd)
}

/// Returns the next pseudo-random number (Marsaglia's xorshift, which never reaches zero).
fn next_of(mut number: u64) -> u64 {
    number ^= number << 13;
    number ^= number >> 7;
    number ^ number << 17
}

impl Walker {
    /// Creates a workload that sweeps over `bytes` of memory, or over as much as fits.
    pub fn new(step: Step, order: Order, place: &Place, bytes: u64) -> Self {
        let Place { start, end, high: (high_start, high_end), is_zero } = *place;
        let low_pages = end.saturating_sub(start) / PAGE;
        let pages = (bytes / PAGE).min(low_pages + (high_end - high_start) / PAGE);
        if pages * PAGE < bytes {
            say!("PROBE note working set cut to pages=", pages);
        }
        // SAFETY: nothing else uses the memory at `PROGRESS`.
        unsafe { ptr::write_volatile(PROGRESS as *mut u64, PROGRESS_MARK) };
        Self {
            step,
            order,
            start,
            low_pages,
            high_start,
            is_zero,
            is_tcg: tcg::is_accelerator(),
            pages,
            next: 0,
            done: 0,
            pass: 0,
            walked: 0,
        }
    }

    /// Returns the address of a page of the working set.
    fn address(&self, page: u64) -> u64 {
        match page.checked_sub(self.low_pages) {
            None => self.start + page * PAGE,
            Some(page) => self.high_start + page * PAGE,
        }
    }

    /// Returns the number of completed passes over the working set.
    pub fn pass(&self) -> u64 {
        self.pass
    }

    /// Visits the next pages of the working set, at most `pages_max`, at the given rate.
    pub fn turn(&mut self, pages_max: u64, rate: u64, errors: &mut u64) {
        let started = sleep::ticks();
        for walked in 0..pages_max.min(self.pages) {
            match self.step {
                Step::Stamps => self.stamps(errors),
                Step::Word => self.word(self.next, errors),
                Step::Alike => self.word(0, errors),
                Step::Noise => self.noise(errors),
                Step::Sweep if self.pass == 0 => return self.mark_all(),
                Step::Sweep => return self.sweep(errors),
            }
            if self.is_tcg {
                // SAFETY: the page lies in identity-mapped memory that nothing else uses.
                unsafe { tcg::mark_dirty(self.address(self.next)) };
            }
            self.go_on();
            if rate != 0 && walked % PACE_PAGES == 0 {
                let due = walked * PAGE * (TICKS_PER_SECOND >> 10) / (rate >> 10).max(1);
                sleep::until(started, due);
            }
        }
    }

    /// Verifies and rewrites the first word of the next page in the working set. The word's value combines `mark` with
    /// the pass number.
    fn word(&mut self, mark: u64, errors: &mut u64) {
        let (page, pass) = (self.next, self.pass);
        let at = self.address(page) as *mut u64;
        let wanted = if pass == 0 { 0 } else { mark | pass << 32 };
        // SAFETY: the page lies in identity-mapped memory that nothing else uses.
        let found = unsafe { ptr::read_volatile(at) };
        if found != wanted && (pass > 0 || self.is_zero) {
            *errors += 1;
            say!("PROBE ERROR memory page=", page, " pass=", pass, " found word=", found);
        }
        // SAFETY: the page lies in identity-mapped memory that nothing else uses.
        unsafe { ptr::write_volatile(at, mark | (pass + 1) << 32) };
    }

    /// Runs the first pass of the `sweep` workload: writes each page's own address into its first word.
    fn mark_all(&mut self) {
        self.each_stretch(|pages| {
            // SAFETY: the pages lie in identity-mapped memory that nothing else uses.
            pages.step_by(PAGE as usize).for_each(|at| unsafe { ptr::write_volatile(at as *mut u64, at) });
        });
    }

    fn sweep(&mut self, errors: &mut u64) {
        self.each_stretch(|Range { start: mut at, end }| {
            // SAFETY: the assembly only reads the first word of each page in identity-mapped memory. It stops at the
            // first page that doesn't hold its own address.
            unsafe {
                asm!(
                    "2: cmp {at}, [{at}]", "jne 3f", "add {at}, {page}", "cmp {at}, {end}", "jb 2b", "3:",
                    at = inout(reg) at, end = in(reg) end, page = const PAGE, options(nostack, readonly),
                );
            }
            if at < end {
                *errors += 1;
                say!("PROBE ERROR memory address=", at);
            }
        });
    }

    /// Makes one pass over the working set, calling `act` with the address range of each run of contiguous pages.
    fn each_stretch(&mut self, mut act: impl FnMut(Range<u64>)) {
        let mut page = 0;
        while page < self.pages {
            let border = if page < self.low_pages { self.low_pages.min(self.pages) } else { self.pages };
            let (count, start) = (SWEEP_PAGES.min(border - page), self.address(page));
            act(start..start + count * PAGE);
            page += count;
            self.note_walked(count);
        }
        self.pass += 1;
    }

    #[inline(always)]
    fn note_walked(&mut self, pages: u64) {
        self.walked += pages;
        // SAFETY: `PROGRESS + 8` is reserved for the count of walked pages, and nothing else in the guest uses it.
        unsafe { ptr::write_volatile((PROGRESS + 8) as *mut u64, self.walked) };
    }

    fn noise(&mut self, errors: &mut u64) {
        let (page, pass) = (self.next, self.pass);
        let address = self.address(page);
        let (mut old, mut new) = (seal(page, pass) | 1, seal(page, pass + 1) | 1);
        let mut wrong = 0;
        for at in (address..address + PAGE).step_by(8) {
            (old, new) = (next_of(old), next_of(new));
            let wanted = if pass == 0 { 0 } else { old };
            // SAFETY: the page lies in identity-mapped memory that nothing else uses.
            let found = unsafe { ptr::read_volatile(at as *const u64) };
            wrong += u64::from(found != wanted && (pass > 0 || self.is_zero));
            // SAFETY: the page lies in identity-mapped memory that nothing else uses.
            unsafe { ptr::write_volatile(at as *mut u64, new) };
        }
        if wrong > 0 {
            *errors += 1;
            say!("PROBE ERROR memory page=", page, " pass=", pass, " wrong words=", wrong);
        }
    }

    fn stamps(&mut self, errors: &mut u64) {
        let (page, pass) = (self.next, self.pass);
        let address = self.address(page);
        for at in [address, address + SECOND] {
            // SAFETY: the page lies in identity-mapped memory that nothing else uses.
            let found = unsafe { ptr::read_volatile(at as *const [u64; 3]) };
            let wanted = if pass == 0 { [0; 3] } else { [page, pass, seal(page, pass)] };
            // Comparing the arrays would call `bcmp`, whose byte loop is four fifths of an emulated guest's work.
            let difference = (found[0] ^ wanted[0]) | (found[1] ^ wanted[1]) | (found[2] ^ wanted[2]);
            if difference != 0 && (pass > 0 || self.is_zero) {
                *errors += 1;
                let (there, of) = (found[0], found[1]);
                say!(
                    "PROBE ERROR memory page=",
                    page,
                    " pass=",
                    pass,
                    " address=",
                    at,
                    " found page=",
                    there,
                    " pass=",
                    of
                );
            }
            let new = [page, pass + 1, seal(page, pass + 1)];
            // SAFETY: the page lies in identity-mapped memory that nothing else uses.
            unsafe { ptr::write_volatile(at as *mut [u64; 3], new) };
        }
    }

    fn go_on(&mut self) {
        self.next = match self.order {
            Order::Ascending => (self.next + 1) % self.pages,
            Order::Scattered => self.scattered(),
        };
        self.note_walked(1);
        self.done += 1;
        if self.done == self.pages {
            self.done = 0;
            self.pass += 1;
        }
    }

    /// Returns the next page of a permutation: a full-period linear congruential sequence modulo the next power of two,
    /// skipping values out of range.
    fn scattered(&self) -> u64 {
        let range = self.pages.next_power_of_two().max(4);
        let mut page = self.next;
        loop {
            page = page.wrapping_mul(SCATTER_FACTOR).wrapping_add(SCATTER_STEP) % range;
            if page < self.pages {
                return page;
            }
        }
    }
}
