// Package rpc is the transport of the API. It serves the Connect handlers and a few plain HTTP
// endpoints, authenticates and authorizes callers, writes the audit log, and forwards calls to
// other servers.
//
// A handler decodes the request, calls one operation in a subpackage of resource and encodes the
// result. Validation, catalog transactions and all other business rules belong in those packages,
// not here.
package rpc
