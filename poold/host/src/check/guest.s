# The two programs of guest.rs. Each is loaded at the address `code`, and keeps its counter in ebp.

# Compares the first word of each page with the counter, and increments both. Jumps to `lost` at a difference.
.macro poold_check_pages index, lost
    movl ${first_page}, %edi
    movl ${pages}, %ecx
2:  cmpl %ebp, (\index)
    jne \lost
    incl (\index)
    addl $4096, %edi
    loop 2b
    incl %ebp
.endm

# Writes the counter in hex to the eight bytes at edi.
.macro poold_check_digits
    movl $8, %ecx
2:  roll $4, %ebp
    movl %ebp, %eax
    andb $15, %al
    addb $48, %al               # '0'
    cmpb $57, %al               # '9'
    jbe 3f
    addb $39, %al               # on to 'a'
3:  stosb
    loop 2b
.endm

.pushsection .rodata.poold_check, "a"

# Process 1 of Linux. It sleeps on a timer, writes through the serial driver, and changes between the first two CPUs.
.globl POOLD_CHECK_INIT
POOLD_CHECK_INIT:
    xorl %ebp, %ebp
.Lpoold_init_count:
    poold_check_pages %rdi, .Lpoold_init_lost
    movl %ebp, %eax
    andl $1, %eax
    incl %eax
    pushq %rax                  # the mask of CPU 0 or CPU 1; the call fails for a CPU that is not there
    movl $203, %eax             # sched_setaffinity(0, 8, mask)
    xorl %edi, %edi
    movl $8, %esi
    movq %rsp, %rdx
    syscall
    popq %rax
    leaq .Lpoold_init_line + 18(%rip), %rdi
    poold_check_digits
    movl $1, %eax               # write(1, line, 27)
    movl $1, %edi
    leaq .Lpoold_init_line(%rip), %rsi
    movl $27, %edx
    syscall
    movl $35, %eax              # nanosleep(pause, NULL)
    leaq .Lpoold_init_pause(%rip), %rdi
    xorl %esi, %esi
    syscall
    jmp .Lpoold_init_count
.Lpoold_init_lost:
    ud2                         # the kernel reports the death of init
.Lpoold_init_pause:
    .quad 0, 50000000
.Lpoold_init_line:
    .ascii "poold-check alive 00000000\n"
.org POOLD_CHECK_INIT + {code_bytes}

# A PVH kernel: 32-bit protected mode without paging or interrupts. It waits on the TSC.
.code32
.globl POOLD_CHECK_BARE
POOLD_CHECK_BARE:
.Lpoold_bare:
    cld
    xorl %ebp, %ebp
.Lpoold_bare_count:
    poold_check_pages %edi, .Lpoold_bare_lost
    movl ${code} + (.Lpoold_bare_line - .Lpoold_bare), %esi
    leal 18(%esi), %edi
    poold_check_digits
    movl $27, %ecx
    movw $0x3f8, %dx            # COM1
2:  lodsb
    outb %al, %dx
    loop 2b
    rdtsc
    movl %eax, %ebx
2:  rdtsc
    subl %ebx, %eax
    cmpl $0x8000000, %eax       # about 50 ms
    jb 2b
    jmp .Lpoold_bare_count
.Lpoold_bare_lost:
    hlt
    jmp .Lpoold_bare_lost
.Lpoold_bare_line:
    .ascii "poold-check alive 00000000\n"
.org POOLD_CHECK_BARE + {code_bytes}
.code64

.popsection
.purgem poold_check_pages
.purgem poold_check_digits
