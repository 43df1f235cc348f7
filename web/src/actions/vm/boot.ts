/** Form values for direct kernel boot. Without a kernel image, the VM boots the kernel on its first disk. */
export interface BootDraft {
  kernel: string;
  initrd: string;
  cmdline: string;
}

export const NO_BOOT: BootDraft = { kernel: "", initrd: "", cmdline: "" };

/** Returns the settings of a new VM or template, without the empty ones. */
export const bootOf = ({ kernel, initrd, cmdline }: BootDraft) => ({
  ...(kernel && { kernel }),
  ...(initrd && { initrd }),
  ...(cmdline && { cmdline }),
});

export const bootFlagsOf = (draft: BootDraft): string[] =>
  Object.entries(bootOf(draft)).flatMap(([key, value]) => [`--${key}`, value]);
