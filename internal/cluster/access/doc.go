// Package access authorizes and limits the requests that a voter's etcds receive. It rejects
// removed servers, restricts confined servers to the typed calls and to their own apps, and bounds
// the cost of requests to the app etcd.
//
// The typed calls themselves are in package confined.
package access
