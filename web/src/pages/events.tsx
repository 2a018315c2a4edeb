import { rpc } from "@/api/rpc";
import { recentEvents } from "@/api/store";
import { type Event as ClusterEvent, Severity } from "@/gen/argon/v1/event_pb";
import { compare, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { Badge, Failure, Time } from "@/ui/display";
import { Card, Empty } from "@/ui/layout";
import { LinkedText, type Ref, ResourceLink, workloadOf } from "@/ui/links";

/** Returns the object that an event is about. The event of an instance links to its app. */
export function subjectOf({ kind, subjectId, subjectName: name, project }: ClusterEvent): Ref {
  const label = project ? `${project}/${name}` : name;
  return { ...((kind === "instance" && workloadOf(subjectId)) || { kind, name, project }), label };
}

export function EventFeed({ events }: { events: ClusterEvent[] }) {
  if (!events.length) return <Empty>No events.</Empty>;
  return (
    <ul class="feed">
      {events.map((e) => (
        <li key={e.id}>
          <span>
            {e.severity > Severity.INFO && <Badge state={enumName(Severity, e.severity)} />}{" "}
            <span class="muted">{e.kind}</span>{" "}
            <strong>
              <ResourceLink {...subjectOf(e)} />:{" "}
            </strong>
            <LinkedText text={e.message} project={e.project} />
          </span>
          <small>
            <Time at={e.time} />
          </small>
        </li>
      ))}
    </ul>
  );
}

export function ObjectEvents({ kind, name, project }: { kind: string; name: string; project?: string }) {
  const version = recentEvents.value.find((e) => e.subjectName === name)?.id;
  const { data, error } = useQuery(rpc.event.listEvents, { kind, name }, { project, version });
  return (
    <Card title="Latest events">
      <Failure error={error} />
      {data && <EventFeed events={data.events.toSorted((a, b) => compare(b.id, a.id))} />}
    </Card>
  );
}
