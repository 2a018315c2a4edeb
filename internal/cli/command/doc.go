// Package command extends cobra with the conventions of the argon CLI: argument checks, usage
// errors, exit codes, the help layout and "did you mean" hints. It defines no commands and makes
// no API calls.
package command
