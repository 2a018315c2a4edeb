// Package workload contains the flag parsing and formatting that the machine and app commands
// share, such as ports, priorities and volume mounts. It defines no commands.
package workload
