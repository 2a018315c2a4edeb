//go:build !within

package helpers

var shimBinary, setupBinary []byte
