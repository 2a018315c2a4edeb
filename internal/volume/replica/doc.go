// Package replica implements one replica of a volume. It creates, opens and deletes this server's
// replicas, seals a replica for a primary's session, enforces what a session may do, and implements
// the server side of the connection.
//
// The file format belongs to package layer, the primary's decisions to package mirror, and the
// framing to package wire.
//
// Everything except the connection and AwaitSeal is synchronous and uses no timers, so that the
// simulation can run it unchanged.
package replica
