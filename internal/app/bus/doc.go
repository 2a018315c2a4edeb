// Package bus carries messages between the copies of programs, and keeps them: the NATS protocol
// on a unix socket in each copy.
//
// What lives here: the Mesh, which is a nats-server in each server on which somebody uses it,
// with straight connections between them; whose messages a connection may hear; and Run, the
// program of a bus, which keeps messages for JetStream's clients. What must not: where a bus
// runs, and its volume. It is a program of one copy, as others are.
package bus
