import { type ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

/** Lets a form in the dialog intercept Escape. */
function offerCancel(event: Event) {
  const form = (event.currentTarget as Element).querySelector("form");
  if (form?.dispatchEvent(new Event("discard", { cancelable: true })) === false) event.preventDefault();
}

/** A modal dialog. Without onClose, the user cannot close it. */
export function Dialog({ title, onClose, children }: { title: string; onClose?(): void; children: ComponentChildren }) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog ref={ref} aria-label={title} onCancel={offerCancel} onClose={onClose ?? (() => ref.current?.showModal())}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}
