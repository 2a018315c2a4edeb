import { signal } from "@preact/signals";
import { type ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { can, requirement } from "@/api/session";
import { type Action, type Actions } from "@/lib/action";
import { actionCount } from "@/lib/hooks";
import { currentProject } from "@/lib/router";
import { Form } from "@/ui/form";
import { Icon } from "@/ui/icon";
import { Dialog } from "@/ui/dialog";
import { toast, toastError } from "@/ui/toast";

const openAction = signal<Action | undefined>(undefined);
const immediateResult = signal<{ title: string; content: ComponentChildren } | undefined>(undefined);

function start(action: Action) {
  if (!action.immediate) {
    openAction.value = action;
    return;
  }
  action
    .run({ project: action.project ?? "" }, { acceptedLosses: [], changed: [], onProgress() {} })
    .then((content) => {
      const title = action.title ?? action.label;
      actionCount.value++;
      if (content) immediateResult.value = { title, content };
      else toast(`Accepted. ${title}`);
    }, toastError);
}

function ResultDialog() {
  const result = immediateResult.value;
  const close = () => (immediateResult.value = undefined);
  return (
    result && (
      <Dialog title={result.title} onClose={close}>
        <div class="stack">
          {result.content}
          <button class="end" onClick={close}>
            Close
          </button>
        </div>
      </Dialog>
    )
  );
}

export function ActionDialog() {
  const action = openAction.value;
  // A slow action can finish after the user has opened another dialog.
  const close = () => {
    if (openAction.value === action) openAction.value = undefined;
  };
  if (!action) return <ResultDialog />;
  return (
    <Dialog title={action.title ?? action.label} onClose={close}>
      <Form action={action} onClose={close} />
    </Dialog>
  );
}

export function Buttons({ actions, primary }: { actions: Actions; primary?: boolean }) {
  return (
    <>
      {actions
        .filter((a) => !!a)
        .map((action, i, all) => {
          const allowed = can(action.method, action.project ?? currentProject.value);
          return (
            <button
              key={action.label}
              class={primary && i === all.length - 1 ? "primary" : undefined}
              disabled={!allowed}
              title={allowed ? undefined : requirement(action.method)}
              onClick={() => start(action)}
            >
              {action.label}
            </button>
          );
        })}
    </>
  );
}

function moveFocus(menu: HTMLElement, event: KeyboardEvent) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const items = [...menu.querySelectorAll<HTMLElement>("button:enabled")];
  items.at((items.indexOf(event.target as HTMLElement) + step) % items.length)?.focus();
}

/** A button that opens a list of actions. The actions are computed only while the list is open. */
export function Menu({ label, actions }: { label: string; actions(): Actions }) {
  const id = useId();
  const ref = useRef<HTMLDivElement>(null);
  const [open, setOpen] = useState(false);
  useLayoutEffect(() => {
    const menu = ref.current;
    if (!open || !menu?.previousElementSibling) return;
    const anchor = menu.previousElementSibling.getBoundingClientRect();
    menu.style.top = `${Math.max(8, Math.min(anchor.bottom + 4, innerHeight - menu.offsetHeight - 8))}px`;
    menu.style.left = `${Math.max(8, anchor.right - menu.offsetWidth)}px`;
    menu.querySelector<HTMLElement>("button:enabled")?.focus();
  }, [open]);
  return (
    <>
      <button class="quiet" aria-label={label} popovertarget={id}>
        <Icon name="more" />
      </button>
      <div
        id={id}
        ref={ref}
        class="menu"
        popover="auto"
        onToggle={(e) => setOpen(e.newState === "open")}
        onClickCapture={(e) => e.currentTarget.hidePopover()}
        onKeyDown={(e) => moveFocus(e.currentTarget, e)}
      >
        {open && <Buttons actions={actions()} />}
      </div>
    </>
  );
}
