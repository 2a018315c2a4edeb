import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { call, errorText } from "@/api/client";
import { rpc } from "@/api/rpc";
import { concat, openSocket } from "@/api/socket";
import { type Live, type Named } from "@/api/store";
import { useAbortable } from "@/lib/hooks";
import { RemoteFrame } from "@/remote/frame";
import { useMachineConnection } from "@/remote/reconnect";
import "@xterm/xterm/css/xterm.css";
import "./adopted-style";

const encoder = new TextEncoder();
/** The amount of output that identifies the position at which a serial console resumes. */
const resumeBytes = 1024;
/** The final bytes of the control sequences that xterm.js executes in a loop. A huge count would freeze the page. */
const repeatedSequences = "LMSTbIZ";
const maxRepeats = 1000;

function useTerminal() {
  const ref = useRef<HTMLDivElement>(null);
  const terminal = useMemo(
    () =>
      new Terminal({
        fontSize: 13,
        fontFamily: getComputedStyle(document.body).getPropertyValue("--mono"),
        scrollback: 10_000,
        minimumContrastRatio: 4.5,
        theme: { background: "#0b0c10", foreground: "#e4e5ea" },
        linkHandler: { activate() {} }, // Guests are untrusted, and must not open links.
      }),
    [],
  );
  useLayoutEffect(() => {
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    for (const final of repeatedSequences) {
      terminal.parser.registerCsiHandler({ final }, ([count]) => Number(count) > maxRepeats); // true drops the sequence
    }
    terminal.open(ref.current!);
    fit.fit();
    terminal.focus();
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(ref.current!);
    return () => {
      observer.disconnect();
      terminal.dispose();
    };
  }, []);
  return {
    terminal,
    view: (
      <div class="viewport">
        <div ref={ref} />
      </div>
    ),
  };
}

export function SerialConsole({ machine }: { machine: Live<"machine"> }) {
  const { name, project } = machine;
  const { terminal, view } = useTerminal();
  const shown = useRef(new Uint8Array());
  const status = useMachineConnection(machine, (signal, onOpen) => {
    const socket = openSocket(rpc.machine.console, project, ({ data }) => {
      onOpen();
      terminal.write(data);
      shown.current = concat(shown.current, data).slice(-resumeBytes);
    });
    socket.send({ name, shown: shown.current });
    const typing = terminal.onData((text) => socket.send({ data: encoder.encode(text) }));
    // The server does not acknowledge the call, and a quiet guest sends nothing.
    const assumeOpen = setTimeout(onOpen, 2000);
    signal.addEventListener("abort", socket.close);
    return socket.done.finally(() => {
      clearTimeout(assumeOpen);
      typing.dispose();
    });
  });
  useAbortable((signal) => {
    if (machine.status.assignedServerId) return;
    // A machine that has never run has no log.
    call(rpc.machine.readConsoleLog, { name }, { project, signal }).then(
      ({ data }) => terminal.write(data),
      () => {},
    );
  }, []);
  return <RemoteFrame status={status}>{view}</RemoteFrame>;
}

interface ShellProps {
  method: typeof rpc.app.execInApp;
  workload: Named;
  instance: number;
  command: string[];
}

export function Shell({ method, workload, instance, command }: ShellProps) {
  const { terminal, view } = useTerminal();
  const [status, setStatus] = useState("Connecting…");
  useEffect(() => {
    const socket = openSocket(method, workload.project, ({ output, errorOutput, ended, code }) => {
      terminal.write(concat(output, errorOutput));
      setStatus(ended ? `Exited with status ${code}` : "Connected");
    });
    socket.send({
      start: { name: workload.name, instance, command, terminal: true, rows: terminal.rows, columns: terminal.cols },
    });
    terminal.onData((text) => socket.send({ input: encoder.encode(text) }));
    terminal.onResize(({ rows, cols }) => socket.send({ rows, columns: cols }));
    socket.done.catch((error) => setStatus(errorText(error)));
    return socket.close;
  }, []);
  return <RemoteFrame status={status}>{view}</RemoteFrame>;
}
