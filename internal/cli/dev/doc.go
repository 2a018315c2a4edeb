// Package dev implements "argon dev" and "argon demo", which run a development cluster on the
// local host. Package devcluster manages the processes.
package dev
