import { computed } from "@preact/signals";
import { live } from "@/api/store";
import { type Machine } from "@/gen/argon/v1/machine_pb";
import { caseOf, inProjects, resourcePath, watched } from "@/lib/kind";
import { Link } from "@/ui/display";

export interface Ref {
  kind: string;
  name: string;
  project?: string;
  /** Replaces the name in the text of a link. */
  label?: string;
}

/** Links to the page of a resource or a server. It shows only the name of a watched object that does not exist. */
export function ResourceLink({ kind, name, project = "default", label = name }: Ref) {
  const field = caseOf(kind);
  const inProject = field && inProjects(field) ? project || "default" : "default";
  const entries = watched(field ?? kind);
  const isLinked = entries ? entries.find(name, inProject) && (field || kind === "server") : field;
  return isLinked ? <Link to={resourcePath(kind, { name, project })}>{label}</Link> : <>{label}</>;
}

const maxLinks = 12;

/** Shows a list of links, and counts those that do not fit. */
export function Links({ to }: { to: Ref[] }) {
  return (
    <span class="links">
      {to.slice(0, maxLinks).map((ref, i) => (
        <>
          {i > 0 && ", "}
          <ResourceLink {...ref} />
        </>
      ))}
      {to.length > maxLinks && ` and ${to.length - maxLinks} more`}
    </span>
  );
}

/** The words after which the name of a server can stand without the word "server". */
const beforeServer = ["on", "to", "from", "or", "and", "of", "without"];

/** Links the names in a message of the cluster, which has them after their kinds, as in "volume db". Without a project, it links only the names of servers. */
export function LinkedText({ text, project }: { text: string; project?: string }) {
  const parts = text.split(/([a-zA-Z0-9](?:[\w.-]*\w)?)/);
  let kind = "";
  return (
    <>
      {parts.map((part, i) => {
        if (i % 2 === 0) return part;
        const before = parts[i - 2]?.toLowerCase();
        const continuesList = parts[i - 1] === ", " && kind;
        kind = continuesList || (beforeServer.includes(before) ? "server" : before?.replace(/s$/, ""));
        const isKnown = (kind === "server" || (project !== undefined && caseOf(kind))) && watched(caseOf(kind) ?? kind);
        return isKnown ? <ResourceLink kind={kind} name={part} project={project} /> : part;
      })}
    </>
  );
}

export interface Workload extends Ref {
  machine: Machine;
}

/** Returns the machines, the instances of apps and the file servers of shares, each with its owner. */
export const placedWorkloads = (scope: "visible" | "all" = "visible"): Workload[] => [
  ...live.machine[scope].map(({ name, project, record }) => ({ kind: "machine", name, project, machine: record })),
  ...live.app[scope].flatMap(({ name, project, status }) =>
    status.instances.map((machine) => ({ kind: "app", name, project, machine })),
  ),
  ...live.share[scope].flatMap(({ name, project, status }) =>
    status.fileServer ? { kind: "share", name, project, machine: status.fileServer } : [],
  ),
];

const owners = computed(() => new Map(placedWorkloads("all").map((w) => [w.machine.meta?.id, w])));

/** Returns the workload that owns a machine record. */
export const workloadOf = (id: string): Ref | undefined => owners.value.get(id);
