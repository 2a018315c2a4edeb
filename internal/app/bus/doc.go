// Package bus provides messaging and message persistence for app instances. Each instance speaks
// the NATS protocol on a unix socket.
//
// The package has three parts. The Mesh runs one nats-server on each server that needs one, with
// direct routes between the nats-servers. NATS accounts isolate connections from each other. Run
// implements the bus process, which stores messages for JetStream clients.
//
// A bus is an ordinary singleton app, so other packages place it and manage its volume.
package bus
