// Package chans inspects channels that signal an event by being closed.
package chans

// IsClosed reports whether c is closed, without blocking. Nothing must ever be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
