// Package scripts tests the shell scripts in this directory, which the Makefile calls.
package scripts
