import {
  create,
  type DescMessage,
  type DescMethodStreaming,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import { endStreamFlag, endStreamFromJson } from "@connectrpc/connect/protocol-connect";
import { sessionToken } from "@/api/client";

const headerBytes = 5;
const maxBufferedBytes = 8 << 20;

export interface Socket<I extends DescMessage> {
  send(message: MessageInitShape<I>): void;
  /** Ends the request stream. */
  end(): void;
  /** Resolves once little data is waiting to be sent, or the call has ended. */
  drained(): Promise<void>;
  close(): void;
  /** Resolves when the call ends normally or is closed, and rejects with the call's error otherwise. */
  done: Promise<void>;
}

export function concat(a: Uint8Array, b: Uint8Array) {
  const joined = new Uint8Array(a.length + b.length);
  joined.set(a);
  joined.set(b, a.length);
  return joined;
}

/** Returns a function that splits a byte stream into Connect envelopes, whatever the chunk boundaries. */
function envelopeReader(receive: (flags: number, data: Uint8Array) => void) {
  let buffer = new Uint8Array();
  return (chunk: Uint8Array) => {
    buffer = concat(buffer, chunk);
    while (buffer.length >= headerBytes) {
      const end = headerBytes + new DataView(buffer.buffer, buffer.byteOffset).getUint32(1);
      if (buffer.length < end) return;
      receive(buffer[0], buffer.subarray(headerBytes, end));
      buffer = buffer.subarray(end);
    }
  };
}

/** Calls a bidirectional RPC over a WebSocket, because fetch cannot stream requests. */
export function openSocket<I extends DescMessage, O extends DescMessage>(
  method: DescMethodStreaming<I, O>,
  project: string,
  receive: (message: MessageShape<O>) => void,
): Socket<I> {
  const url = `wss://${location.host}/ws/${method.parent.typeName}/${method.name}?${new URLSearchParams({ project })}`;
  const ws = new WebSocket(url, ["argon.v1", `session.${sessionToken()}`]);
  const { promise: done, resolve, reject } = Promise.withResolvers<void>();
  const queue: (Uint8Array<ArrayBuffer> | string)[] = [];
  const flush = () => queue.splice(0).forEach((data) => ws.send(data));
  const finish = (error?: ConnectError) => {
    if (error) reject(error);
    else resolve();
    ws.close();
  };
  const read = envelopeReader((flags, data) => {
    if (flags & endStreamFlag) finish(endStreamFromJson(data).error);
    else receive(fromBinary(method.output, data));
  });
  ws.binaryType = "arraybuffer";
  ws.onopen = flush;
  ws.onmessage = (event) => read(new Uint8Array(event.data));
  ws.onclose = () => reject(new ConnectError("connection lost", Code.Unavailable));
  const write = (data: (typeof queue)[number]) => {
    if (ws.readyState > WebSocket.OPEN) return;
    queue.push(data);
    if (ws.readyState === WebSocket.OPEN) flush();
  };
  return {
    done,
    close: () => finish(),
    send: (message) => write(new Uint8Array(encodeEnvelope(0, toBinary(method.input, create(method.input, message))))),
    end: () => write("end"), // Any text message has this meaning.
    async drained() {
      while (
        ws.readyState === WebSocket.CONNECTING ||
        (ws.readyState === WebSocket.OPEN && ws.bufferedAmount > maxBufferedBytes)
      )
        await new Promise((resolve) => setTimeout(resolve, 10));
    },
  };
}
