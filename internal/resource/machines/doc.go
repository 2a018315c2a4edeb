// Package machines implements the operations on machines and checkpoints, including consoles,
// live migration, import and export. It also validates the parts of a machine spec that apps share.
// Running a machine is the job of the agent.
package machines
