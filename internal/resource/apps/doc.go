// Package apps implements the operations on apps: validation, revisions, logs and command
// execution in instances. Creating and replacing instances is the job of the controller.
package apps
