// The runtime options of a container, in the syntax of the CLI.
import { type Container } from "@/gen/argon/v1/machine_pb";
import { type Field, type Values } from "@/lib/action";
import { exactSize } from "@/lib/format";
import { lines, match, parseSize } from "@/lib/parse";

const when = (v: Values) => v.runtimeOptions;
const text = (label: string, flag: string, placeholder?: string): Field => ({ label, flag, placeholder, when });
const list = (label: string, flag: string, hint: string): Field => ({ label, flag, hint, type: "list", when });
const checkbox = (label: string, flag: string): Field => ({ label, flag, type: "checkbox", when });

export const runtimeFields: Record<string, Field> = {
  runtimeOptions: { label: "Set runtime options", type: "checkbox" },
  entrypoint: text("Entrypoint", "entrypoint", "From the image"),
  user: text("User", "user", "From the image"),
  workDir: text("Working directory", "workdir", "From the image"),
  stopSignal: text("Stop signal", "stop-signal", "From the image"),
  restart: text("Restart policy", "restart", "always"),
  shm: text("Size of /dev/shm", "shm-size", "Half of the memory"),
  reservation: text("Memory reservation", "memory-reservation", "The memory limit"),
  hostname: text("Host name", "hostname", "The instance's name"),
  domainName: text("Domain name", "domainname"),
  init: checkbox("Init process", "init"),
  stdinOpen: checkbox("Keep standard input open", "stdin-open"),
  hostNetwork: checkbox("Use the host network", "host-network"),
  apiAccess: checkbox("Allow connections to the API", "api-access"),
  readOnly: checkbox("Read-only root file system", "read-only"),
  noNewPrivileges: checkbox("No new privileges", "no-new-privileges"),
  capAdd: list("Added capabilities", "cap-add", "Such as NET_ADMIN."),
  capDrop: list("Dropped capabilities", "cap-drop", "Such as NET_RAW, or ALL."),
  groups: list("Additional groups", "group-add", "Names or numbers."),
  tmpfs: list("tmpfs mounts", "tmpfs", "PATH[:size=SIZE]"),
  ulimits: list("Ulimits", "ulimit", "NAME=SOFT[:HARD]"),
  sysctls: list("Sysctls", "sysctl", "NAME=VALUE"),
  devices: list("Devices", "device", "HOST_PATH[:PATH]. Only for cluster admins."),
  hosts: list("Extra hosts", "add-host", "NAME=IP"),
  dnsServers: list("DNS servers", "dns", "At most two IP addresses."),
  dnsSearch: list("DNS search domains", "dns-search", "One on each line."),
  dnsOptions: list("DNS options", "dns-option", "Such as ndots:2."),
};

function parseTmpfs(line: string) {
  const [path, size] = match(line, /^([^:,]+)(?::size=([^,]+))?$/, "tmpfs", "PATH[:size=SIZE]");
  return { path, sizeBytes: parseSize(size) };
}

function parseUlimit(line: string) {
  const [name, soft, hard] = match(line, /^(\w+)=(-1|\d+)(?::(-1|\d+))?$/, "ulimit", "NAME=SOFT[:HARD]");
  return { name, soft: BigInt(soft), hard: BigInt(hard ?? soft) };
}

function parseDevice(line: string) {
  const [hostPath, path] = match(line, /^([^:]+)(?::(\/[^:]+))?$/, "device", "HOST_PATH[:PATH]");
  return { hostPath, path };
}

function parseHost(line: string) {
  const [name, address] = match(line, /^([^=:]+)[=:](.+)$/, "host", "NAME=IP");
  return { name, address };
}

const parseSysctl = (line: string) => match(line, /^([^=]+)=(.+)$/, "sysctl", "NAME=VALUE");
const parseCapabilities = (input: string) => lines(input.toUpperCase()).map((name) => name.replace(/^CAP_/, ""));

/** Returns the fields of a container that runtimeFields set. */
export const parseRuntimeOptions = (v: Values) => ({
  command: lines(v.entrypoint),
  user: v.user,
  workDir: v.workDir,
  stopSignal: v.stopSignal,
  restart: v.restart,
  shmBytes: parseSize(v.shm),
  memoryReservationBytes: parseSize(v.reservation),
  hostname: v.hostname,
  domainName: v.domainName,
  init: !!v.init,
  stdinOpen: !!v.stdinOpen,
  hostNetwork: !!v.hostNetwork,
  apiAccess: !!v.apiAccess,
  readOnly: !!v.readOnly,
  noNewPrivileges: !!v.noNewPrivileges,
  capabilities: parseCapabilities(v.capAdd),
  dropCapabilities: parseCapabilities(v.capDrop),
  additionalGroups: lines(v.groups),
  tmpfs: lines(v.tmpfs).map(parseTmpfs),
  ulimits: lines(v.ulimits).map(parseUlimit),
  sysctls: Object.fromEntries(lines(v.sysctls).map(parseSysctl)),
  devices: lines(v.devices).map(parseDevice),
  extraHosts: lines(v.hosts).map(parseHost),
  dnsServers: lines(v.dnsServers),
  dnsSearch: lines(v.dnsSearch),
  dnsOptions: lines(v.dnsOptions),
});

/** Returns the runtime options that are set, by the labels of their fields. */
export function runtimeFacts(c?: Container): Record<string, string> {
  if (!c) return {};
  const values = {
    user: c.user,
    workDir: c.workDir,
    stopSignal: c.stopSignal,
    restart: c.restart,
    shm: c.shmBytes > 0n && exactSize(c.shmBytes),
    reservation: c.memoryReservationBytes > 0n && exactSize(c.memoryReservationBytes),
    hostname: c.hostname,
    domainName: c.domainName,
    init: c.init && "Yes",
    stdinOpen: c.stdinOpen && "Yes",
    hostNetwork: c.hostNetwork && "Yes",
    apiAccess: c.apiAccess && "Yes",
    readOnly: c.readOnly && "Yes",
    noNewPrivileges: c.noNewPrivileges && "Yes",
    capAdd: c.capabilities,
    capDrop: c.dropCapabilities,
    groups: c.additionalGroups,
    tmpfs: c.tmpfs.map((t) => t.path),
    ulimits: c.ulimits.map((l) => `${l.name}=${l.soft}:${l.hard}`),
    sysctls: Object.entries(c.sysctls).map((pair) => pair.join("=")),
    devices: c.devices.map((d) => d.hostPath),
    hosts: c.extraHosts.map((h) => `${h.name}=${h.address}`),
    dnsServers: c.dnsServers,
    dnsSearch: c.dnsSearch,
    dnsOptions: c.dnsOptions,
  };
  return Object.fromEntries(
    Object.entries(values)
      .map(([name, value]) => [runtimeFields[name].label, Array.isArray(value) ? value.join(", ") : value])
      .filter(([, value]) => value),
  );
}
