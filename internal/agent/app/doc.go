// Package app provides the cluster services to the app instances on this server: the services socket,
// NATS messaging, TLS certificates with their renewal, and the client lists of file servers.
//
// The protocols and the container runtime belong to the packages under internal/app. Starting and
// stopping instances belongs to the agent.
package app
