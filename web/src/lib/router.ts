import { computed, signal } from "@preact/signals";

const url = signal(new URL(location.href));

export const currentPath = computed(() => url.value.pathname);
export const param = (key: string) => url.value.searchParams.get(key) ?? "";
/** The project that lists show. Empty selects all projects. */
export const currentProject = computed(() => param("project"));

export function navigate(to: string, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", to);
  url.value = new URL(location.href);
  if (!replace) scrollTo(0, 0);
}

export function setParam(key: string, value: string) {
  const next = new URL(url.value);
  if (value) next.searchParams.set(key, value);
  else next.searchParams.delete(key);
  navigate(next.href, { replace: true });
}

/** Returns the URL of a page, with the project selection. */
export function href(path: string, project = currentProject.value): string {
  return project ? `${path}?${new URLSearchParams({ project })}` : path;
}

/** Handles the history buttons, and plain clicks on internal links. */
export function startRouter() {
  addEventListener("popstate", () => (url.value = new URL(location.href)));
  addEventListener("click", (event) => {
    const link = (event.target as Element).closest("a");
    if (!link || link.origin !== location.origin || link.target || link.hash) return;
    if (event.button || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    navigate(link.href);
  });
}

/** Navigates to a list if the page of a removed object is open. */
export function leave(objectPath: string, listPath: string) {
  if (`${currentPath.value}/`.startsWith(`${objectPath}/`)) navigate(href(listPath));
}

/** The path of a server's page. */
export const serverPath = (name: string) => `/servers/all/${encodeURIComponent(name)}`;
