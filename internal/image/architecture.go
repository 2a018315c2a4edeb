package image

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file recognizes the architecture of a disk or a kernel. The functions return at most one
// architecture, and none if they are not certain.

const (
	ppc64le = argonv1.Architecture_ARCHITECTURE_PPC64LE
	s390x   = argonv1.Architecture_ARCHITECTURE_S390X
	riscv64 = argonv1.Architecture_ARCHITECTURE_RISCV64
)

// rootPartitionTypes holds the GPT types of root partitions, from the Discoverable Partitions
// Specification.
var rootPartitionTypes = map[string]argonv1.Architecture{
	"4f68bce3-e8cd-4db1-96e7-fbcaf984b709": record.X86,
	"b921b045-1df0-41c3-af44-4c6f280d3fae": record.ARM64,
	"c31c45e6-3f39-412e-80fb-4809c4980599": ppc64le,
	"5eead9a9-fe09-4a1e-a1d7-520d00531306": s390x,
	"72ec70a6-cf74-40e6-bd49-4bda08e8f224": riscv64,
}

// diskArchitecture inspects the start of a disk for a typed root partition or a boot loader.
func diskArchitecture(head []byte) (found []argonv1.Architecture) {
	const entryBytes, tableEnd = 128, 34 * sector
	if len(head) < 2*sector {
		return nil
	}
	if bytes.HasPrefix(head[sector:], []byte("EFI PART")) {
		for at, le := 2*sector, binary.LittleEndian; at+entryBytes <= min(len(head), tableEnd); at += entryBytes {
			e := head[at:]
			guid := fmt.Sprintf("%08x-%04x-%04x-%x-%x", le.Uint32(e), le.Uint16(e[4:]), le.Uint16(e[6:]), e[8:10], e[10:16])
			if a, ok := rootPartitionTypes[guid]; ok && !slices.Contains(found, a) {
				found = append(found, a)
			}
		}
	}
	switch {
	case len(found) == 1:
		return found
	case len(found) > 1:
	case bytes.HasPrefix(head, []byte("zIPL")):
		return []argonv1.Architecture{s390x}
	case bytes.Contains(head[:sector], []byte("GRUB \x00")):
		return []argonv1.Architecture{record.X86}
	}
	return nil
}

// kernelMagics lists the signatures of Linux's boot protocols.
var kernelMagics = []struct {
	offset       int64
	magic        string
	architecture argonv1.Architecture
}{
	{0x202, "HdrS", record.X86},
	{0x38, "ARM\x64", record.ARM64},
	{0x38, "RSC\x05", riscv64},
	{0x10008, "S390EP", s390x},
	{0x12, "\x15\x00\x01\x00\x00\x00", ppc64le}, // the machine and version fields of an ELF header
	{0x12, "\x3e\x00\x01\x00\x00\x00", record.X86},
}

func kernelArchitecture(kernel io.ReaderAt) []argonv1.Architecture {
	for _, m := range kernelMagics {
		got := make([]byte, len(m.magic))
		if _, err := kernel.ReadAt(got, m.offset); err == nil && string(got) == m.magic {
			return []argonv1.Architecture{m.architecture}
		}
	}
	return nil
}
