// Package app runs apps on one server. Its subpackages hold the container runtime (container, containerdriver), the
// instances' certificates (credential), the cluster services (services) and the message bus (bus). Package
// schedule/appplan decides which instances exist.
package app
