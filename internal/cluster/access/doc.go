// Package access authorizes and limits the requests to a voter's two etcd servers: one stores the
// catalog, and the other stores app data. It rejects removed servers, and bounds the cost of
// requests for app data. It restricts a confined server (one without the vote role) to a set of
// typed RPCs and to the data of its own apps.
//
// The typed RPCs themselves are in the confined package.
package access
