// Package ops is the shared base of the API's operations. It defines the components that operations
// use, errors with reason codes, the caller's identity and scope, catalog transactions, pagination
// and the stream interfaces. The operations are in one subpackage per noun.
//
// An operation takes a context and a request message. It validates the request, commits a catalog
// transaction, waits for the effect if necessary, and returns a response or an error. It does not
// start workloads or place them; agents and controllers act on the catalog. Neither this package
// nor its subpackages may import Connect or net/http.
//
// The transport authenticates the caller and checks the permission that the RPC declares before it
// calls an operation. Operations do not repeat that check. They only filter their results by the
// caller's [Scope].
//
// [Parts.CurrentState] reads at or after a revision that a quorum confirmed during the call, so a
// call sees the writes of earlier calls on any server.
package ops
