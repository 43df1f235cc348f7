//! C library functions that the compiler calls, and stubs for the unwinder symbols that the precompiled `core`
//! references but never uses.

use core::arch::asm;
use core::ffi::c_void;

#[unsafe(no_mangle)]
unsafe extern "C" fn memset(to: *mut c_void, value: i32, len: usize) -> *mut c_void {
    // SAFETY: the caller owns `len` bytes at `to`.
    unsafe {
        asm!("rep stosb", inout("rcx") len => _, inout("rdi") to => _, in("al") value as u8, options(nostack));
    }
    to
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
    // SAFETY: the caller owns both ranges, which do not overlap.
    unsafe {
        asm!("rep movsb", inout("rcx") len => _, inout("rdi") to => _, inout("rsi") from => _, options(nostack));
    }
    to
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memmove(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
    if (to as usize).wrapping_sub(from as usize) >= len {
        // SAFETY: the ranges may overlap, but a forward copy reads each source byte before overwriting it.
        return unsafe { memcpy(to, from, len) };
    }
    // SAFETY: the caller owns both ranges, and a backward copy reads each source byte before overwriting it.
    unsafe {
        asm!(
            "std",
            "rep movsb",
            "cld",
            inout("rcx") len => _, inout("rdi") to.byte_add(len - 1) => _, inout("rsi") from.byte_add(len - 1) => _,
            options(nostack)
        );
    }
    to
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(left: *const c_void, right: *const c_void, len: usize) -> i32 {
    let (left, right) = (left.cast::<u8>(), right.cast::<u8>());
    for at in 0..len {
        // SAFETY: the caller owns `len` bytes at both pointers.
        let (l, r) = unsafe { (left.add(at).read_volatile(), right.add(at).read_volatile()) };
        if l != r {
            return i32::from(l) - i32::from(r);
        }
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bcmp(left: *const c_void, right: *const c_void, len: usize) -> i32 {
    // SAFETY: `bcmp` has the same contract as `memcmp`.
    unsafe { memcmp(left, right, len) }
}

#[unsafe(no_mangle)]
extern "C" fn rust_eh_personality() {}

#[unsafe(no_mangle)]
extern "C" fn _Unwind_Resume() -> ! {
    loop {
        core::hint::spin_loop();
    }
}
