// Package multipath fails connections between servers over from one of a server's two addresses,
// its main address and its data address, to the other (docs/decisions/0084).
//
// A Monitor dials whichever address responds, and watches the resulting connections. When one
// address of a server stops responding while the other still accepts connections, the Monitor
// aborts the connections to the first. Their owners then reconnect, as they do after any other
// connection failure. The Monitor never aborts a connection to a server that has a single address,
// or that is unreachable at both.
//
// The package works below TLS, and has no effect on authentication or on lease deadlines.
package multipath
