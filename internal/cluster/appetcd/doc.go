// Package appetcd gives each app a private view of one etcd that all apps share. It namespaces each
// app's keys and leases, implements etcd's services within that namespace, and enforces quotas.
//
// Membership of the shared etcd belongs in internal/cluster/membership. Features built on keys,
// such as queues, belong in internal/app/services.
//
// The shared etcd has this layout:
//
//	apps              the last number assigned to an app
//	app/ID            the number of an app
//	data/ID/SPACE/…   the data of an app
//	full, full/ID     present while puts are blocked for all apps, or for one
package appetcd
