// Package resource is the shared base of the API's operations. It defines the components that operations
// use, errors with reason codes, the caller's identity and access scope, catalog transactions,
// pagination and the stream interfaces. The operations themselves are in subpackages, one for each
// kind of resource.
//
// Package standard implements the methods that are the same for all kinds.
//
// An operation takes a context and a request message. It validates the request, commits a catalog
// transaction, waits for the change to take effect if necessary, and returns a response or an
// error. An operation never starts or places workloads. The agents and the controller do that in
// response to the catalog. The packages of operations must not import Connect or net/http.
// They reach other servers through Env.Peers.
//
// Before the transport calls an operation, it authenticates the caller and checks the permission
// that the RPC declares. Operations do not repeat that check. They only filter their results by the
// caller's [Scope].
//
// A call sees the writes of all earlier calls on any server. [Env.CurrentState] ensures this by
// reading at or after a revision that a quorum confirmed during the call.
package resource
