// Package faulttolerance keeps a copy of a running guest on a second server, which can continue the guest without a reboot
// (docs/decisions/0130).
//
// A Session runs on the primary. It takes checkpoints, holds the guest's packets, and intercepts its writes. A Standby receives
// the stream, and rolls the volumes back when it takes over. Package commit has the rules of both.
//
// The catalog, the choice of a standby and the start of guests belong to the agent and the controller.
package faulttolerance
