import { rpc } from "@/api/rpc";
import { type Live, live } from "@/api/store";
import { type Task, TaskState } from "@/gen/argon/v1/task_service_pb";
import { action, type Actions, on } from "@/lib/action";
import { enumName } from "@/lib/format";
import { param } from "@/lib/router";
import { col } from "@/ui/columns";
import { Facts, ParamSelect, ProgressBar, Time } from "@/ui/display";
import { Page } from "@/ui/layout";
import { List, Table, type TableProps } from "@/ui/table";

export const runningTasks = () => live.task.visible.filter((t) => t.record.state === TaskState.RUNNING);

export function TaskProgress({ task: { progress, doneSteps, totalSteps, canceledBy } }: { task: Task }) {
  return (
    <ProgressBar
      label={canceledBy ? "canceling" : progress?.phase || "running"}
      done={totalSteps ? doneSteps : progress?.doneBytes}
      total={totalSteps || progress?.totalBytes}
    />
  );
}

const isRunning = (task: Live<"task">) => task.record.state === TaskState.RUNNING;

function taskActions(task: Live<"task">): Actions {
  const { description, startedBy, ended, result, canceledBy, cancelable } = task.record;
  return [
    action(rpc.task.getTask, {
      ...on(task, "Show details", "task show"),
      title: description,
      immediate: true,
      done: () => (
        <Facts
          of={{
            ID: task.name,
            "Started by": startedBy,
            Started: <Time at={task.meta.created} exact />,
            Ended: <Time at={ended} exact />,
            "Canceled by": canceledBy,
            Result: result,
          }}
        />
      ),
    }),
    isRunning(task) &&
      cancelable &&
      action(rpc.task.cancelTask, {
        ...on(task, "Cancel task", "task cancel"),
        title: `Cancel task: ${description}`,
        danger: "The operation stops, and its unfinished work is lost.",
      }),
  ];
}

const taskColumns = (): TableProps<Live<"task">>["columns"] => [
  col.text("Task", (t) => t.record.description),
  col.state((t) => enumName(TaskState, t.record.state)),
  {
    title: "Progress or result",
    value: (t) => t.record.result,
    cell: (t) => (isRunning(t) ? <TaskProgress task={t.record} /> : t.record.result),
  },
  col.project((t) => (t.record.inProject ? t.project : "")),
  col.text("Started by", (t) => t.record.startedBy, 130),
  col.time("Started", (t) => t.meta.created),
];

export function TaskTable({ tasks }: { tasks: Live<"task">[] }) {
  return tasks.length > 0 && <Table label="tasks" rows={tasks} columns={taskColumns()} menu={taskActions} />;
}

export function TasksPage() {
  const rows = live.task.visible
    .filter((t) => !param("state") || enumName(TaskState, t.record.state) === param("state"))
    .toReversed();
  return (
    <Page title="Tasks">
      <List
        label="tasks"
        rows={rows}
        columns={taskColumns()}
        menu={taskActions}
        toolbar={() => (
          <ParamSelect
            name="state"
            label="State"
            options={[["", "All states"], "running", "succeeded", "failed", "canceled"]}
          />
        )}
      />
    </Page>
  );
}
