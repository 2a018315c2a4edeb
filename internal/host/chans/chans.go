// Package chans inspects channels that signal an event by being closed.
package chans

// IsClosed reports whether c is closed, without blocking. It must be used only for channels on
// which no value is ever sent.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
