package image

import "encoding/binary"

// qcow2Header holds the header fields that import needs. See QEMU's docs/interop/qcow2.rst.
type qcow2Header struct {
	version     uint32
	size        uint64
	clusterBits uint32
	l1Entries   uint32
	l1Offset    uint64
	// subclusters is set if the file uses extended L2 entries. zstd is set if compressed clusters
	// use zstd instead of deflate.
	subclusters, zstd bool
}

// Incompatible feature bits in the header.
const (
	featureDirty       = 1 << 0
	featureCorrupt     = 1 << 1
	featureDataFile    = 1 << 2
	featureCompression = 1 << 3
	featureSubclusters = 1 << 4
)

// parseQCOW2 validates a header before QEMU sees the file. It rejects anything that would make QEMU
// open other files on this server.
func parseQCOW2(head []byte) (qcow2Header, error) {
	h, err := parseQCOW2Layer(head)
	if err == nil && (binary.BigEndian.Uint64(head[8:]) != 0 || binary.BigEndian.Uint32(head[16:]) != 0) {
		err = notImagef("the qcow2 file needs a backing file: flatten it first with `qemu-img convert -O qcow2`")
	}
	return h, err
}

// parseQCOW2Layer is like parseQCOW2, but allows a backing file.
func parseQCOW2Layer(head []byte) (qcow2Header, error) {
	var h qcow2Header
	if len(head) < 72 {
		return h, notImagef("the qcow2 file is truncated: it ends inside its header")
	}
	be := binary.BigEndian
	h.version = be.Uint32(head[4:])
	h.clusterBits = be.Uint32(head[20:])
	h.size = be.Uint64(head[24:])
	h.l1Entries, h.l1Offset = be.Uint32(head[36:]), be.Uint64(head[40:])
	if h.version != 2 && h.version != 3 {
		return h, notImagef("unsupported qcow2 version %d", h.version)
	}
	if be.Uint32(head[32:]) != 0 {
		return h, notImagef("the qcow2 file is encrypted: decrypt it first")
	}
	if h.version == 3 {
		if len(head) < 104 {
			return h, notImagef("the qcow2 file is truncated: it ends inside its header")
		}
		features := be.Uint64(head[72:])
		h.subclusters, h.zstd = features&featureSubclusters != 0, features&featureCompression != 0
		if err := checkFeatures(features); err != nil {
			return h, err
		}
	}
	if h.clusterBits < 9 || h.clusterBits > 21 {
		return h, notImagef("the qcow2 file is damaged: invalid cluster size 2^%d", h.clusterBits)
	}
	return h, checkSize(h.size)
}

func checkFeatures(f uint64) error {
	switch {
	case f&featureDataFile != 0:
		return notImagef("the qcow2 file stores its data in another file: flatten it first with `qemu-img convert -O qcow2`")
	case f&featureCorrupt != 0:
		return notImagef("the qcow2 file is marked as corrupt: repair it first with `qemu-img check -r all`")
	case f&^(featureDirty|featureCompression|featureSubclusters) != 0:
		return notImagef("the qcow2 file uses unknown features (%#x)", f)
	}
	return nil
}
