import { type Timestamp, timestampDate } from "@bufbuild/protobuf/wkt";
import { signal } from "@preact/signals";
import { type ComponentChildren, type VNode } from "preact";
import { type Choice, choices } from "@/lib/action";
import { type Amount, bytes, relative } from "@/lib/format";
import { href, param, serverPath, setParam } from "@/lib/router";
import { toast, toastError, type Tone } from "@/ui/toast";

const tones: Record<string, Tone> = {};
for (const state of ["running", "healthy", "up", "in sync", "ready", "succeeded", "active", "allow", "quiesced"])
  tones[state] = "good";
for (const state of ["pending", "paused", "degraded", "out of sync", "drained", "warning", "unhealthy"])
  tones[state] = "warn";
for (const state of ["failed", "down", "unavailable", "denied", "deny", "error", "damaged"]) tones[state] = "bad";

/** Colors a state. States in progress, such as "starting", are recognized by their suffix. */
export const toneOf = (state: string): Tone => tones[state] ?? (state.endsWith("ing") ? "busy" : "idle");

export function Badge({ state, tone = toneOf(state) }: { state: string; tone?: Tone }) {
  return <span class={`badge ${tone}`}>{state}</span>;
}

export function Tags({ items }: { items: string[] }) {
  return <>{items.length ? items.map((item) => <span class="tag">{item}</span>) : orDash("")}</>;
}

export const orDash = (content: ComponentChildren) =>
  content || content === 0 ? content : <span class="muted">–</span>;

export function Meter({
  label,
  used,
  total,
  format = bytes,
}: {
  label: string;
  used?: Amount;
  total?: Amount;
  format?: (n: Amount) => string;
}) {
  if (used === undefined) return <>{orDash(total !== undefined && format(total))}</>;
  if (total === undefined) return <>{format(used)}</>;
  const share = Math.min(1, Number(used) / Number(total) || 0);
  return (
    <span class="meter" role="meter" aria-label={label} aria-valuenow={Math.round(100 * share)}>
      <span>
        {format(used)} <span class="muted">/ {format(total)}</span>
      </span>
      <span class={`bar ${share > 0.9 ? "bad" : share > 0.75 ? "warn" : "busy"}`}>
        <span style={{ width: `${100 * share}%` }} />
      </span>
    </span>
  );
}

export function ProgressBar({ label, done = 0, total = 0 }: { label: string; done?: Amount; total?: Amount }) {
  const percent = total ? Math.min(100, Math.floor((100 * Number(done)) / Number(total))) : undefined;
  return (
    <span class="meter" role="progressbar" aria-label={label} aria-valuenow={percent}>
      <span>
        {label} {percent !== undefined && <span class="muted">{percent}%</span>}
      </span>
      <span class="bar busy">
        <span style={{ width: `${percent ?? 0}%` }} />
      </span>
    </span>
  );
}

/** Shows each distinct message that is not empty. */
export function Notices({ items, tone = "warn" }: { items: (string | false | undefined)[]; tone?: Tone }) {
  return (
    <>
      {[...new Set(items)].filter(Boolean).map((text) => (
        <p class={`notice ${tone}`} role={tone === "bad" ? "alert" : undefined}>
          {text}
        </p>
      ))}
    </>
  );
}

export const Failure = ({ error }: { error?: string }) => <Notices tone="bad" items={[error]} />;
export const Bullets = ({ items }: { items: string[] }) => (
  <ul class="bullets">
    {items.map((item) => (
      <li>{item}</li>
    ))}
  </ul>
);

/** Shows the facts that are not empty. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  const isEmpty = (value: ComponentChildren) => {
    const { type, props } = (value ?? {}) as VNode<{ items?: unknown[]; at?: unknown }>;
    return (!value && value !== 0) || (type === Tags && !props.items?.length) || (type === Time && !props.at);
  };
  return (
    <dl class="facts">
      {Object.entries(of)
        .filter(([, value]) => !isEmpty(value))
        .map(([term, value]) => (
          <div key={term}>
            <dt>{term}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

const tick = signal(0);
setInterval(() => tick.value++, 20_000);

export function Time({ at, exact }: { at?: Timestamp; exact?: boolean }) {
  void tick.value; // Subscribes the component to the clock.
  if (!at) return <>{orDash("")}</>;
  const date = timestampDate(at);
  const full = date.toLocaleString();
  return (
    <time dateTime={date.toISOString()} title={full}>
      {exact ? full : relative((Date.now() - date.getTime()) / 1000)}
    </time>
  );
}

export function Copyable({ text }: { text: string }) {
  const copy = () => navigator.clipboard.writeText(text).then(() => toast("Copied"), toastError);
  return (
    <div class="copyable">
      <code>{text}</code>
      <button type="button" onClick={copy}>
        Copy
      </button>
    </div>
  );
}

export const Link = ({ to, children }: { to: string; children: ComponentChildren }) => (
  <a href={href(to)}>{children}</a>
);
export const serverLink = (name?: string) => name && <Link to={serverPath(name)}>{name}</Link>;

export function Select({
  label,
  value,
  options,
  onChange,
}: {
  label: string;
  value: string;
  options: Choice[];
  onChange(value: string): void;
}) {
  return (
    <select aria-label={label} value={value} onChange={(e) => onChange(e.currentTarget.value)}>
      {choices({ label, options }, "").map(([key, text]) => (
        <option value={key}>{text}</option>
      ))}
    </select>
  );
}

/** A select whose value is a parameter of the URL. */
export function ParamSelect({ name, label, options }: { name: string; label: string; options: Choice[] }) {
  return <Select label={label} value={param(name)} options={options} onChange={(value) => setParam(name, value)} />;
}
