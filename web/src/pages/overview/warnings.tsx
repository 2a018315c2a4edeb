import { live } from "@/api/store";
import { type StatusResponse } from "@/gen/argon/v1/cluster_service_pb";
import { count } from "@/lib/format";
import { preference } from "@/lib/hooks";
import { LinkedText, Links, type Ref, workloadOf } from "@/ui/links";

const showWarnings = preference("show-warnings", "on");

function subjectOf(id = ""): Ref | undefined {
  for (const kind of ["server", "volume", "app", "store", "route"] as const) {
    const entry = live[kind].get(id);
    if (entry) return { kind, name: entry.name, project: entry.project };
  }
  return id ? workloadOf(id) : undefined;
}

/** Groups the warnings whose texts differ only in the name of their subject. */
function grouped({ warnings, hints }: StatusResponse) {
  const subjects = new Map(hints.map((hint) => [hint.text, hint.subjectId]));
  const all = warnings.map((text) => ({ text, subject: subjectOf(subjects.get(text)) }));
  const pattern = ({ text, subject }: (typeof all)[number]) =>
    text
      .split(/([\w.-]*\w)/)
      .filter((word) => word !== subject?.name)
      .join("");
  return [...Map.groupBy(all, pattern).values()];
}

export function Warnings({ status }: { status: StatusResponse }) {
  if (!status.warnings.length) return null;
  return (
    <details
      class="notice warn"
      open={!!showWarnings.value}
      onToggle={(e) => (showWarnings.value = e.currentTarget.open ? "on" : "")}
    >
      <summary>{count(status.warnings.length, "warning")}</summary>
      <ul class="bullets">
        {grouped(status).map(([{ text, subject }, ...others]) => (
          <li key={text}>
            <LinkedText text={text} project={subject?.project} />
            {others.length > 0 && (
              <div>
                The same applies to <Links to={others.flatMap((other) => other.subject ?? [])} />.
              </div>
            )}
          </li>
        ))}
      </ul>
    </details>
  );
}
