import {
  create,
  type DescMessage,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { signal } from "@preact/signals";
import { useEffect, useRef, useState } from "preact/hooks";
import { call, errorText, sessionEnded } from "@/api/client";
import { can, requirement } from "@/api/session";
import { syncCount } from "@/api/store";

/** Runs an effect with a signal that is aborted when the dependencies change or the component unmounts. */
export function useAbortable(run: (signal: AbortSignal) => unknown, dependencies: unknown[]) {
  useEffect(() => {
    const controller = new AbortController();
    run(controller.signal);
    return () => controller.abort();
  }, dependencies);
}

/** Counts the user's successful actions. Queries reload when it changes. */
export const actionCount = signal(0);

interface QueryOptions {
  project?: string;
  refreshMs?: number;
  /** A change of this value reloads the data. */
  version?: unknown;
  skip?: boolean;
}

/** Loads data that the watch stream does not carry. It reloads after every action and reconnect. */
export function useQuery<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  request: MessageInitShape<I>,
  { project, refreshMs, version, skip }: QueryOptions = {},
) {
  const [result, setResult] = useState<{ data?: MessageShape<O>; error?: string }>({});
  const key = toBinary(method.input, create(method.input, request)).join();
  const allowed = can(method, project);
  useAbortable(
    (signal) => {
      if (skip) return setResult({});
      if (!allowed) return setResult({ error: requirement(method) });
      const load = () =>
        call(method, request, { project, signal }).then(
          (data) => setResult({ data }),
          (error) => signal.aborted || setResult(({ data }) => ({ data, error: errorText(error) })),
        );
      void load();
      if (!refreshMs) return;
      const timer = setInterval(() => document.hidden || sessionEnded.value || load(), refreshMs);
      signal.addEventListener("abort", () => clearInterval(timer));
    },
    [method, key, project, allowed, version, skip, actionCount.value, syncCount.value],
  );
  return result;
}

/** Returns a signal that is saved in localStorage. */
export function preference(key: string, fallback: string) {
  const value = signal(localStorage.getItem(`argon.${key}`) ?? fallback);
  value.subscribe((text) => localStorage.setItem(`argon.${key}`, text));
  return value;
}

/** Returns a value that follows the argument, but changes at most once in each period. */
export function useThrottled<T>(value: T, periodMs: number): T {
  const [shown, setShown] = useState(value);
  const latest = useRef(value);
  latest.current = value;
  useEffect(() => {
    const timer = setInterval(() => setShown(latest.current), periodMs);
    return () => clearInterval(timer);
  }, [periodMs]);
  return shown;
}
