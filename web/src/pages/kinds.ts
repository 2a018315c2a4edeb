import { type Case } from "@/lib/kind";
import { projects } from "@/pages/access/page";
import { groups, users } from "@/pages/access/users";
import { secrets } from "@/pages/apps/list";
import { backupPolicies } from "@/pages/backups/policies";
import { backupTargets } from "@/pages/backups/targets";
import { firewallRules } from "@/pages/networks/firewall";
import { floatingIps, networks } from "@/pages/networks/page";
import { domains, routes } from "@/pages/networks/routes";
import { type Kind } from "@/pages/resource";
import { devicePools } from "@/pages/servers/devices";
import { notifiers } from "@/pages/settings";
import { externalShares } from "@/pages/storage/external";
import { images } from "@/pages/storage/images";
import { stores } from "@/pages/storage/page";
import { registries } from "@/pages/storage/registries";
import { shares } from "@/pages/storage/shares";

/** The kinds that use the standard page. The type check fails until a new kind of the API is listed here. */
export const standardKinds: { [K in Exclude<Case, "machine" | "app" | "volume">]: Kind<K> } = {
  backupPolicy: backupPolicies,
  backupTarget: backupTargets,
  devicePool: devicePools,
  domain: domains,
  externalShare: externalShares,
  firewallRule: firewallRules,
  floatingIp: floatingIps,
  group: groups,
  image: images,
  network: networks,
  notifier: notifiers,
  project: projects,
  registry: registries,
  route: routes,
  secret: secrets,
  share: shares,
  store: stores,
  user: users,
};
