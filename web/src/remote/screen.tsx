import { useRef, useState } from "preact/hooks";
import { errorText } from "@/api/client";
import { rpc } from "@/api/rpc";
import { openSocket } from "@/api/socket";
import { type Live, type Named } from "@/api/store";
import { preference, useAbortable } from "@/lib/hooks";
import { RemoteFrame } from "@/remote/frame";
import { keystrokes, layouts } from "@/remote/keymap";
import { useMachineConnection } from "@/remote/reconnect";
import { Failure } from "@/ui/display";
import { FormField } from "@/ui/field";
import { Dialog } from "@/ui/dialog";
import RFB from "@novnc/novnc";

/** Faster typing overflows the buffer of a guest's keyboard controller. */
const keystrokeMs = 30;
const guestLayout = preference("guest-layout", "English (US)");

/** Opens the Display RPC as the WebSocket-like channel that noVNC expects. */
function openDisplay({ name, project }: Named) {
  const socket = openSocket(rpc.machine.display, project, ({ data }) => channel.onmessage({ data }));
  const channel = {
    binaryType: "arraybuffer",
    protocol: "",
    readyState: "open",
    send(data: Uint8Array): void {
      socket.send({ data });
    },
    close(): void {
      socket.close();
    },
    onopen() {},
    onerror() {},
    onmessage(_event: { data: Uint8Array }) {},
    onclose(_event: object) {},
  };
  socket.send({ name });
  return {
    channel,
    done: socket.done.finally(() => {
      channel.readyState = "closed";
      channel.onclose({ code: 1000 });
    }),
  };
}

function PasteDialog({ rfb, onClose }: { rfb: RFB; onClose(): void }) {
  const [text, setText] = useState("");
  const [typing, setTyping] = useState(false);
  const [error, setError] = useState("");
  useAbortable(
    async (signal) => {
      if (!typing) return;
      try {
        for (const chord of keystrokes(text, guestLayout.value)) {
          if (signal.aborted) return;
          for (const key of chord) rfb.sendKey(...key, true);
          for (const key of chord.toReversed()) rfb.sendKey(...key, false);
          await new Promise((resolve) => setTimeout(resolve, keystrokeMs));
        }
        onClose();
      } catch (error) {
        setError(errorText(error));
        setTyping(false);
      }
    },
    [typing],
  );
  return (
    <Dialog title="Paste" onClose={onClose}>
      <div class="stack">
        <FormField
          field={{
            label: "Text",
            type: "document",
            hint: "The text is typed as keystrokes, so the guest needs no agent.",
          }}
          project=""
          value={text}
          set={setText}
        />
        <FormField
          field={{ label: "Keyboard layout of the guest", required: true, options: Object.keys(layouts) }}
          project=""
          value={guestLayout.value}
          set={(name) => (guestLayout.value = name)}
        />
        <Failure error={error} />
        <div class="row end">
          <button onClick={onClose}>Cancel</button>
          <button class="primary" aria-disabled={typing} onClick={() => setTyping(true)}>
            {typing ? "Typing…" : "Type"}
          </button>
        </div>
      </div>
    </Dialog>
  );
}

export function MachineScreen({ machine }: { machine: Live<"machine"> }) {
  const ref = useRef<HTMLDivElement>(null);
  const [rfb, setRfb] = useState<RFB>();
  const [pasting, setPasting] = useState(false);
  const status = useMachineConnection(machine, (signal, onOpen) => {
    const { channel, done } = openDisplay(machine);
    const client = new RFB(ref.current!, channel, { shared: true });
    client.scaleViewport = true;
    client.background = "transparent";
    client.addEventListener("connect", () => {
      onOpen();
      setRfb(client);
      ref.current?.querySelector("canvas")?.setAttribute("tabindex", "0");
    });
    signal.addEventListener("abort", channel.close);
    return done.finally(() => setRfb(undefined));
  });
  return (
    <RemoteFrame
      status={status}
      tools={
        <>
          <button disabled={!rfb} onClick={() => setPasting(true)}>
            Paste
          </button>
          <button disabled={!rfb} onClick={() => rfb?.sendCtrlAltDel()}>
            Ctrl-Alt-Del
          </button>
        </>
      }
    >
      <div class="viewport">
        <div ref={ref} role="application" aria-label={`Screen of ${machine.name}`} />
      </div>
      {pasting && rfb && <PasteDialog rfb={rfb} onClose={() => setPasting(false)} />}
    </RemoteFrame>
  );
}
