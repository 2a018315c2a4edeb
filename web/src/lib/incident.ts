// This file derives the course of a failure from the cluster's events. It does no I/O.

import { timestampMs } from "@bufbuild/protobuf/wkt";
import { type Event as ClusterEvent } from "@/gen/argon/v1/event_pb";
import { compare } from "@/lib/format";

export const secondsOf = (e: ClusterEvent) => timestampMs(e.time!) / 1000;
const oldestFirst = (events: ClusterEvent[]) => events.toSorted((a, b) => compare(a.id, b.id));

/** A period that starts with the loss of a server, and ends when no server is lost. */
export interface Incident {
  /** The events that report the loss of each server. */
  losses: ClusterEvent[];
  ended?: ClusterEvent;
}

/** Returns the latest incident. A server that has been removed does not keep an incident open. */
export function latestIncident(serverEvents: ClusterEvent[], exists: (id: string) => boolean): Incident | undefined {
  let incident: Incident | undefined;
  const down = new Set<string>();
  for (const e of oldestFirst(serverEvents).filter((e) => exists(e.subjectId))) {
    if (e.reason === "server-lost" && !down.has(e.subjectId)) {
      incident = { losses: [...(down.size ? incident!.losses : []), e] };
      down.add(e.subjectId);
    } else if (e.reason === "server-returned" && down.delete(e.subjectId) && !down.size) {
      incident!.ended = e;
    }
  }
  return incident;
}

/** Returns the stage that an event reports, such as "lost" for the reason "machine-lost". */
const stageOf = (e: ClusterEvent) => e.reason.slice(e.kind.length + 1);
const isWorkload = (e: ClusterEvent) => ["machine", "instance", "share"].includes(e.kind);

export interface Failover {
  lost: ClusterEvent;
  started?: ClusterEvent;
}

/** Returns the workloads that were lost, with the first start of each afterwards. */
export function failovers(events: ClusterEvent[]): Failover[] {
  const found = new Map<string, Failover>();
  for (const e of oldestFirst(events).filter(isWorkload)) {
    const known = found.get(e.subjectId);
    if (stageOf(e) === "lost" && (!known || known.started)) found.set(e.subjectId, { lost: e });
    else if (known && ["started", "resumed"].includes(stageOf(e))) known.started ??= e;
  }
  return [...found.values()];
}

/** Events of one reason belong to the same step if no more than this many seconds lie between them. */
const maxGapSeconds = 30;

/** Groups the events that concern servers, volumes and the lost workloads into steps, oldest first. */
export function timeline(events: ClusterEvent[], { losses }: Incident): ClusterEvent[][] {
  const lost = new Set(failovers(events).map((f) => f.lost.subjectId));
  const steps: ClusterEvent[][] = [];
  const isRelated = (e: ClusterEvent) => ["server", "volume"].includes(e.kind) || lost.has(e.subjectId);
  const hasBegun = (e: ClusterEvent) => e.id >= losses[0].id || stageOf(e) === "lost";
  for (const e of oldestFirst(events).filter(isRelated).filter(hasBegun)) {
    const step = steps.findLast((step) => step[0].reason === e.reason);
    if (step && secondsOf(e) - secondsOf(step.at(-1)!) <= maxGapSeconds) step.push(e);
    else steps.push([e]);
  }
  return steps;
}
