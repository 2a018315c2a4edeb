import { signal } from "@preact/signals";
import { errorText } from "@/api/client";

export type Tone = "good" | "warn" | "bad" | "busy" | "idle";
import { Icon } from "@/ui/icon";

interface Toast {
  text: string;
  tone: Tone;
}

const toasts = signal<Toast[]>([]);
const dismiss = (item: Toast) => (toasts.value = toasts.value.filter((other) => other !== item));

/** Shows a message. Errors stay until they are dismissed. */
export function toast(text: string, tone: Tone = "good") {
  const item = { text, tone };
  toasts.value = [...toasts.value.slice(-3), item];
  if (tone !== "bad") setTimeout(() => dismiss(item), tone === "good" ? 3000 : 15_000);
}

export const toastError = (error: unknown) => toast(errorText(error), "bad");

export function Toasts() {
  return (
    <div class="toasts" aria-live="polite">
      {toasts.value.map((item) => (
        <div class={`toast ${item.tone}`}>
          <span>{item.text}</span>
          <button class="quiet" aria-label="Dismiss" onClick={() => dismiss(item)}>
            <Icon name="close" />
          </button>
        </div>
      ))}
    </div>
  );
}
