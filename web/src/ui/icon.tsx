const paths = {
  overview: "M2 2h5v6H2zM9 2h5v3H9zM9 7h5v7H9zM2 10h5v4H2z",
  machines: "M2 3h12v8H2zM5 14h6M8 11v3",
  apps: "M8 1l6 3v8l-6 3-6-3V4zM2 4l6 3 6-3M8 7v8",
  storage: "M2 4c0-3 12-3 12 0S2 7 2 4v8c0 3 12 3 12 0V4M2 8c0 3 12 3 12 0",
  networks: "M6 1h4v4H6zM1 11h4v4H1zM11 11h4v4h-4zM8 5v3M3 11V8h10v3",
  backups: "M1.5 2.5h13v3h-13zM2.5 5.5v8h11v-8M6 8.5h4",
  servers: "M2 2h12v5H2zM2 9h12v5H2zM4.5 4.5h1M4.5 11.5h1",
  tasks: "M2 4l1.5 1.5L6 3M9 4h5M2 11l1.5 1.5L6 10M9 11h5",
  access: "M8 1l6 2v5c0 4-3 6-6 7-3-1-6-3-6-7V3zM6 8l1.5 1.5L10 6",
  settings: "M2 5h12M2 11h12M6 3v4M10 9v4",
  account: "M5 5a3 3 0 106 0 3 3 0 00-6 0M2 14c1-5 11-5 12 0",
  logout: "M6 2H2v12h4M6 8h8M11 5l3 3-3 3",
  theme: "M2 8a6 6 0 1012 0A6 6 0 002 8M8 2v12M10 3v10M12 4v8",
  menu: "M2 4h12M2 8h12M2 12h12",
  more: "M2.5 7.5h1v1h-1zM7.5 7.5h1v1h-1zM12.5 7.5h1v1h-1z",
  close: "M4 4l8 8M12 4l-8 8",
};

export type IconName = keyof typeof paths;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  );
}
