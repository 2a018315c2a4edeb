// Package session holds the state that all commands of one invocation share: the standard streams,
// the clock and the connection flags. It dials the server and reports progress, warnings and
// errors. It defines no commands.
package session
