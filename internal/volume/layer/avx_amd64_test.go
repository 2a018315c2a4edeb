package layer

import (
	"testing"
	_ "unsafe" // for go:linkname
)

//go:linkname usesAVX512 github.com/zeebo/xxh3.hasAVX512
var usesAVX512 bool

func TestChecksumsAvoidAVX512(t *testing.T) {
	if usesAVX512 {
		t.Error("xxh3 has chosen AVX-512, so package noavx512 did not run first")
	}
}
