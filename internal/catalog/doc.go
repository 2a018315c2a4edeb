// Package catalog stores the cluster's records in etcd.
//
// It provides typed tables (get, list, create, compare-and-swap, delete), multi-record
// transactions, leases, secrets, events, and View, the cache from which level-triggered loops work.
// It does not interpret records or make decisions.
//
// All keys are under /argon/:
//
//	schema                     the layout version, in decimal
//	state/cluster              the Cluster
//	state/<kind>/<id>          a record, as protobuf
//	state/lease/<server id>    a Lease, bound to the server's etcd lease
//	names/<kind>/<name>        the ID of the record with that name
//	unique/...                 the ID of the record that claims an address or a number
//	tokens/<id>                a Token
//	receipts/<caller>/<hash>   the Receipt of an API request
//	events/<id>                an Event
//	audit/<id>                 an Event of the audit log
//	secrets/<name>             bytes
//	content/<checksum>         cloud-init data, and under content-of/ the references to it
//	serial                     written by serialized transactions
//
// View watches only state/. Data that no loop depends on is stored outside that prefix, so changing
// it wakes no loop. A non-voting server may watch only the records that concern it, which a voter's
// view streams to it (serve.go, source.go). A confined server does not use etcd at all (remote.go).
//
// All reads are linearizable. Every record write is an etcd transaction that is conditional on the
// revisions that the caller read. There are no locks.
package catalog
