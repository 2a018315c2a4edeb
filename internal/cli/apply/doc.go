// Package apply implements "argon apply", "argon diff", "argon delete" and "argon get". It reads files,
// imports images, asks for confirmation and shows progress. The server compares, orders and changes
// resources: those rules belong in internal/apply.
package apply
