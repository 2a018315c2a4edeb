import { type App, type AppDependency, DependencyCondition, UpdateOrder } from "@/gen/argon/v1/app_pb";
import { type Field, type Values } from "@/lib/action";
import { enumName } from "@/lib/format";
import { lines, match, parseEnum, parseDuration } from "@/lib/parse";

/** Returns the form fields for the health check, the update order and dependencies. */
export function lifecycleFields(job: boolean): Record<string, Field> {
  const when = (v: Values) => v.health && v.health !== "none";
  return {
    health: {
      label: "Health check",
      flag: "health",
      placeholder: "image",
      hint: "http:PORT/PATH, tcp:PORT, run:COMMAND, image or none.",
      when: () => !job,
    },
    probeInterval: { label: "Probe interval", flag: "health-interval", placeholder: "5s", when },
    probeTimeout: { label: "Probe timeout", flag: "health-timeout", placeholder: "5s", when },
    probeRetries: { label: "Failure threshold", type: "number", flag: "health-retries", placeholder: "3", when },
    startPeriod: { label: "Start period", flag: "health-start-period", placeholder: "10s", when },
    updateOrder: {
      label: "Update order",
      flag: "update-order",
      placeholder: "Automatic",
      options: [
        ["start-first", "Start first"],
        ["stop-first", "Stop first"],
      ],
      when: (v) => !job && !v.singleton,
    },
    dependsOn: { label: "Depends on", type: "list", flag: "depends-on", hint: "APP[:healthy|:completed][,optional]" },
  };
}

export function parseHealthCheck(v: Values) {
  if (!v.health) return undefined;
  if (v.health === "none") return { disabled: true };
  const [httpPort, httpPath, tcpPort, command] = match(
    v.health,
    /^(?:http:(\d+)(\/.*)|tcp:(\d+)|run:(.+)|image)$/,
    "health check",
    "http:PORT/PATH, tcp:PORT, run:COMMAND, image or none",
  );
  return {
    port: Number(httpPort ?? tcpPort ?? 0),
    httpPath,
    command: command ? ["/bin/sh", "-c", command] : [],
    interval: parseDuration(v.probeInterval),
    timeout: parseDuration(v.probeTimeout),
    retries: Number(v.probeRetries),
    startPeriod: parseDuration(v.startPeriod),
  };
}

function parseDependency(line: string) {
  const [app, condition, optional] = match(
    line,
    /^([^:,]+)(?::(started|healthy|completed))?(,optional)?$/,
    "dependency",
    "APP[:started|:healthy|:completed][,optional]",
  );
  return { app, condition: parseEnum(DependencyCondition, condition ?? "started"), optional: !!optional };
}

/** Returns the update order and the dependencies of an app's spec. */
export const parseLifecycle = (v: Values) => ({
  updateOrder: parseEnum(UpdateOrder, v.updateOrder),
  dependsOn: lines(v.dependsOn).map(parseDependency),
});

export const dependencyName = (d: AppDependency) =>
  `${d.app}:${d.condition ? enumName(DependencyCondition, d.condition) : "started"}${d.optional ? ",optional" : ""}`;

export function probeName({ spec, status }: App): string {
  const health = spec?.template?.container?.health;
  if (status?.usesImageHealthCheck) return "The image's HEALTHCHECK";
  if (!health || !(health.port || health.command.length)) return "None";
  if (health.port) return `${health.httpPath ? "http" : "tcp"}:${health.port}${health.httpPath}`;
  return `exec:${health.command.join(" ")}`;
}
