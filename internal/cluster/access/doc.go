// Package access authorizes and limits the requests to a voter's catalog etcd and app etcd. It
// rejects removed servers, and bounds the cost of requests to the app etcd. It restricts a confined
// server (one without the vote role) to a set of typed RPCs and to the data of its own apps.
//
// The typed RPCs themselves are in package confined.
package access
