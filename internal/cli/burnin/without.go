//go:build !within

package burnin

var program []byte
