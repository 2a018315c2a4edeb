import { type Timestamp } from "@bufbuild/protobuf/wkt";
import { live, type Named } from "@/api/store";
import { type Amount, bytes } from "@/lib/format";
import { currentProject } from "@/lib/router";
import { Badge, Link, Meter, serverLink, Tags, Time } from "@/ui/display";
import { Links, type Ref } from "@/ui/links";
import { type Column } from "@/ui/table";

/** Constructors for the common kinds of table column. */
export const col = {
  text: <Row,>(title: string, value: Column<Row>["value"], width?: number): Column<Row> => ({ title, value, width }),
  name: <Row extends Named>(path?: (row: Row) => string): Column<Row> => ({
    title: "Name",
    value: (row) => row.name,
    cell: (row) => <strong>{path ? <Link to={path(row)}>{row.name}</Link> : row.name}</strong>,
  }),
  /** The project is shown only if the list spans several projects. */
  project: <Row,>(value = (row: Row) => (row as Named).project): Column<Row> | false =>
    !currentProject.value && live.project.all.length > 1 && { title: "Project", width: 100, value },
  state: <Row,>(value: (row: Row) => string, title = "State"): Column<Row> => ({
    title,
    value,
    width: 120,
    cell: (row) => <Badge state={value(row)} />,
  }),
  size: <Row,>(title: string, value: (row: Row) => Amount | undefined): Column<Row> => ({
    title,
    value,
    width: 95,
    cell: (row) => bytes(value(row)),
  }),
  time: <Row,>(title: string, at: (row: Row) => Timestamp | undefined, exact = false): Column<Row> => ({
    title,
    width: exact ? 190 : 105,
    value: (row) => at(row)?.seconds,
    cell: (row) => <Time at={at(row)} exact={exact} />,
  }),
  tags: <Row,>(title: string, items: (row: Row) => string[] | undefined): Column<Row> => ({
    title,
    value: (row) => items(row)?.join(" "),
    cell: (row) => <Tags items={items(row) ?? []} />,
  }),
  server: <Row,>(value: (row: Row) => string | undefined): Column<Row> => ({
    title: "Server",
    value,
    width: 100,
    cell: (row) => serverLink(value(row)),
  }),
  link: <Row,>(title: string, to: (row: Row) => Ref | Ref[] | undefined): Column<Row> => ({
    title,
    value: (row) =>
      [to(row) ?? []]
        .flat()
        .map((ref) => ref.name)
        .join(" "),
    cell: (row) => [to(row) ?? []].flat().length > 0 && <Links to={[to(row)!].flat()} />,
  }),
  meter: <Row,>(
    title: string,
    usage: (row: Row) => [Amount?, Amount?],
    format?: (n: Amount) => string,
  ): Column<Row> => ({
    title,
    value: (row) => usage(row)[0],
    cell: (row) => <Meter label={title} used={usage(row)[0]} total={usage(row)[1]} format={format} />,
  }),
};
