import { END, header, padded } from "./tar.ts";

const isDescriptor = (file: File): boolean => /\.ovf$/i.test(file.name);

/** Presents an .ovf file and the files beside it as one archive, without reading them. An .ova file stays as it is. */
export function pack(files: readonly File[]): File {
  const [descriptor, second] = files.filter(isDescriptor);
  if (!descriptor && files[0] && files.length === 1) return files[0];
  if (!descriptor || second)
    throw new Error("Choose one .ova file, or one .ovf file together with its disks and manifest.");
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
