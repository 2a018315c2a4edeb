// Package nbd serves a volume.Device on a Unix socket to NBD clients, primarily QEMU.
//
// It implements the server side of the NBD protocol (doc/proto.md in
// https://github.com/NetworkBlockDevice/nbd): the fixed newstyle handshake, and simple and
// structured replies. It knows nothing about how a volume is stored. The client side is in package
// nbdclient.
//
// Each connection has two main goroutines. The reader parses requests and submits them to the
// device, which completes them in any order. The writer sends the replies for all completed
// requests at once. The number and total size of a connection's in-flight requests are bounded; at
// the limit, the server stops reading from it.
//
// A client's input can harm only its own connection. An invalid request is rejected and its payload
// skipped, and a connection whose stream can no longer be parsed is closed.
package nbd
