import { type ComponentChildren, type ComponentType, Fragment } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Actions } from "@/lib/action";
import { currentPath, href } from "@/lib/router";
import { Buttons, Menu } from "@/ui/actions";
import { Badge, Failure, Link } from "@/ui/display";

interface SectionProps {
  title: string;
  actions?: Actions;
  children?: ComponentChildren;
}

interface PageProps extends SectionProps {
  /** The label and the path of the parent page. */
  parent?: [string, string];
  state?: string;
  menu?: Actions;
}

export function Page({ title, parent, state, actions = [], menu, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Argon`;
  }, [title]);
  return (
    <>
      <header class="page-header">
        {parent && (
          <span class="parent">
            <Link to={parent[1]}>{parent[0]}</Link> /
          </span>
        )}
        <h1>{title}</h1>
        {state && <Badge state={state} />}
        <div class="row end">
          <Buttons actions={actions} />
          {menu && <Menu label="More actions" actions={() => menu} />}
        </div>
      </header>
      {children}
    </>
  );
}

export function Card({ title, actions = [], children }: SectionProps) {
  return (
    <section class="card">
      <header>
        <h2>{title}</h2>
        <div class="row end">
          <Buttons actions={actions} />
        </div>
      </header>
      {children}
    </section>
  );
}

export const Empty = ({ children }: { children: ComponentChildren }) => <p class="empty">{children}</p>;

export function NotFound({ what }: { what: string }) {
  // A new object can reach the watch stream slightly after its page has opened.
  const [settled, setSettled] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(true), 1500);
    return () => clearTimeout(timer);
  }, []);
  if (!settled) return <Empty>Loading…</Empty>;
  return (
    <Page title="Not found">
      <Empty>{what} does not exist, or you have no access to it.</Empty>
    </Page>
  );
}

/** Tabs with their own URLs below base. The first tab is at base itself. */
export function Tabs({ base, tabs }: { base: string; tabs: Record<string, ComponentChildren> }) {
  const labels = Object.keys(tabs).filter((label) => tabs[label]);
  const path = (label: string) => `${base}/${label.toLowerCase().replaceAll(" ", "-")}`;
  const active = currentPath.value === base ? labels[0] : labels.find((label) => path(label) === currentPath.value);
  const nav = useRef<HTMLElement>(null);
  useEffect(() => {
    nav.current?.querySelector('[aria-current="page"]')?.scrollIntoView({ block: "nearest" });
  }, [active]);
  return (
    <>
      <nav ref={nav} class="tabs" aria-label="Tabs">
        {labels.map((label, i) => (
          <a href={href(i ? path(label) : base)} aria-current={label === active && "page"}>
            {label}
          </a>
        ))}
      </nav>
      <Fragment key={active}>
        {active ? tabs[active] : <Empty>This page does not exist, or your role does not allow it.</Empty>}
      </Fragment>
    </>
  );
}

/** Returns a component that downloads its code on first use. */
export function lazy<Props extends object>(load: () => Promise<ComponentType<Props>>) {
  return (props: Props) => {
    const [{ Loaded, error }, setState] = useState<{ Loaded?: ComponentType<Props>; error?: string }>({});
    useEffect(() => {
      load().then(
        (Loaded) => setState({ Loaded }),
        () => setState({ error: "Cannot load this part of the console. Reload the page." }),
      );
    }, []);
    return Loaded ? <Loaded {...props} /> : <Failure error={error} />;
  };
}
