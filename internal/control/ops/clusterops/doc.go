// Package clusterops implements the operations on the cluster as a whole: initialization, joining,
// status, settings, tokens, client certificates, backups, rebalancing, events and the catalog
// stream. Operations on a single server belong in package serverops.
package clusterops
