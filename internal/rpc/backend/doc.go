// Package backend adapts this server's agent, volumes and containers to the interfaces that the API
// handlers call. It translates types and errors.
//
// It contains no handlers and makes no decisions.
package backend
