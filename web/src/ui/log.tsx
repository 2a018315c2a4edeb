import { type ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { backOff, errorText } from "@/api/client";
import { syncCount } from "@/api/store";
import { useAbortable } from "@/lib/hooks";
import { param, setParam } from "@/lib/router";
import { Failure } from "@/ui/display";

const maxLines = 2000;
const flushMs = 100;
const colorCodes = /\x1b\[[0-9;]*m/g;

export interface LogLine {
  prefix?: string;
  text: string;
  stderr?: boolean;
}

/** Follows a log. After a disconnect, it is called again and must resume after its last line. */
export type LogSource = (signal: AbortSignal) => AsyncIterable<LogLine[]>;

function useLog(source: LogSource) {
  const buffer = useMemo(() => ({ lines: [] as LogLine[] }), [source]);
  const [shown, setShown] = useState<LogLine[]>([]);
  const [error, setError] = useState("");
  useEffect(() => {
    const timer = setInterval(() => setShown(buffer.lines), flushMs);
    return () => clearInterval(timer);
  }, [buffer]);
  useAbortable(
    async (signal) => {
      while (!signal.aborted) {
        try {
          for await (const added of source(signal)) {
            buffer.lines = buffer.lines.concat(added).slice(-maxLines);
            setError("");
          }
        } catch (error) {
          if (!signal.aborted) setError(errorText(error));
        }
        await backOff(signal);
      }
    },
    [source, syncCount.value],
  );
  return { shown, error };
}

export function Log({ source, children }: { source: LogSource; children?: ComponentChildren }) {
  const { shown, error } = useLog(source);
  const [paused, setPaused] = useState<LogLine[]>();
  const ref = useRef<HTMLDivElement>(null);
  const atEnd = useRef(true);
  const query = param("q");
  useLayoutEffect(() => {
    if (atEnd.current) ref.current?.scrollTo(0, ref.current.scrollHeight);
  });
  return (
    <>
      <div class="row">
        <input
          type="search"
          aria-label="Filter lines"
          placeholder="Filter lines"
          value={query}
          onInput={(e) => setParam("q", e.currentTarget.value)}
        />
        {children}
        <button class="end" onClick={() => setPaused(paused ? undefined : shown)}>
          {paused ? "Follow" : "Pause"}
        </button>
      </div>
      <Failure error={error} />
      <div
        ref={ref}
        class="viewport log"
        role="log"
        aria-label="Log"
        aria-live="off"
        tabIndex={0}
        onScroll={({ currentTarget: e }) => (atEnd.current = e.scrollHeight - e.scrollTop - e.clientHeight < 40)}
      >
        {(paused ?? shown)
          .filter((line) => line.text.toLowerCase().includes(query.toLowerCase()))
          .map((line) => (
            <div key={line} class={line.stderr ? "stderr" : undefined}>
              {line.prefix && <span class="muted">{line.prefix} </span>}
              {line.text.replace(colorCodes, "")}
            </div>
          ))}
      </div>
    </>
  );
}
