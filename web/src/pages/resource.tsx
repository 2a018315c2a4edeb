// This file has the list and the page that suit every kind of resource.

import { type DescMessage, getOption, type JsonValue } from "@bufbuild/protobuf";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { type ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { rpc } from "@/api/rpc";
import { type Meta } from "@/gen/argon/v1/meta_pb";
import { input_only } from "@/gen/argon/v1/rules_pb";
import { type Actions } from "@/lib/action";
import { bytes, pairs } from "@/lib/format";
import { actionCount, useAbortable, useQuery } from "@/lib/hooks";
import {
  type Case,
  caseOf,
  cases,
  inProjects,
  kindOf,
  type Kinds,
  listResources,
  nounOf,
  partJson,
  partOf,
  plural,
  projectOf,
  resourcePath,
  useResources,
} from "@/lib/kind";
import { type resourceKind } from "@/lib/resource";
import * as schema from "@/lib/schema";
import { ObjectEvents } from "@/pages/events";
import { col } from "@/ui/columns";
import { Copyable, Facts, Failure, Link, Notices, Tags, Time } from "@/ui/display";
import { Card, Empty, NotFound, Page, Tabs } from "@/ui/layout";
import { Links, type Ref } from "@/ui/links";
import { List, type TableProps } from "@/ui/table";

/** A kind with its actions. */
export interface Kind<K extends Case> extends ReturnType<typeof resourceKind<K>> {
  actions(record: Kinds[K]): Actions;
  /** Returns more tabs for the page of a resource. */
  tabs?(record: Kinds[K]): Record<string, ComponentChildren>;
}

interface Props<K extends Case> {
  field: K;
  record: Kinds[K];
}

export function readiness({ meta, status }: Kinds[Case]): string {
  const holds = (type: string) => status?.conditions.some((c) => c.type === type && c.holds);
  return meta?.deleting ? "removing" : holds("failed") ? "failed" : holds("ready") ? "ready" : "pending";
}

const heading = (field: Case) => plural(nounOf(field)).replace(/^./, (first) => first.toUpperCase());

export const problemOf = ({ status }: Kinds[Case]) => status?.conditions.find((c) => c.message)?.message;

interface ListProps<K extends Case> {
  kind: Kind<K>;
  columns: TableProps<Kinds[K]>["columns"];
  empty?: string;
  actions?: Actions;
  project?: string;
  order?(a: Kinds[K], b: Kinds[K]): number;
}

/** Lists the resources of a kind. The given columns follow those for the name and the project. */
export function ResourceList<K extends Case>({ kind, columns, actions, project, order, empty }: ListProps<K>) {
  const { field } = kind;
  const { rows, error } = useResources(field, project);
  const link = (meta: Meta) => <Link to={resourcePath(kindOf(field).name, meta)}>{meta.name}</Link>;
  return (
    <List<Kinds[K]>
      {...{ label: plural(nounOf(field)), error, empty, menu: kind.actions }}
      rows={order ? rows?.toSorted(order) : rows}
      rowKey={(r) => r.meta!.id}
      actions={actions ?? [kind.create()]}
      columns={[
        { title: "Name", value: (r) => r.meta!.name, cell: (r) => <strong>{link(r.meta!)}</strong> },
        inProjects(field) && col.project((r) => projectOf(field, r.meta)!),
        ...columns,
      ]}
    />
  );
}

function factValue({ field }: schema.Leaf, json: JsonValue, project?: string): ComponentChildren {
  if (field.message?.name === "Timestamp") return <Time at={timestampFromDate(new Date(json as string))} />;
  if (schema.isSize(field)) return bytes(BigInt(json as string));
  const items = json === true ? ["Yes"] : schema.describe(field, schema.formatValue(field, json));
  const kind = schema.targetKind(field);
  if (kind) return <Links to={items.map((name) => ({ kind, name, project }))} />;
  return schema.isMany(field) ? <Tags items={items} /> : items[0].slice(0, 200);
}

/** Returns the fields of a message that are set, by their labels. */
export function factsOf(message: DescMessage, json: JsonValue, project?: string, shows = (_: schema.Leaf) => true) {
  const facts = schema.leavesOf(message).flatMap((leaf) => {
    const value = schema.valueAt(json, leaf.path);
    if (value === undefined || !shows(leaf) || schema.isSecret(leaf.field)) return [];
    const parents = leaf.parents.map(schema.labelOf).filter((label) => !["Template", "Container"].includes(label));
    return [[[...parents, schema.labelOf(leaf.field)].join(" › "), factValue(leaf, value, project)]];
  });
  return Object.fromEntries(facts) as Record<string, ComponentChildren>;
}

/** Shows the fields of a spec that are set, except for those below the given paths. */
export function Configuration<K extends Case>({ field, record, omit = [] }: Props<K> & { omit?: string[] }) {
  const shows = (leaf: schema.Leaf) =>
    !getOption(leaf.field, input_only) && !omit.some((path) => schema.isBelow(leaf.path, path));
  const { project, labels, deletionProtection, created, lastChange } = record.meta!;
  return (
    <Card title="Configuration">
      <Facts
        of={{
          ...factsOf(partOf(field, "spec"), partJson(field, "spec", record), project, shows),
          Labels: pairs(labels).length > 0 && <Tags items={pairs(labels)} />,
          "Deletion protection": deletionProtection && "Yes",
          Created: created && <Time at={created} />,
          "Last change": lastChange && (
            <>
              <Time at={lastChange.time} /> by {lastChange.by}
            </>
          ),
        }}
      />
    </Card>
  );
}

/** Finds the resources that refer to a record, among those that the user may read. */
async function findUsers(target: Case, { name, project }: Meta): Promise<Ref[]> {
  const kind = kindOf(target).name;
  const candidates = cases.filter((field) => schema.targetKinds(partOf(field, "spec")).includes(kind));
  const lists = candidates.map(async (field) => {
    const isUser = (r: Kinds[Case]) =>
      (!inProjects(target) || r.meta!.project === project) &&
      schema.references(partOf(field, "spec"), partJson(field, "spec", r), kind).includes(name);
    const users = (await listResources(field)).filter(isUser);
    return users.map(({ meta }) => ({ kind: kindOf(field).name, name: meta!.name, project: meta!.project }));
  });
  return (await Promise.all(lists)).flat();
}

/** Shows the resources whose specs name a record, and the given further users. */
export function UsedBy<K extends Case>({ field, record, also = [] }: Props<K> & { also?: Ref[] }) {
  const [found, setFound] = useState<Ref[]>();
  useAbortable(
    (signal) => findUsers(field, record.meta!).then((users) => signal.aborted || setFound(users)),
    [record.meta!.id, actionCount.value],
  );
  const users = new Map([...(found ?? []), ...also].map((u) => [`${u.kind}/${u.project || "default"}/${u.name}`, u]));
  const byKind = [...Map.groupBy(users.values(), (user) => user.kind)];
  return (
    <Card title="Used by">
      <Facts of={Object.fromEntries(byKind.map(([kind, refs]) => [heading(caseOf(kind)!), <Links to={refs} />]))} />
      {!users.size && <p class="muted">{found ? `Nothing uses this ${nounOf(field)}.` : "Loading…"}</p>}
    </Card>
  );
}

export function Yaml<K extends Case>({ field, record }: Props<K>) {
  const { name: kind, documents } = kindOf(field);
  const { name, generation, revision, deletionProtection } = record.meta!;
  const options = {
    project: projectOf(field, record.meta),
    version: `${generation}/${revision}`,
    skip: documents?.unsupported,
  };
  const { data, error } = useQuery(rpc.apply.listDocuments, { kind, name }, options);
  const text = documents?.unsupported
    ? `kind: ${kind}\nname: ${name}\n${deletionProtection ? "deletionProtection: true\n" : ""}spec: ${JSON.stringify(partJson(field, "spec", record))}`
    : data?.resources[0]?.document;
  return text ? <Copyable text={text} /> : error ? <Failure error={error} /> : <Empty>Loading…</Empty>;
}

export function ResourcePage<K extends Case>({
  kind,
  project,
  name,
}: {
  kind: Kind<K>;
  project: string;
  name: string;
}) {
  const { field } = kind;
  const { rows, error } = useResources(field, inProjects(field) ? project : undefined);
  const record = rows?.find((r) => r.meta!.name === name);
  if (!rows) return error ? <Failure error={error} /> : <Empty>Loading…</Empty>;
  if (!record) return <NotFound what={`The ${nounOf(field)} ${name}`} />;
  const isPlain = (leaf: schema.Leaf) => !schema.isRows(leaf.field) && leaf.parents.length < 2;
  const status = factsOf(partOf(field, "status"), partJson(field, "status", record), project, isPlain);
  const summary = (
    <>
      {Object.keys(status).length > 0 && (
        <Card title="Status">
          <Facts of={status} />
        </Card>
      )}
      <Configuration field={field} record={record} />
      <UsedBy field={field} record={record} />
    </>
  );
  return (
    <Page title={name} parent={[heading(field), kind.list]} state={readiness(record)} actions={kind.actions(record)}>
      <Notices items={[problemOf(record)]} />
      <Tabs
        base={resourcePath(kindOf(field).name, record.meta!)}
        tabs={{
          Summary: summary,
          ...kind.tabs?.(record),
          YAML: <Yaml field={field} record={record} />,
          Events: <ObjectEvents kind={kindOf(field).name} name={name} project={projectOf(field, record.meta)} />,
        }}
      />
    </Page>
  );
}
