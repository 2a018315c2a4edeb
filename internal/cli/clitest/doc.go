// Package clitest provides helpers for the tests of the CLI packages. Only tests import it.
package clitest
