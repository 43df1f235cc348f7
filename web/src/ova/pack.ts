import { END, header, padded } from "./tar.ts";

/** Presents a descriptor and the files beside it as one archive, without reading them. An .ova or .vma file stays as it is. */
export function pack(files: readonly File[]): File {
  const named = (pattern: RegExp): File[] => files.filter(file => pattern.test(file.name));
  const ovf = named(/\.ovf$/i);
  const [descriptor, second] = ovf.length > 0 ? ovf : named(/\.(conf|vmx|xml)$/i);
  if (!descriptor && files[0] && files.length === 1) return files[0];
  if (!descriptor || second)
    throw new Error("Choose one .ova or .vma file, or one descriptor together with its disks.");
  // A fixed order and time let an interrupted upload resume.
  const others = files
    .filter(file => file !== descriptor)
    .sort((one, other) => (one.name < other.name ? -1 : 1));
  const parts = [descriptor, ...others].flatMap(file => [
    header(file.name, file.size),
    file,
    new Uint8Array(padded(file.size) - file.size),
  ]);
  return new File([...parts, END], descriptor.name, {
    lastModified: Math.max(...files.map(file => file.lastModified)),
  });
}
