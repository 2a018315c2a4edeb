// Package confined implements the RPCs through which a confined server, meaning one without the
// vote role, reads and writes the catalog (docs/decisions/0066).
//
// Client is the confined server's side and implements catalog.Remote. Gateway is the voter's side.
// It treats the caller as hostile: the caller never supplies an etcd key or an encoded value, and a
// change to a record is refused unless a rule in this package allows every changed field.
//
// When an agent starts to write a new field, add a rule for it in check_server.go, check_machine.go
// or check_volume.go.
package confined
