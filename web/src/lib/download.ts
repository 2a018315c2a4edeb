import { bytes } from "@/lib/format";
/** Offers content as a download. The type keeps the browser from rendering it. */
export function saveFile(name: string, parts: BlobPart[]) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** The browser holds a download until it is complete. */
export const maxDownload = 2 ** 30;
export const tooLarge = () =>
  new Error(`The console downloads at most ${bytes(maxDownload)}. Use the equivalent command.`);

interface Chunk {
  data?: Uint8Array;
  warnings?: string[];
}

/** Saves the data of a stream as a file, and returns the stream's warnings. */
export async function download(
  name: string,
  open: (signal: AbortSignal) => AsyncIterable<Chunk>,
  onProgress: (text: string) => void,
) {
  const controller = new AbortController();
  const parts: Blob[] = [];
  const allWarnings: string[] = [];
  let size = 0;
  for await (const { data = new Uint8Array(), warnings = [] } of open(controller.signal)) {
    if ((size += data.length) > maxDownload) {
      controller.abort();
      throw tooLarge();
    }
    parts.push(new Blob([data.slice()]));
    allWarnings.push(...warnings);
    onProgress(`Received ${bytes(size)}`);
  }
  saveFile(name, parts);
  return allWarnings;
}
