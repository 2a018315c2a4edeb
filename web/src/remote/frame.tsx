import { type ComponentChildren } from "preact";
import { useRef } from "preact/hooks";

/** The toolbar around a screen or a terminal. Both capture the Tab key, so Shift+F6 moves the focus out. */
export function RemoteFrame({
  status,
  tools,
  children,
}: {
  status: string;
  tools?: ComponentChildren;
  children: ComponentChildren;
}) {
  const frame = useRef<HTMLDivElement>(null);
  const release = (event: KeyboardEvent) => {
    if (event.key !== "F6" || !event.shiftKey) return;
    event.preventDefault();
    event.stopPropagation();
    frame.current?.querySelector<HTMLElement>("button:enabled")?.focus();
  };
  const toggleFullScreen = () =>
    document.fullscreenElement ? document.exitFullscreen() : frame.current?.requestFullscreen();
  return (
    <div ref={frame} class="stack remote" onKeyDownCapture={release}>
      <div class="row">
        <span role="status" class={`dot ${status === "Connected" ? "good" : "idle"}`}>
          {status}
        </span>
        <small>Shift+F6 releases the keyboard.</small>
        <div class="row end">
          {tools}
          <button onClick={toggleFullScreen}>Full screen</button>
        </div>
      </div>
      {children}
    </div>
  );
}
