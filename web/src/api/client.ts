import {
  type DescMessage,
  type DescMethodStreaming,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
} from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { signal } from "@preact/signals";
import { ErrorDetailSchema, ErrorReason } from "@/gen/argon/v1/error_pb";

export const tokenKey = "argon.session";

/** Returns the script's half of the session token. The other half is in an HttpOnly cookie. */
export const sessionToken = () => localStorage.getItem(tokenKey) ?? "";

/** Set when the server rejects the session, until the next login. */
export const sessionEnded = signal(false);

export interface CallOptions {
  project?: string;
  signal?: AbortSignal;
  /** Makes the call fail if a name in the request now belongs to another object. See pinned. */
  pin?: string;
}

/** Returns an object's name, and the value of the Argon-Pin header that binds the name to the object. */
export const pinned = (kind: string, { name, id }: { name: string; id: string }) => ({
  name,
  pin: `${kind}/${name}=${id}`,
});

const transport = createConnectTransport({ baseUrl: "/", useBinaryFormat: true });

function headers(token: string, { project, pin }: CallOptions) {
  return {
    ...(token && { "Argon-Session": token }),
    ...(project && { "Argon-Project": project }),
    ...(pin && { "Argon-Pin": pin }),
  };
}

export const errorDetail = (error: unknown) => ConnectError.from(error).findDetails(ErrorDetailSchema).at(0);

export function errorText(error: unknown): string {
  const { cause, rawMessage } = ConnectError.from(error);
  // fetch reports every network failure as a TypeError.
  return cause instanceof TypeError ? `Cannot reach the server (${rawMessage}).` : rawMessage;
}

/** Reports whether the same call may succeed after a reconnect or a new login. */
export function isTransient(error: unknown): boolean {
  return [Code.Unknown, Code.Unavailable, Code.DeadlineExceeded, Code.Unauthenticated].includes(
    ConnectError.from(error).code,
  );
}

function detectSessionEnd(error: unknown, token: string) {
  const rejected = ConnectError.from(error).code === Code.Unauthenticated;
  const wrongPassword = errorDetail(error)?.reason === ErrorReason.LOGIN_FAILED;
  // A late response to a call of an earlier session says nothing about the current session.
  if (rejected && !wrongPassword && token === sessionToken()) sessionEnded.value = true;
}

/** Calls a unary RPC. */
export async function call<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  request: MessageInitShape<I>,
  options: CallOptions = {},
): Promise<MessageShape<O>> {
  const token = sessionToken();
  try {
    return (await transport.unary(method, options.signal, undefined, headers(token, options), request)).message;
  } catch (error) {
    detectSessionEnd(error, token);
    throw error;
  }
}

/** Calls a server-streaming RPC. */
export async function* stream<I extends DescMessage, O extends DescMessage>(
  method: DescMethodStreaming<I, O>,
  request: MessageInitShape<I>,
  options: CallOptions,
): AsyncIterable<MessageShape<O>> {
  const token = sessionToken();
  const input = createAsyncIterable([request]);
  try {
    yield* (await transport.stream(method, options.signal, undefined, headers(token, options), input)).message;
  } catch (error) {
    detectSessionEnd(error, token);
    throw error;
  }
}

/** Waits for about a second, with jitter, and then until the user is logged in or the caller aborts. */
export async function backOff(abort: AbortSignal) {
  do {
    await new Promise((resolve) => setTimeout(resolve, 750 + 500 * Math.random()));
  } while (sessionEnded.peek() && !abort.aborted);
}
