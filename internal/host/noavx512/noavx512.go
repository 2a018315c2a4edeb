// Package noavx512 keeps the libraries that use klauspost/cpuid from choosing AVX-512. Import it for its effect.
//
// Many Intel servers stall a core and lower its clock when it uses 512-bit instructions. For the checksums of 4 KiB
// pages, that cost a quarter of a volume's IOPS (docs/performance.md).
//
// The Go specification initializes packages in the order of their import paths, each as soon as its imports are ready.
// This package must therefore import only cpuid, so that it precedes github.com/zeebo/xxh3.
package noavx512

import "github.com/klauspost/cpuid/v2"

func init() { cpuid.CPU.Disable(cpuid.AVX512F) }
