// Package bus provides messaging and message persistence for app instances. Each instance speaks
// the NATS protocol on a unix socket.
//
// The package has three parts (docs/decisions/0069):
//
//   - A broker is the nats-server of one project, in a process of its own. NATS accounts isolate the project's apps.
//   - The Router of each server carries the connections of its containers to their brokers. It parses none of their traffic.
//   - Run implements the bus process, which stores messages for JetStream clients. It links each account to its broker.
//
// A bus is an ordinary singleton app, so other packages place it and manage its volume. They also choose the server of a broker.
package bus
