//go:build !within

package helpers

var keeper, maker []byte
