import { type DescMessage, type MessageInitShape } from "@bufbuild/protobuf";
import { backOff, call, isTransient } from "@/api/client";
import { rpc } from "@/api/rpc";
import { openSocket, type Socket } from "@/api/socket";
import { live } from "@/api/store";
import { ImportImageRequest_HeaderSchema } from "@/gen/argon/v1/image_service_pb";
import { TaskState } from "@/gen/argon/v1/task_service_pb";
import { bytes } from "@/lib/format";

const chunkTimeoutMs = 300_000;

type Header = MessageInitShape<typeof ImportImageRequest_HeaderSchema> & { name: string; format: string };

interface Upload {
  name: string;
  chunkBytes: number;
}

/** Returns the unfinished upload that is stored under key, or starts a new upload. */
async function openUpload(key: string, header: Header, project: string): Promise<Upload> {
  const stored: Upload | null = JSON.parse(localStorage.getItem(key) ?? "null");
  if (stored && live.task.find(stored.name, project)?.record.state === TaskState.RUNNING) return stored;
  const { task, chunkBytes } = await call(rpc.task.createUpload, { header }, { project });
  const upload = { name: task?.meta?.name ?? "", chunkBytes };
  localStorage.setItem(key, JSON.stringify(upload));
  return upload;
}

async function sendChunks({ name, chunkBytes }: Upload, file: File, project: string) {
  // The offset is unknown at first and after a failure. A request without data asks for it.
  let offset: number | undefined;
  while (offset === undefined || offset < file.size) {
    const chunk: Blob = offset === undefined ? new Blob() : file.slice(offset, offset + chunkBytes);
    const data = new Uint8Array(await chunk.arrayBuffer());
    const signal = AbortSignal.timeout(chunkTimeoutMs);
    try {
      offset = Number(
        (await call(rpc.task.writeUpload, { name, offset: BigInt(offset ?? 0), data }, { project, signal })).offset,
      );
    } catch (error) {
      if (!isTransient(error) && !signal.aborted) throw error;
      offset = undefined;
      await backOff(signal);
    }
  }
}

/**
 * Starts an upload, which continues in the background and reports its progress through its task.
 * Uploading the same file again after a page reload resumes the transfer.
 */
export async function uploadImage(header: Header, file: File, project: string, onError: (error: unknown) => void) {
  const key = ["argon.upload", project, header.name, header.format, file.name, file.size, file.lastModified].join("/");
  const upload = await openUpload(key, { ...header, sizeBytes: BigInt(file.size), source: file.name }, project);
  const confirmUnload = (event: Event) => event.preventDefault();
  addEventListener("beforeunload", confirmUnload);
  void sendChunks(upload, file, project)
    .catch(onError)
    .finally(() => {
      localStorage.removeItem(key);
      removeEventListener("beforeunload", confirmUnload);
    });
}

/** Has a server download an image, and resolves when the import is complete. */
export function importImage(header: Header, project: string, onProgress: (text: string) => void): Promise<void> {
  const socket = openSocket(rpc.image.importImage, project, (r) => onProgress(`${r.phase} ${bytes(r.doneBytes)}`));
  socket.send({ part: { case: "header", value: header } });
  return socket.done;
}

const socketChunkBytes = 1 << 20;

type DataMessage = { part: { case: "data"; value: Uint8Array } };

/** Sends the content of a file. It rejects as soon as the call has failed. */
export async function sendFile(
  socket: Omit<Socket<DescMessage>, "send"> & { send(message: DataMessage): void },
  file: File,
) {
  const failure = socket.done.then(() => new Promise<never>(() => {}));
  for (let offset = 0; offset < file.size; offset += socketChunkBytes) {
    await Promise.race([failure, socket.drained()]);
    const value = new Uint8Array(await file.slice(offset, offset + socketChunkBytes).arrayBuffer());
    socket.send({ part: { case: "data", value } });
  }
}
