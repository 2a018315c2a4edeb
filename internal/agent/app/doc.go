// Package app provides the cluster services to the app instances on this server: the services socket,
// NATS messaging, and TLS certificates with their renewal.
//
// The protocols and the container runtime belong to the packages under internal/app. Starting and
// stopping instances belongs to the agent.
package app
