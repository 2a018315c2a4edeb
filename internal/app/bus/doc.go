// Package bus provides messaging and message persistence for app instances. Each instance speaks
// the NATS protocol on a unix socket.
//
// The package contains the Mesh (one nats-server on each server that needs it, with direct routes
// between them), the isolation of connections by account, and Run, the bus process, which stores
// messages for JetStream clients. Placing a bus and managing its volume happen elsewhere: a bus is
// an ordinary singleton app.
package bus
