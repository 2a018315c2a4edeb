// Package clusters implements the operations on the cluster as a whole: initialization, joining,
// status, settings, tokens, client certificates, backups, rebalancing, events and the catalog
// stream. Operations on a single server belong in package servers.
package clusters
