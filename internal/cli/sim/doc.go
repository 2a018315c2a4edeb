// Package sim implements "argon sim", which simulates the loss or addition of servers. The
// placement rules belong to the control plane.
package sim
