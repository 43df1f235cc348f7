/* The guest of the stored pool of 0.3. It prints BOOT once, and then TICK in an endless loop.
   The pool refers to this kernel by its hash, so its bytes must never change. The ELF headers are therefore written
   here and not by a linker. */
.set base, 0x100000
.text; .code32
file: .ascii "\177ELF"; .byte 2,1,1; .zero 9; .short 2,62; .long 1; .quad base+start-file,64,0; .long 0; .short 64,56,2,0,0,0
/* PT_LOAD, PT_NOTE, and the note with the PVH entry point. */
.long 1,7; .quad 0,base,base,end-file,end-file,4096
.long 4,4; .quad note-file,0,0,start-note,start-note,4
note: .long 4,4,18; .asciz "Xen"; .long base+start-file
start: cld; mov $0x3f8,%dx; mov $base+boot-file,%esi
1: lodsb; test %al,%al; jz 2f; out %al,%dx; jmp 1b
2: mov $500000,%ecx
3: loop 3b
mov $base+tick-file,%esi; jmp 1b
boot: .asciz "BOOT\n"
tick: .asciz "TICK\n"
end:
